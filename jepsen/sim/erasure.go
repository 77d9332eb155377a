package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/jepsen/history"
	"chorale/jepsen/remains"
	"chorale/node/replica"
	"chorale/raftfsm"
)

const (
	// eraser is the ID of the publisher whose topics are erased.
	eraser = 40
	// eraseWithin is how long erasures may take after all faults have ended.
	eraseWithin = compactWithin + settleWithin
)

func (p plan) withDeletions(rng *rand.Rand) plan {
	p.deletes = rng.IntN(3) == 0
	return p
}

// erasures records what must leave the disks. It is safe for concurrent use.
type erasures struct {
	rewritten atomic.Uint64 // the newest erasure whose files are rewritten, according to any node

	mu      sync.Mutex
	markers []marker
}

// marker is a text in the names, headers and payloads of topics that were erased.
type marker struct {
	text    string
	erasure uint64
}

// upTo returns the markers of the erasures up to a number.
func (e *erasures) upTo(erasure uint64) []marker {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(e.markers), func(m marker) bool { return m.erasure > erasure })
}

var deletedFilters = []string{"app/prices/a", "app/orders/**", "app/*/created", "app/rare/**", "sys/log/**", "x/**"}

// deleteTopics deletes topics of other clients, and publishes and erases secrets, until ctx ends.
func (c *cluster) deleteTopics(ctx context.Context) {
	p := c.publisher(eraser, false)
	pause := func() bool { return wait.Sleep(ctx, time.Duration(p.rng.Int64N(int64(time.Second)))) }
	for n := 0; pause(); n++ {
		// The model doesn't know that an erasure also changes the answer to conditions on expired topics.
		erase := p.rng.IntN(2) == 0 && !c.plan.retained && !c.plan.ruled
		_, _ = c.delete(pick(p.rng, deletedFilters...), erase) // without a leader nothing is deleted

		// An index stores only the part of a name that the previous name doesn't have. So the marker comes after that.
		text := fmt.Sprintf("QX%dZ-secret-%dJ", n, n)
		root := fmt.Sprintf("secrets/%d/%s", n, text)
		sure := true
		for i := range 1 + p.rng.IntN(3) {
			sure = p.publishSecret(fmt.Sprintf("%s/%d", root, i%2), fmt.Sprintf("%s #%d", text, i)) && sure
			pause()
		}
		if p.rng.IntN(3) == 0 {
			_, _ = c.delete(root+"/**", false)
			pause()
		}
		// A publish without an answer may still be on its way.
		if number, err := c.delete(root+"/**", true); err == nil && sure {
			c.erasures.mu.Lock()
			c.erasures.markers = append(c.erasures.markers, marker{text, number})
			c.erasures.mu.Unlock()
		}
		if p.rng.IntN(3) > 0 {
			_ = c.lead(beginErasures)
		}
	}
}

func beginErasures(ctx context.Context, e *replica.Replica) error {
	return e.AsLeader().BeginErasures(ctx)
}

// delete deletes topics as package service does. It returns the number of the erasure.
func (c *cluster) delete(filter string, erase bool) (erasure uint64, err error) {
	err = c.lead(func(ctx context.Context, e *replica.Replica) error {
		end, err := e.AsLeader().End(ctx)
		if err != nil {
			return err
		}
		command := raftfsm.Delete{By: access.Root.Credential(), Filter: filter, AsOf: end, Erase: erase}
		removed, err := e.AsLeader().Delete(ctx, command)
		c.note("delete %s: %+v, %v", filter, removed, err)
		erasure = removed.Erasure
		return err
	})
	return erasure, err
}

// publishSecret publishes a message with a text in its header and its payload, and reports whether it is stored.
func (p *publisher) publishSecret(topic, text string) bool {
	d := message.Draft{
		Headers: []message.Header{{Key: "secret", Value: []byte(text)}}, Payload: slices.Repeat([]byte(text), 10),
	}
	m := history.Draft{Topic: topic, Body: message.NewRecord(d, 0, 1, 0, 0).Body()}
	o := outgoing{unit: history.Unit{Client: p.id, Messages: []history.Draft{m}}, drafts: []message.Draft{d}}
	o.index, p.node = p.c.rec.Unit(o.unit), p.c.leader(p.rng)
	return len(p.round([]outgoing{o})) == 0
}

// erasureWatch follows the steps of erasures. Use it from one goroutine.
type erasureWatch struct {
	c     *cluster
	rng   *rand.Rand // nil if no node may crash
	step  string
	done  uint64
	ready map[*process]bool // processes whose disks have been searched
}

// watchErasures crashes nodes at the steps of erasures, and searches the disks when they must be clean, until ctx ends.
func (c *cluster) watchErasures(ctx context.Context) {
	w := erasureWatch{c: c, rng: c.rng("erasures", 0), ready: map[*process]bool{}}
	for wait.Sleep(ctx, time.Duration(w.rng.Int64N(int64(40*time.Millisecond)))) {
		w.look()
	}
}

// finishErasures waits until all erasures are done.
func (c *cluster) finishErasures() {
	if !c.plan.deletes {
		return
	}
	w := erasureWatch{c: c, ready: map[*process]bool{}}
	c.setDeadline(time.Now().Add(eraseWithin))
	c.insist("the end of the erasures", func(ctx context.Context, e *replica.Replica) error {
		s, err := e.AsLeader().Erasures(ctx)
		switch w.look(); {
		case err != nil:
			return err
		case len(s.Waiting()) > 0:
			_ = beginErasures(ctx, e)
		case s.Unfinished().Number == 0:
			return nil
		}
		c.revealDamage()
		return fmt.Errorf("%w: %+v, %q, %+v", errNotYet, s.Unfinished(), s.Problem, s.Holdouts(s.Unfinished().Number))
	})
}

func (w *erasureWatch) look() {
	for _, m := range w.c.machines {
		p := m.process()
		if p == nil {
			continue
		}
		e, _ := p.replica.State().Erasures()
		w.c.erasures.rewritten.Store(max(w.c.erasures.rewritten.Load(), lastOf(e.Rewritten())))
		if p.missed > 0 && !w.ready[p] && p.replica.CaughtUp() && p.replica.Status().Readiness.Ready() {
			w.ready[p] = true
			w.c.search(m, "when it is ready", p.missed)
			w.c.sawIf(e.Unfinished().Index != 0, "a node that had missed an erasure became ready")
		}
		if p.replica.Raft().IsElected() {
			w.follow(p, e)
		}
	}
}

// follow looks at the erasures of a leader.
func (w *erasureWatch) follow(p *process, e raftfsm.Erasures) {
	for _, b := range slices.Backward(e.Batches) {
		if b.Done != 0 && lastOf(b) > w.done {
			w.done = lastOf(b)
			w.c.searchAll("after the erasure is done", lastOf(b))
			w.c.sawIf(w.rng != nil, "an erasure was done during faults")
		}
	}
	var event string
	switch b := e.Begun(); {
	case lastOf(b) == 0 || b.Done != 0 || w.rng == nil:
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
		w.c.sawIf(slices.ContainsFunc(w.c.erasures.upTo(lastOf(b)), stored), "an object was erased")
	}
	if w.rng.IntN(3) == 0 {
		victim := pick(w.rng, p.m, w.c.machines[w.rng.IntN(nodes)])
		w.c.endAfter(time.Duration(w.rng.Int64N(int64(100*time.Millisecond))), func() {
			w.c.saw(event)
			w.c.crashFor(victim, true, time.Second)
		})
	}
}

// searchAll searches the object store and the disks of the members for the markers of the erasures up to a number.
func (c *cluster) searchAll(when string, erasure uint64) {
	for _, m := range c.machines {
		if !m.leaving.Load() && !m.held.Load() { // the disk of a removed node is the operator's problem
			c.search(m, when, erasure)
		}
	}
	for _, x := range c.erasures.upTo(erasure) {
		if found := remains.Find(c.bucket, ".", x.text); len(found) > 0 {
			c.found("not-erased", "the object store has %+v %s, in %v", x, when, found)
		}
	}
}

func (c *cluster) search(m *machine, when string, erasure uint64) {
	for _, x := range c.erasures.upTo(erasure) {
		if found := remains.Find(m.disk, ".", x.text); len(found) > 0 {
			c.found("not-erased", "%s has %+v %s, in %v", m.name, x, when, found)
		}
	}
}

func lastOf(b raftfsm.ErasureBatch) uint64 {
	_, last := b.Erasures.Span()
	return last
}
