package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/wait"
	"chorale/jepsen/consumers"
	"chorale/jepsen/history"
	"chorale/jepsen/remains"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// This file checks that an erasure removes the bytes from every disk. It publishes topics with a unique text (a marker)
// in their names, headers and payloads, erases them, and crashes nodes at the steps of the erasure. It searches the raw
// files for the marker when the erasure is done, and when a node that has missed the erasure becomes ready.
//
// c.insist retries a call on the leader, and reports a finding at the deadline. c.saw and c.sawIf only note that a run
// has reached a situation.

const (
	// eraser is the ID of the publisher whose topics are erased.
	eraser = 40
	// eraseWithin is how long erasures may take after all faults have ended.
	eraseWithin = compactWithin + settleWithin
)

// secrets begins the names of the topics whose bytes the simulation looks for. All kinds of readers get them.
const secrets = "app/users/secrets/"

// stage says how far an erasure is.
type stage int

const (
	requested stage = iota
	rewritten       // the leader has said that its files are rewritten
	finished        // its status has said "done", and has named no one who is late
)

// erasures records what must leave the disks. It is safe for concurrent use.
type erasures struct {
	mu      sync.Mutex
	markers []marker
}

// marker is a text in the names, headers and payloads of topics that were erased.
type marker struct {
	text    string
	erasure uint64
	stage   stage
}

// at returns the markers that have reached a stage.
func (e *erasures) at(s stage) []marker {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(e.markers), func(m marker) bool { return m.stage < s })
}

// note adds a marker, or advances it.
func (e *erasures) note(m marker, s stage) {
	e.mu.Lock()
	defer e.mu.Unlock()
	i := slices.IndexFunc(e.markers, func(other marker) bool { return other.text == m.text })
	if i < 0 {
		i = len(e.markers)
		e.markers = append(e.markers, m)
	}
	e.markers[i].stage = max(e.markers[i].stage, s)
}

var deletedFilters = []string{
	"app/prices/a", "app/orders/**", "app/*/created", "app/rare/**", "sys/log/**", "x/**", "app/users/state/*",
	"app/users/data/**", "app/users/*/0",
}

// deleteTopics deletes and erases topics of other clients, and publishes and erases secrets, until ctx ends.
func (c *cluster) deleteTopics(ctx context.Context) {
	p := c.publisher(eraser, false)
	cl := c.dialAll()
	defer cl.Close()

	remove := func(filter string, how func(context.Context, string) (*api.DeleteResponse, error)) (erasure uint64) {
		ctx, cancel := context.WithTimeout(context.Background(), operatorWait)
		defer cancel()
		result, err := how(ctx, filter) // without a leader nothing is deleted
		c.note("delete %s: %d topics at seq %d, erasure %d, %v",
			filter, result.GetTopics(), result.GetSeq(), result.GetErasure(), err)
		return result.GetErasure()
	}
	pause := func() bool { return wait.Sleep(ctx, upTo(p.rng, c.plan.deleteEvery)) }

	operator := admin.New(cl)
	if c.plan.work.Impatient {
		err := wait.Retry(ctx, operatorPause, func() error {
			_, err := operator.ChangeSettings(ctx, admin.Settings{EraseWait: time.Second})
			return err
		})
		c.sawIf(err == nil, "erasures had a short deadline for groups")
	}

	for n := 0; pause(); n++ {
		// An index stores only the part of a name that the previous name doesn't have. So the marker comes after that.
		text := fmt.Sprintf("QX%dZ-secret-%dJ", n, n)
		root := fmt.Sprintf("%s%d/%s", secrets, n, text)
		confirmed := true
		for i := range 1 + p.rng.IntN(3) {
			// Poison makes the consumers fail, which can copy the text into a dead letter. The erasure must reach that, too.
			payload := fmt.Sprintf("%s #%d %s", text, i, pick(p.rng, "", "", history.Poison))
			confirmed = p.publishSecret(fmt.Sprintf("%s/%d", root, i%2), payload) && confirmed
		}

		remove(pick(p.rng, deletedFilters...), pick(p.rng, operator.Delete, operator.EraseForgotten))
		pause()
		if p.rng.IntN(3) == 0 {
			remove(fmt.Sprintf("%s%d/**", secrets, n), operator.Delete) // the audit log keeps the filter of a plain deletion
			pause()
		}

		// A publish without an answer may still be on its way.
		if number := remove(root+"/**", operator.EraseForgotten); number > 0 && confirmed {
			c.erasures.note(marker{text: text, erasure: number}, requested)
		}
	}
}

func beginErasures(ctx context.Context, e *replica.Replica) error {
	return e.AsLeader().BeginErasures(ctx)
}

// publishSecret publishes a message with a text in its header and its payload, and reports whether it is stored.
func (p *publisher) publishSecret(topic, text string) bool {
	d := message.Draft{
		Headers: []message.Header{{Key: "secret", Value: []byte(text)}}, Payload: slices.Repeat([]byte(text), 10),
	}
	m := history.Draft{Topic: topic, Body: message.NewRecord(d, 0, 1, 0, 0).Body()}
	o := outgoing{atomicBatch: history.AtomicBatch{Client: p.id, Messages: []history.Draft{m}}, drafts: []message.Draft{d}}
	o.index, p.node = p.c.rec.AtomicBatch(o.atomicBatch), p.c.leader(p.rng)
	return len(p.round([]outgoing{o})) == 0
}

// erasureWatch follows the steps of erasures. Use it from one goroutine.
type erasureWatch struct {
	c     *cluster
	rng   *rand.Rand // nil if no node may crash
	step  string
	ready map[*process]bool // processes whose disks have been searched
}

// watchErasures crashes nodes at the steps of erasures, and searches the disks when they must be clean, until ctx ends.
func (c *cluster) watchErasures(ctx context.Context) {
	var asking sync.WaitGroup
	defer asking.Wait()
	asking.Go(func() {
		rng := c.rng("status of erasures", 0)
		cl := c.dialAll()
		defer cl.Close()
		for wait.Sleep(ctx, upTo(rng, c.plan.deleteEvery)) {
			_ = c.pushErasures(ctx, cl) // finishErasures insists
		}
	})

	w := erasureWatch{c: c, rng: c.rng("erasures", 0), ready: map[*process]bool{}}
	for wait.Sleep(ctx, upTo(w.rng, 40*time.Millisecond)) {
		w.look()
	}
}

// finishErasures waits until all erasures are done.
func (c *cluster) finishErasures() {
	w := erasureWatch{c: c, ready: map[*process]bool{}}
	cl := c.dialAll()
	defer cl.Close()

	c.setDeadline(time.Now().Add(eraseWithin))
	reveal := time.Tick(operatorWait)
	c.insist("the end of the erasures", func(ctx context.Context, _ *replica.Replica) error {
		w.look()
		select {
		case <-reveal:
			c.revealDamage()
		default:
		}
		return c.pushErasures(ctx, cl)
	})
}

// pushErasures does what an impatient operator does: it begins the waiting erasures, and asks for their status. If one
// is done, no disk may have its marker. The error describes an unfinished erasure.
func (c *cluster) pushErasures(ctx context.Context, cl *client.Client) error {
	_ = c.lead(beginErasures) // the next call tries again
	done := func(b *api.ErasureBatch) bool {
		return b.State == api.ErasureBatch_DONE && !slices.ContainsFunc(b.Groups, func(g *api.ErasureGroup) bool {
			return g.State != api.ErasureGroup_KEEPS || g.Name != consumers.Group // a seek can pass the event
		})
	}

	batches, err := admin.New(cl).Erasures(ctx)
	if err != nil {
		return err
	}
	batches = slices.DeleteFunc(batches, done)

	var clean []marker
	for _, x := range c.erasures.at(requested) {
		mayHave := func(b *api.ErasureBatch) bool { return b.First <= x.erasure && x.erasure <= b.Last }
		if x.stage == finished || slices.ContainsFunc(batches, mayHave) {
			continue
		}
		if b, err := admin.New(cl).Erasure(ctx, x.erasure); err == nil && done(b) {
			clean = append(clean, x)
			c.erasures.note(x, finished)
		}
	}
	c.searchAll("after the erasure is done", clean)

	if len(batches) > 0 {
		return fmt.Errorf("%w: %+v", errNotYet, batches)
	}
	return nil
}

// look advances the markers, and searches the disk of each restarted node that has just become ready.
func (w *erasureWatch) look() {
	for _, m := range w.c.machines {
		p := m.process()
		if p == nil {
			continue
		}

		// Only the leader can say that an erasure is rewritten. A node that has just restored its snapshot may know the
		// first batch, but not the repeat of the request, which needs a second one.
		e, _ := p.replica.State().Erasures()
		isCurrent := p.replica.Raft().IsElected() && p.replica.CaughtUp()
		for _, x := range w.c.erasures.at(requested) {
			if x.stage == requested && isCurrent && isRewritten(p.replica.State(), x.erasure) {
				w.c.erasures.note(x, rewritten)
			}
		}

		if len(p.missed) > 0 && !w.ready[p] && p.replica.CaughtUp() && p.replica.Status().Readiness.Ready() {
			w.ready[p] = true
			w.c.search(m.name, m.disk, "when it is ready", p.missed)
			w.c.sawIf(e.Unfinished().Index != 0, "a node that had missed an erasure became ready")
		}

		if p.replica.Raft().IsElected() {
			w.follow(p, e)
		}
	}
}

// isRewritten reports whether the last batch of an erasure has rewritten its files. An awaited one gets another.
// It is awaited while a group may still need its exact event, so that the tombstone must keep the filter's name.
func isRewritten(state replica.State, number uint64) bool {
	awaited := slices.ContainsFunc(state.TrimPoints().Deletions().Since(0), func(n *retention.Tombstone) bool {
		return n.Erasure == number && n.Awaited
	})
	e, _ := state.Erasures()
	queued := slices.ContainsFunc(e.Queue, func(x raftfsm.Erasure) bool { return x.Number == number })
	return !awaited && !queued && e.BatchOf(number).Index != 0
}

// follow looks at the erasures of a leader. At one in three new steps, it crashes a node.
func (w *erasureWatch) follow(p *process, e raftfsm.Erasures) {
	w.c.sawIf(w.rng != nil && e.Begun().Done != 0, "an erasure was done during faults")
	var event string
	switch b := e.Begun(); {
	case b.Number == 0 || b.Done != 0 || w.rng == nil:
		return
	case b.Index != 0:
		event = "a node crashed during a purge"
	case b.Files > 0 || p.replica.Status().Job != 0:
		event = "a node crashed while files were rewritten for an erasure"
	default:
		event = "a node crashed while an erasure waited for its files"
	}

	step := fmt.Sprint(event, e.Begun().Number)
	if step == w.step {
		return
	}
	w.step = step

	if b := e.Begun(); b.Index == 0 && w.c.plan.stored {
		stored := func(m marker) bool { return len(remains.Find(w.c.bucket, ".", m.text)) > 0 }
		w.c.sawIf(slices.ContainsFunc(w.c.erasures.at(requested), stored), "an object was erased")
	}

	if w.rng.IntN(3) == 0 {
		victim := pick(w.rng, p.m, w.c.machines[w.rng.IntN(nodes)])
		w.c.endAfter(time.Duration(w.rng.Int64N(int64(100*time.Millisecond))), func() {
			w.c.saw(event)
			w.c.crashFor(victim, true, time.Second)
		})
	}
}

// searchAll searches the object store and the disks of the members for markers.
func (c *cluster) searchAll(when string, markers []marker) {
	for _, m := range c.machines {
		if !m.leaving.Load() && !m.keptDown.Load() { // the disk of a removed node is the operator's problem
			c.search(m.name, m.disk, when, markers)
		}
	}
	c.search("the object store", c.bucket, when, markers)
}

func (c *cluster) search(name string, files remains.Tree, when string, markers []marker) {
	var texts []string
	for _, x := range markers {
		texts = append(texts, x.text)
	}
	if len(texts) == 0 || len(remains.Find(files, ".", texts...)) == 0 {
		return
	}

	for _, x := range markers {
		if found := remains.Find(files, ".", x.text); len(found) > 0 {
			c.found("not-erased", "%s has %+v %s, in %v", name, x, when, found)
		}
	}
}
