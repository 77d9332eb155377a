package traffic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/consumers"
	"chorale/jepsen/history"
	"chorale/jepsen/procs"
)

const (
	// Publishers is the number of Go publishers with a fixed rate. Their IDs start at 1.
	Publishers = 4
	// topicsPerPublisher is the number of topics that only one publisher writes.
	topicsPerPublisher = 20
	// contenders is the number of clients that compete with conditional publishes, and registers is the
	// number of their topics.
	contenders, registers = 3, 2
	// firstID is the lowest ID of all other clients. The caller may use lower IDs for its own clients.
	firstID = 1000
	// maxRecovered is how many messages one recovery reads at most.
	maxRecovered = 5_000
	// The history keeps every delivery in memory. So if a run is longer than longRun, a recovery reads at most
	// longRecovered messages, and each client pauses so that it recovers about recoveredPerRun in all.
	longRun         = 5 * time.Minute
	longRecovered   = 500
	recoveredPerRun = 300_000
	// pythonRate is the highest rate of a Python publisher, in messages per second. pythonSession is how many messages
	// a Python reader gets in one session at most. Both are low, because Python needs much more CPU time than Go.
	pythonRate    = 20
	pythonSession = 100
	// probeTopic is the topic of Traffic.Probe, below the root.
	probeTopic = "probe"
	// thinkTime is the average pause of clients that don't have a rate.
	thinkTime = 200 * time.Millisecond
)

// Options describe the traffic.
type Options struct {
	Seed       uint64
	Rate       float64       // messages per second, of all Go publishers together
	Payload    int           // see Publisher
	JSON       bool          // payloads are text that compresses
	Recoverers int           // how many clients recover at the same time
	Length     time.Duration // of the run, if it is known
	Retention  bool          // an operator keeps replacing the retention policies of all subtrees
	// Python, if not nil, adds clients that use the Python client. They need the nodes' HTTP addresses.
	Python *Python
}

// Traffic is a set of running clients, which record all that they see. Its methods are safe for concurrent use.
//
//   - Publishers send at a fixed rate.
//   - Contenders compete for a few topics with conditional publishes.
//   - Followers are readers that stay live. They have nothing to do with Raft's followers.
//   - Recoverers read from a random position towards the end of the stream, again and again.
//   - Loaders make calls with deadlines.
//   - One client reads adjoining windows of time.
//
// A probe is one message from a new client. It shows that the cluster can store messages.
type Traffic struct {
	rec       *Record
	seed      uint64
	retention bool
	length    time.Duration

	ids        atomic.Int64
	publishers []*Publisher
	followers  []*Reader // the readers that get each probe
	pythons    []*pythonLibrary

	// Publishers stop first, so that readers can still receive their last messages.
	sending, reading         sync.WaitGroup
	stopSending, stopReading context.CancelFunc

	mu    sync.Mutex
	nodes []*procs.Node
}

// Start starts clients that use the given nodes. Call Stop to end them.
func (r *Record) Start(o Options, nodes ...*procs.Node) (*Traffic, error) {
	t := &Traffic{rec: r, seed: o.Seed, retention: o.Retention, length: o.Length, nodes: slices.Clone(nodes)}
	t.ids.Store(firstID)
	sending, stopSending := context.WithCancel(context.Background())
	reading, stopReading := context.WithCancel(context.Background())
	t.stopSending = stopSending
	t.stopReading = stopReading

	err := t.startGo(sending, reading, o)
	if err == nil && o.Python != nil {
		err = t.startPython(sending, reading, o)
	}
	if err != nil {
		stopSending()
		_ = t.Stop(sending) // it doesn't wait for answers, because that context has ended
		return nil, err
	}
	return t, nil
}

// startGo starts the clients that use the Go client. The contexts end the publishers and the readers.
func (t *Traffic) startGo(sending, reading context.Context, o Options) error {
	l := t.rec.goLibrary
	for range Publishers {
		p, err := t.addPublisher(l, o)
		if err != nil {
			return err
		}
		t.run(&t.sending, func() error { return p.run(sending, reading, o.Rate/Publishers) })
	}

	for range contenders {
		p, err := t.addPublisher(l, o)
		if err != nil {
			return err
		}
		t.run(&t.sending, func() error { return p.contend(sending) })
	}

	follower := &Reader{ID: t.newID(), Filters: t.rec.everything(), timed: true}
	t.followers = append(t.followers, follower)
	for _, s := range []*Reader{
		follower,
		{ID: t.newID(), Filters: t.filters("shared/**", "p1/*"), Limit: 100}, // it moves from node to node
		{ID: t.newID(), Filters: t.filters("p2/**"), Delay: 50 * time.Millisecond},
	} {
		t.run(&t.reading, func() error { return t.follow(reading, s) })
	}

	for range o.Recoverers {
		rng := t.rand(t.newID())
		t.reading.Go(func() { t.recover(reading, l, maxRecovered, rng) })
	}

	if o.Retention {
		rng := t.rand(t.newID())
		t.sending.Go(func() { t.retain(sending, rng) })
	}

	t.startLoaders(sending)

	rng := t.rand(t.newID())
	t.run(&t.sending, func() error { return t.readWindows(sending, rng) })
	return nil
}

// startPython starts one client of each kind in Python. The blocking and the asyncio client each get a publisher and a
// reader. The seed decides which of them gets which.
func (t *Traffic) startPython(sending, reading context.Context, o Options) error {
	first := &pythonLibrary{python: o.Python, module: blockingModule, dialer: t.rec.goLibrary.dialer}
	second := &pythonLibrary{python: o.Python, module: asyncioModule, dialer: t.rec.goLibrary.dialer}
	t.pythons = []*pythonLibrary{first, second}
	if o.Seed%2 == 0 {
		first, second = second, first
	}

	publisher, err := t.addPublisher(first, o)
	if err != nil {
		return err
	}
	t.run(&t.sending, func() error { return publisher.run(sending, reading, min(o.Rate/Publishers, pythonRate)) })

	contender, err := t.addPublisher(second, o)
	if err != nil {
		return err
	}
	t.run(&t.sending, func() error { return contender.contend(sending) })

	// The topics of publishers 3 and 4 have retention policies.
	filters := t.filters(probeTopic, "register/*", "p3/t1", "p4/t1", fmt.Sprintf("p%d/**", publisher.id))
	follower := &Reader{ID: t.newID(), Filters: filters, Limit: pythonSession, library: second}
	t.followers = append(t.followers, follower)
	t.run(&t.reading, func() error { return t.follow(reading, follower) })

	rng := t.rand(t.newID())
	t.reading.Go(func() { t.recover(reading, first, pythonSession, rng) })
	return nil
}

// addPublisher returns a publisher with the next ID.
func (t *Traffic) addPublisher(l library, o Options) (*Publisher, error) {
	p, err := t.rec.newPublisher(l, len(t.publishers)+1, 0, t.known())
	if err != nil {
		return nil, err
	}

	p.Payload = o.Payload
	p.json = o.JSON
	p.rng = t.rand(p.id)
	t.publishers = append(t.publishers, p)
	return p, nil
}

// run runs a client in a group, and records its error.
func (t *Traffic) run(group *sync.WaitGroup, client func() error) {
	group.Go(func() {
		if err := client(); err != nil {
			t.rec.Fail(err)
		}
	})
}

func (t *Traffic) newID() int { return int(t.ids.Add(1)) }

func (t *Traffic) rand(id int) *rand.Rand { return rand.New(rand.NewPCG(t.seed, uint64(id))) }

// filters prefixes each filter with the root of the record's subtree.
func (t *Traffic) filters(below ...string) (out []string) {
	for _, f := range below {
		out = append(out, t.rec.root+"/"+f)
	}
	return out
}

// Kept returns filters for messages that no retention policy removes.
func (t *Traffic) Kept() []string {
	return t.filters("p1/**", "p2/**", "shared/**", "register/*", probeTopic)
}

// Work returns what consumers do beside this traffic. The topics of publisher 3 have a retention policy.
func (t *Traffic) Work() history.Work {
	return history.Work{
		Inputs: append(t.filters("p1/**", "p2/**", "p3/t1", "register/*"), consumers.Probes), Slots: 8, KeyLevels: 3,
		AcceptsGaps: true,
	}
}

// Learn adds a node to the list that new sessions connect to.
func (t *Traffic) Learn(n *procs.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.nodes = append(t.nodes, n)
}

func (t *Traffic) known() []*procs.Node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.nodes)
}

func (t *Traffic) follow(ctx context.Context, s *Reader) (err error) {
	for err == nil && ctx.Err() == nil {
		_, err = t.rec.Session(ctx, s, false, t.known()...)
	}
	s.reached.Store(math.MaxUint64) // don't let AwaitFollowers wait for a reader that has ended
	return err
}

// AwaitFollowers waits until a live subscriber of each client library has caught up with the messages acknowledged so
// far. It keeps publishing, because retention may have removed the last of them.
func (t *Traffic) AwaitFollowers(ctx context.Context) error {
	goal := t.rec.Acknowledged()
	for _, s := range t.followers {
		for s.reached.Load() < goal {
			if err := t.Probe(ctx); err != nil || !wait.Sleep(ctx, thinkTime) {
				err = cmp.Or(err, ctx.Err())
				return fmt.Errorf("the live subscriber %d is at seq %d of %d: %w", s.ID, s.reached.Load(), goal, err)
			}
		}
	}
	return nil
}

func think(ctx context.Context, rng *rand.Rand) bool {
	return wait.Sleep(ctx, time.Duration(rng.Int64N(int64(2*thinkTime))))
}

// recover reads from random positions until ctx ends. Each session gets at most limit messages.
func (t *Traffic) recover(ctx context.Context, l library, limit int, rng *rand.Rand) {
	filters := [][]string{
		t.rec.everything(), t.filters("shared/**"), t.filters("p1/**"), t.filters("*/t3"), t.filters("p2/t7", "p3/*"),
		t.filters("p4/t1"),
	}

	var pause time.Duration // after each session
	if t.length > longRun {
		limit = min(limit, longRecovered)
		pause = t.length / recoveredPerRun * time.Duration(limit) / 2 // about half of the sessions reach the limit
	}

	for think(ctx, rng) && wait.Sleep(ctx, pause) {
		s := &Reader{ID: t.newID(), Filters: filters[rng.IntN(len(filters))], Limit: limit, library: l}
		switch rng.IntN(7) {
		case 0:
			s.from.Tip = true
		case 1:
			s.from.Latest = true
		case 2:
			at := t.rec.start.Add(time.Duration(rng.Int64N(int64(t.rec.Now()))))
			at = at.Truncate(time.Microsecond) // as the nodes do
			s.from.Time = at
			s.fromTime = at.UnixNano()
		case 3:
			s.from.Last = 1 + rng.Uint64N(50)
		default:
			s.from.After = new(t.rec.position(rng))
		}

		if _, err := t.rec.Session(ctx, s, true, t.known()...); err != nil {
			t.rec.Fail(err)
		}
	}
}

// contend uses topics as registers until ctx ends. In each step, it either gets the last message of a topic or makes a
// conditional publish. The condition is that the topic still ends at the last seq that this client has seen.
// Here, a register is only a topic that is used like a variable with compare-and-set, to check linearizability.
func (p *Publisher) contend(ctx context.Context) error {
	known := map[string]uint64{}
	for think(ctx, p.rng) {
		m := p.Draw()
		m.Topic = fmt.Sprintf("%s/register/r%d", p.rec.root, p.rng.IntN(registers))
		if p.rng.IntN(3) == 0 {
			answer := p.rec.Get(m.Topic)
			switch seq, err := p.producer.get(ctx, m.Topic); {
			case err == nil, errors.Is(err, client.ErrNoMessage):
				answer(seq)
				known[m.Topic] = seq
			case ctx.Err() == nil:
				return fmt.Errorf("get %s: %w", m.Topic, err)
			}
			continue
		}

		m.ExpectedLastSeq = new(known[m.Topic])
		select {
		case a := <-p.Publish(ctx, m):
			if a.Result == history.Unknown || a.Result == history.Failed {
				return nil // the publisher can't continue, and Publisher.send has recorded the error
			}
			known[m.Topic] = a.Seq
		case <-ctx.Done():
		}
	}
	return nil
}

// Crash makes all publishers with a fixed rate act as if they were killed and started again. The process of a Python
// publisher is really killed.
func (t *Traffic) Crash() {
	for _, p := range t.publishers { // contenders ignore the signal
		p.crash.Notify()
	}
}

// Stall makes all subscribers stop reading until the returned function is called. That function returns how many have
// stopped. Stalls may overlap.
func (t *Traffic) Stall() (resume func() int) {
	t.rec.stalls.Add(1)
	return func() int {
		defer t.rec.stalls.Add(-1)
		return int(t.rec.stalled.Load())
	}
}

// Probe publishes one message with a new client, and waits for the answer.
func (t *Traffic) Probe(ctx context.Context) error {
	p, err := t.rec.NewPublisher(t.newID(), 0, t.known()...)
	if err != nil {
		return err
	}

	m := p.Draw()
	m.Topic = t.rec.root + "/" + probeTopic
	p.Publish(ctx, m)
	return p.Close(ctx)
}

// Stop stops all clients, and removes their retention policies. It returns an error if ctx ends before all
// publishes have an answer.
func (t *Traffic) Stop(ctx context.Context) (err error) {
	defer context.AfterFunc(ctx, t.stopReading)() // it also ends a publisher's restart

	t.stopSending()
	t.sending.Wait()
	for _, p := range t.publishers {
		if e := p.Close(ctx); err == nil {
			err = e
		}
	}

	if err == nil && t.retention {
		err = t.endRetention(ctx)
	}

	t.stopReading()
	t.reading.Wait()
	for _, l := range t.pythons {
		l.close()
	}
	return err
}
