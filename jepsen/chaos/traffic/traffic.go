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
	"chorale/jepsen/history"
	"chorale/jepsen/procs"
)

const (
	// Publishers is the number of publishers with a fixed rate. Their IDs start at 1.
	Publishers = 4
	// contenders is the number of clients that compete with conditional publishes, and registers is the number of their topics.
	contenders, registers = 3, 2
	// firstID is the lowest ID of all other clients. The caller may use lower IDs for its own clients.
	firstID = 1000
	// maxRecovered is how many messages one recovery reads at most.
	maxRecovered = 5_000
	// thinkTime is the average pause of clients that don't have a rate.
	thinkTime = 200 * time.Millisecond
)

// Options describe the traffic.
type Options struct {
	Seed       uint64
	Rate       float64 // messages per second, of all publishers together
	Payload    int     // see Publisher
	Recoverers int     // how many clients recover at the same time
	Retention  bool    // an operator keeps replacing the retention policies of all subtrees
}

// Traffic is a set of running clients. Its methods are safe for concurrent use.
type Traffic struct {
	rec        *Record
	seed       uint64
	retention  bool
	ids        atomic.Int64
	publishers []*Publisher
	follower   *Reader // it reads everything
	// Publishers stop first, so that readers can still receive their last messages.
	sending, reading         sync.WaitGroup
	stopSending, stopReading context.CancelFunc

	mu    sync.Mutex
	nodes []*procs.Node
}

// Start starts clients that use the given nodes. Call Stop to end them.
func (r *Record) Start(o Options, nodes ...*procs.Node) (*Traffic, error) {
	t := &Traffic{rec: r, seed: o.Seed, retention: o.Retention, nodes: slices.Clone(nodes)}
	t.ids.Store(firstID)
	for i := range Publishers + contenders {
		p, err := r.NewPublisher(i+1, 0, t.known()...)
		if err != nil {
			return nil, err
		}
		p.Payload, p.rng = o.Payload, t.rand(p.id)
		t.publishers = append(t.publishers, p)
	}
	var reading, sending context.Context
	reading, t.stopReading = context.WithCancel(context.Background())
	sending, t.stopSending = context.WithCancel(context.Background())
	run := func(group *sync.WaitGroup, client func() error) {
		group.Go(func() {
			if err := client(); err != nil {
				r.Fail(err)
			}
		})
	}
	for _, p := range t.publishers[:Publishers] {
		run(&t.sending, func() error { return p.run(sending, o.Rate/Publishers) })
	}
	for _, p := range t.publishers[Publishers:] {
		run(&t.sending, func() error { return p.contend(sending) })
	}
	t.follower = &Reader{ID: t.newID(), Filters: r.everything()}
	for _, s := range []*Reader{
		t.follower,
		{ID: t.newID(), Filters: t.filters("shared/**", "p1/*"), Limit: 100}, // it moves from node to node
		{ID: t.newID(), Filters: t.filters("p2/**"), Delay: 50 * time.Millisecond},
	} {
		run(&t.reading, func() error { return t.follow(reading, s) })
	}
	for range o.Recoverers {
		rng := t.rand(t.newID())
		t.reading.Go(func() { t.recover(reading, rng) })
	}
	if o.Retention {
		rng := t.rand(t.newID())
		t.sending.Go(func() { t.retain(sending, rng) })
	}
	return t, nil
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
	s.reached.Store(math.MaxUint64) // don't let AwaitFollower wait for a reader that has ended
	return err
}

// AwaitFollower waits until the subscriber that follows the whole stream has caught up with the messages acknowledged so far.
// It keeps publishing, because retention may have deleted the last of them.
func (t *Traffic) AwaitFollower(ctx context.Context) error {
	for goal := t.rec.Acknowledged(); t.follower.reached.Load() < goal; {
		if err := t.Probe(ctx); err != nil || !wait.Sleep(ctx, thinkTime) {
			return fmt.Errorf("a live subscriber is at seq %d of %d: %w", t.follower.reached.Load(), goal, cmp.Or(err, ctx.Err()))
		}
	}
	return nil
}

func think(ctx context.Context, rng *rand.Rand) bool {
	return wait.Sleep(ctx, time.Duration(rng.Int64N(int64(2*thinkTime))))
}

// recover reads from random positions until ctx ends.
func (t *Traffic) recover(ctx context.Context, rng *rand.Rand) {
	filters := [][]string{
		t.rec.everything(), t.filters("shared/**"), t.filters("p1/**"), t.filters("*/t3"), t.filters("p2/t7", "p3/*"), t.filters("p4/t1"),
	}
	for think(ctx, rng) {
		s := &Reader{ID: t.newID(), Filters: filters[rng.IntN(len(filters))], Limit: maxRecovered}
		switch rng.IntN(7) {
		case 0:
			s.from, s.fromNow = client.Tip(), true
		case 1:
			s.from, s.fromNow = client.Latest(), true
		case 2:
			at := t.rec.start.Add(time.Duration(rng.Int64N(int64(t.rec.Now()))))
			s.from, s.fromTime = client.FromTime(at), at.UnixNano()
		case 3:
			s.last = 1 + rng.Uint64N(50)
			s.from = client.Last(s.last)
		default:
			s.from = client.AfterSeq(t.rec.position(rng))
		}
		if _, err := t.rec.Session(ctx, s, true, t.known()...); err != nil {
			t.rec.Fail(err)
		}
	}
}

// contend uses topics as registers until ctx ends. In each step, it either gets the last message of a topic or makes a
// conditional publish. The condition is that the topic still ends at the last seq that this client has seen.
func (p *Publisher) contend(ctx context.Context) error {
	known := map[string]uint64{}
	for think(ctx, p.rng) {
		m := p.Draw()
		m.Topic = fmt.Sprintf("%s/register/r%d", p.rec.root, p.rng.IntN(registers))
		if p.rng.IntN(3) == 0 {
			answer := p.rec.Get(m.Topic)
			switch d, err := p.client.Get(ctx, m.Topic); {
			case err == nil, errors.Is(err, client.ErrNoMessage):
				answer(d.Seq)
				known[m.Topic] = d.Seq
			case ctx.Err() == nil && !errors.Is(err, client.ErrUnavailable): // Get doesn't wait for a cluster that is down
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

// Crash makes all publishers with a fixed rate act as if they were killed and started again.
func (t *Traffic) Crash() {
	for _, p := range t.publishers[:Publishers] {
		p.crash.Notify()
	}
}

// Stall makes all subscribers stop reading until the returned function is called. That function returns how many have stopped.
// Stalls may overlap.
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
	p.Publish(ctx, p.Draw())
	return p.Close(ctx)
}

// Stop stops all clients, and removes their retention policies. It returns an error if ctx ends before all publishes have an answer.
func (t *Traffic) Stop(ctx context.Context) (err error) {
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
	return err
}
