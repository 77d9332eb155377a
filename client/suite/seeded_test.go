package suite

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/check"
	"chorale/jepsen/history"
	"chorale/jepsen/history/record"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

// This file runs a service in each library, with faults that a seed chooses. A feed publishes numbered rows as the
// client guide says, and two members of a group copy them. Package check then judges what is stored.
//
// Each row's number in the history is the one that the program has counted. So if a row takes another row's number, the
// next publisher continues at the wrong row, and the checkers find a hole or a repeat.

var (
	seeds = flag.Uint64("seeds", 4, "for TestSeeds: the number of seeds per client")
	from  = flag.Uint64("from", 1, "for TestSeeds: the first seed")
	nodes = flag.Int("nodes", 3, "for TestSeeds: the size of the cluster; 1 takes less CPU time")
)

const (
	seedsAtOnce = 16 // per client; they mostly wait
	feedRows    = 50
	// firstGiveUp is shorter than most faults. A feed that makes no progress doubles it.
	firstGiveUp = 300 * time.Millisecond
)

// TestSeeds runs seeds for each library. A seed fixes the rows and the faults, but not the timing of the processes.
func TestSeeds(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	binary := build(t)

	// The faults cause many new connections, and a node limits its time for TLS handshakes. Tokens also work without TLS.
	flags := []string{"--election-timeout", "1s", "--tip-size", "16MiB", "--allow-anonymous"}
	cluster := procstest.Start(t, procstest.Options{Binary: binary, Nodes: *nodes, Flags: flags})

	run := func(t *testing.T, name string) {
		dial, turns := sharedDialer(t, name, cluster), make(chan struct{}, seedsAtOnce)
		var all sync.WaitGroup
		defer all.Wait()
		for seed := *from; seed < *from+*seeds; seed++ {
			turns <- struct{}{}
			all.Go(func() {
				defer func() { <-turns }()
				t.Run(fmt.Sprint(seed), func(t *testing.T) {
					t.Cleanup(func() {
						if t.Failed() {
							t.Logf("to repeat it: go test ./client/suite -run TestSeeds/%s -from %d -seeds 1 -nodes %d",
								name, seed, *nodes)
						}
					})
					runSeed(newScene(t, binary, cluster, dial), seed)
				})
			})
		}
	}

	var clients sync.WaitGroup
	defer clients.Wait()
	for _, name := range libraries {
		clients.Go(func() { t.Run(name, func(t *testing.T) { run(t, name) }) })
	}
}

// sharedDialer returns a function that dials with a library. All its clients are in one process, which ends with t.
func sharedDialer(t *testing.T, name string, cluster *procs.Cluster) func(*settings) driver {
	switch name {
	case "go":
		return dialGo
	case "java":
		return javaDialer(t)
	}
	unused := &settings{t: t, ctx: t.Context(), http: []string{cluster.Nodes[0].HTTP}} // this client makes no call
	return drivers[name](unused).(*processDriver).another
}

// A row takes one number of the feed.
type row struct {
	topic    string
	lookup   bool // the group's handler uses its client for this row
	atomic   bool // it has two messages
	conflict bool // its condition fails

	// The following happen only once.
	refusedTopic string        // replaces the topic until the row is refused; the program then publishes a placeholder
	cancel       string        // see sending
	fault        *plannedFault // begins before the row is sent
}

// A plannedFault hits one of the programs, or all of them.
type plannedFault struct {
	kind     string
	programs []int // indexes of trial.programs
	lasts    time.Duration
}

var faultKinds = []string{"outage", "outage", "freeze", "freeze", "lost answers", "secret", "crash", "stop"}

func planRows(r *rand.Rand) []row {
	oneIn := func(n int) bool { return r.IntN(n) == 0 }
	rows := make([]row, feedRows)
	for i := range rows {
		w := &rows[i]
		*w = row{topic: fmt.Sprint("in/", r.IntN(6)), lookup: oneIn(5), atomic: oneIn(10)}
		switch isLast := i == feedRows-1; {
		case oneIn(25):
			w.refusedTopic = refusedTopics[r.IntN(len(refusedTopics))].topic
		case oneIn(25) && !isLast:
			w.conflict = true
		case oneIn(20):
			w.cancel = []string{"before", "after"}[r.IntN(2)]
		}

		if oneIn(10) {
			w.fault = &plannedFault{
				kind:     faultKinds[r.IntN(len(faultKinds))],
				programs: [][]int{{0}, {0}, {1}, {2}, {0, 1, 2}, {0, 1, 2}}[r.IntN(6)],
				lasts:    time.Duration(50+r.IntN(1000)) * time.Millisecond,
			}
			if oneIn(15) {
				w.fault.lasts += 3 * time.Second // so that a node counts as silent, and a member loses its slots
			}
		}
	}
	return rows
}

// A program is the feed or a member. It has its own way to the nodes, which outlasts its restarts.
type program struct {
	relay     relay
	api, http []string
	*instance
}

// An instance is a program between two restarts.
type instance struct {
	library
	working atomic.Bool   // the member has got a message, so it can be stopped
	retired atomic.Bool   // it may end
	ended   chan struct{} // closed when the member has ended
}

// trial is the run of one seed. Only the test's goroutine uses its rows and its programs' instances.
type trial struct {
	*scene
	rows     []row
	programs [3]program // the feed, and two members
	giveUp   time.Duration
	choices  *rand.Rand // how the feed divides its rows into calls
	recorder history.Recorder

	background sync.WaitGroup // the ends of faults and of instances

	mu     sync.Mutex
	secret string // the newest one, which the file may not have yet
}

func runSeed(s *scene, seed uint64) {
	r := &trial{
		scene: s, rows: planRows(rand.New(rand.NewPCG(seed, 0))), choices: rand.New(rand.NewPCG(seed, 1)),
		giveUp: firstGiveUp,
	}
	s.useTokenFile()
	s.put(s.message("marker", ""))

	defer r.background.Wait()
	for i := range r.programs {
		p := &r.programs[i]
		p.api, p.http = p.relay.listenToAll(s.t, s.cluster)
		r.launch(i)
		defer func() { r.retire(p.instance, false) }()
	}

	r.publishAll()
	r.judge()
}

// launch starts an instance of a program.
func (r *trial) launch(index int) {
	p := &r.programs[index]
	o := &settings{
		t: r.t, ctx: r.ctx, api: p.api, http: p.http, tokenFile: r.tokenFile,
		tuning: tuning{GivenOnly: true, NoCallbacks: true, CloseTimeout: time.Millisecond},
	}
	isFeed := index == 0
	if isFeed {
		o.Deadline = r.giveUp
	}
	started := &instance{library: r.newDriver(o).(library), ended: make(chan struct{})}
	p.instance = started
	if isFeed {
		return
	}

	group := consuming{
		Group: r.root + "/group", Filter: r.root + "/in/*", Output: r.root + "/out", DeadLetter: r.root + "/failed",
		Slots: 3, Timeout: 2 * time.Second,
	}
	r.background.Go(func() {
		defer close(started.ended)
		last := started.consume(group, func(event) { started.working.Store(true) })
		if !started.retired.Load() {
			r.t.Errorf("a member has ended: %s: %s", last.Kind, last.Text)
		}
	})
}

// retire ends an instance in the background, so it overlaps with the next one. Closing a client commits nothing, and
// hardly waits for pending publishes, so it is like a crash.
func (r *trial) retire(old *instance, stopFirst bool) {
	old.retired.Store(true)
	r.background.Go(func() {
		if stopFirst && old.working.Load() {
			old.control(control{r.root + "/group", "stop"})
			<-old.ended
		}
		old.control(control{Action: "close"})
	})
}

func (r *trial) restart(index int, stopFirst bool) {
	r.retire(r.programs[index].instance, stopFirst)
	r.launch(index)
}

// inject begins a fault, and lets it end by itself.
func (r *trial) inject(f *plannedFault) {
	r.t.Logf("fault: %+v", *f)
	during := func(begin func() (end func())) {
		r.background.Go(func() {
			defer begin()()
			wait.Sleep(r.ctx, f.lasts)
		})
	}

	if f.kind == "secret" {
		secret := r.rotate()
		r.mu.Lock()
		defer r.mu.Unlock()
		r.secret = secret
		during(func() func() { return r.saveSecret })
		return
	}

	for _, index := range f.programs {
		switch relay := &r.programs[index].relay; f.kind {
		case "outage":
			during(relay.refuse)
		case "freeze":
			during(relay.hold)
		case "lost answers":
			during(func() func() { relay.mute(); return relay.cut })
		case "crash", "stop":
			r.restart(index, f.kind == "stop")
		}
	}
}

func (r *trial) saveSecret() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.saveToken(r.secret); err != nil {
		r.t.Error(err)
	}
}

// publishAll is the feed. After each failure, it creates a new publisher, and continues after the last number.
func (r *trial) publishAll() {
	var done uint64
	futile := 0 // publishers since the last progress
	for publisher := 1; ; publisher++ {
		if r.ctx.Err() != nil {
			r.t.Fatalf("the feed is stuck after row %d", done)
		}
		if futile++; futile%3 == 0 {
			r.giveUp *= 2
			r.restart(0, false)
		}

		o := publishing{Producer: "feed"}
		if r.choices.IntN(5) == 0 {
			o.Timeout = time.Duration(1+r.choices.IntN(100)) * time.Millisecond
		}
		p := r.programs[0].feed(o)
		opened := p.open()
		r.t.Logf("publisher %d opens: %s %d %.200s", publisher, opened.Kind, opened.Seq, opened.Text)

		switch {
		case slices.Contains([]string{unavailable, uncertain, fenced}, opened.Kind):
			wait.Sleep(r.ctx, pollEvery)
			continue
		case opened.Kind != end:
			r.t.Errorf("open: %s: %s", opened.Kind, opened.Text)
			wait.Sleep(r.ctx, time.Second)
			continue
		case opened.Seq >= feedRows:
			return
		case opened.Seq > done:
			done, futile = opened.Seq, 0
		}
		r.publishFrom(int(opened.Seq), p, publisher)
	}
}

// publishFrom sends the rows from an index on. It doesn't await its calls, and it notices a failure only some calls
// later. It returns when all calls have ended.
func (r *trial) publishFrom(next int, p feed, publisher int) {
	var (
		calls   sync.WaitGroup
		failed  atomic.Bool
		refused = make([]atomic.Bool, feedRows)
	)
	owner := r.programs[0].instance

	for lateCalls := r.choices.IntN(12); next < feedRows && lateCalls >= 0; {
		first := next
		for next++; next < feedRows && r.rows[first].canShare() && r.rows[next].canShare() && r.choices.IntN(5) == 0; {
			next++
		}

		for i := first; i < next; i++ {
			if f := r.rows[i].fault; f != nil {
				r.rows[i].fault = nil
				r.inject(f)
			}
		}
		if owner.retired.Load() {
			break
		}

		c, attempts := r.prepare(first, next, publisher)
		isBad := func(w row) bool { return w.refusedTopic != "" }
		rows, hasBadRow := refused[first:next], slices.ContainsFunc(r.rows[first:next], isBad)
		outcome := p.send(c)
		calls.Go(func() {
			e := <-outcome
			r.answer(c, attempts[0], e)
			if !slices.Contains([]string{stored, duplicate, changed}, e.Kind) && !failed.Swap(true) {
				r.t.Logf("row %d fails: %s %.200s", first+1, e.Kind, e.Text)
			}

			isRefusal := e.Kind == invalid || e.Kind == denied
			if isRefusal && !hasBadRow {
				r.t.Errorf("the valid row %d is %s: %s", first+1, e.Kind, e.Text)
			}
			for i := range rows {
				rows[i].Store(isRefusal || e.Kind == partial)
			}
		})

		if failed.Load() {
			lateCalls--
		}
		if r.choices.IntN(3) == 0 {
			wait.Sleep(r.ctx, time.Duration(r.choices.IntN(150))*time.Millisecond)
		}
	}

	calls.Wait()
	for i := range refused {
		if refused[i].Load() {
			r.rows[i].refusedTopic = ""
		}
	}
}

// canShare reports whether a row can be one of several in a call.
func (w row) canShare() bool { return !w.atomic && w.cancel == "" }

// prepare returns the call for the rows from first up to next, and records an attempt for each.
func (r *trial) prepare(first, next, publisher int) (c sending, attempts []int) {
	c.Cancel, r.rows[first].cancel = r.rows[first].cancel, ""
	if next-first > 1 {
		c.Method = "many"
	}

	for i := first; i < next; i++ {
		w, parts, prefix := r.rows[i], 1, "row"
		if w.atomic {
			c.Method, parts = "atomic", 2
		}
		if w.lookup {
			prefix = "lookup"
		}

		batch := history.AtomicBatch{Number: uint64(i) + 1, Instance: publisher}
		for part := range parts {
			m := r.message(w.topic, fmt.Sprintf("%s %d.%d of publisher %d", prefix, batch.Number, part, publisher))
			if w.refusedTopic != "" && part == parts-1 {
				m.Topic = w.refusedTopic
			}
			if w.conflict {
				m.Unchanged = r.root + "/marker"
			}

			c.Messages = append(c.Messages, feedMessage(m))
			batch.Messages = append(batch.Messages, history.Draft{
				Topic: m.Topic, Body: body(m.Payload), Unchanged: history.Unchanged{Filter: m.Unchanged},
			})
		}
		attempts = append(attempts, r.recorder.Invoke(r.recorder.AtomicBatch(batch), "the client"))
	}
	return c, attempts
}

// body returns the form in which a history has a message without headers.
func body(payload []byte) []byte { return append([]byte{0}, payload...) }

// answer records the outcome of a call for its first row. The result of the others stays unknown.
func (r *trial) answer(c sending, attempt int, e event) {
	result, known := map[string]history.Result{
		stored: history.Stored, duplicate: history.Duplicate, changed: history.Changed, fenced: history.Fenced,
		invalid: history.Failed, denied: history.Failed, closed: history.Failed, unavailable: history.Failed,
		uncertain: history.Unknown, canceled: history.Unknown, partial: history.Unknown,
	}[e.Kind]
	if !known {
		r.t.Errorf("a publish has ended with %s: %s", e.Kind, e.Text)
	}

	isAcknowledged := e.Kind == stored || e.Kind == duplicate
	if !known || (c.Method == "many" && !isAcknowledged) { // another row may have caused the error
		result = history.Unknown
	}
	r.recorder.Answer(attempt, history.Attempt{Result: result, Seq: e.Seq, Error: e.Text})
}

// judge waits for the group, and checks the stream.
func (r *trial) judge() {
	var inputs, outputs, letters []history.Message
	work := history.Work{Inputs: []string{r.root + "/in/*"}, Slots: 1, KeyLevels: 3}
	r.admin(func(c *client.Client) (err error) {
		if inputs, err = r.readAll(c, work.Inputs[0]); err != nil {
			return err
		}
		if outputs, err = r.readAll(c, r.root+"/out"); err != nil {
			return err
		}
		if letters, err = r.readAll(c, r.root+"/failed/**"); err != nil {
			return err
		}

		if len(outputs)+len(letters) < len(inputs) && !r.t.Failed() {
			wait.Sleep(r.ctx, 250*time.Millisecond)
			return fmt.Errorf("the group has %d outputs for %d inputs", len(outputs), len(inputs))
		}
		return nil
	})
	if !r.t.Failed() {
		work.Done = ^uint64(0)
	}
	for _, m := range letters {
		r.t.Errorf("%q is a dead letter: %s", m.Payload(), m.Header("chorale-error"))
	}

	// The checker knows outputs as copies that name their inputs.
	for i, m := range outputs {
		named := history.Copy{Member: "any"}
		if at := slices.IndexFunc(inputs, func(in history.Message) bool { return slices.Equal(in.Body, m.Body) }); at >= 0 {
			named.Input, named.Checksum = inputs[at].Seq, inputs[at].Checksum()
		}
		outputs[i].Topic, outputs[i].Body = history.CopyPrefix+"0", body(named.Payload())
	}
	stream := slices.Concat(inputs, outputs)
	slices.SortFunc(stream, func(a, b history.Message) int { return cmp.Compare(a.Seq, b.Seq) })

	r.recorder.Work(work)
	h := r.recorder.History()
	for _, finding := range check.Subtree(h, stream) {
		r.t.Error(finding)
	}

	// The checkers find a missing row only if a later one is stored.
	placed, _ := check.Place(h, stream)
	hasLastRow := false
	for id, batch := range h.AtomicBatches {
		hasLastRow = hasLastRow || (batch.Number == feedRows && placed.Stored(id))
	}
	if !hasLastRow {
		r.t.Error("the last row is missing")
	}
}

func (r *trial) readAll(c *client.Client, filter string) (messages []history.Message, err error) {
	s, err := c.Subscribe(r.ctx, client.SubscribeOptions{Filters: []string{filter}, Until: client.AtTip()})
	if err != nil {
		return nil, err
	}
	defer s.Close()

	for {
		m, err := s.Next(r.ctx)
		if errors.Is(err, io.EOF) {
			return messages, nil
		} else if err != nil {
			return nil, err
		}
		messages = append(messages, record.Message(m))
	}
}
