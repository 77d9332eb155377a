package raftfsm

import (
	"fmt"
	"sort"

	"chorale/message"
)

const (
	// MaxProducers is how many producers are remembered. If there are more, the one that has been idle the
	// longest is forgotten.
	MaxProducers = 1_000_000
	// OutcomeWindow is how many outcomes are remembered per producer, to answer retries. Fewer may be remembered if
	// MaxRuns is reached.
	OutcomeWindow = 1 << 16
	// MaxRuns limits the total number of runs (see type run), not counting each producer's newest run. At the limit, the
	// producer that has been idle the longest loses its oldest runs. If it then retries a unit whose run was dropped, the
	// outcome is DuplicateForgotten.
	MaxRuns = 1 << 21

	maxRunUnits = 1 << 31
)

// run records consecutive units of one producer that had the same outcome (run-length encoding).
type run struct {
	first  uint64 // the producer's number for the first unit
	seq    uint64 // Stored: seq of the first message; ConditionFailed: last seq of the topic
	units  uint32
	detail uint32 // Stored: messages per unit; ConditionFailed: index of the message
	kind   OutcomeKind
}

func (r run) end() uint64 { return r.first + uint64(r.units) }

// extends reports whether the producer's next unit, which has the given outcome, can be added to the run.
func (r run) extends(kind OutcomeKind, seq uint64, detail uint32) bool {
	if r.kind != kind || r.detail != detail || r.units == maxRunUnits {
		return false
	}
	if kind == Stored {
		return seq == r.seq+uint64(r.units)*uint64(r.detail)
	}
	return seq == r.seq
}

// outcome returns the answer to a retry of a unit.
func (r run) outcome(number uint64) Outcome {
	if r.kind == Stored {
		return Outcome{Kind: Duplicate, Seq: r.seq + (number-r.first)*uint64(r.detail)}
	}
	return Outcome{Kind: r.kind, Seq: r.seq, Index: r.detail}
}

// producer is what the state machine remembers about a producer. Together, p.runs and p.newest cover consecutive
// unit numbers up to p.last. The elements of p.runs never change, because snapshots share them.
type producer struct {
	id           message.ProducerID
	last         uint64 // number of the last unit
	seen         int64  // the cluster's uptime when the producer was last active
	older, newer uint32 // slots of the neighbours in the list by activity (see producers), or the constant "none"
	newest       run
	runs         []run
}

const none = ^uint32(0)

// producers is the table of all producers. A linked list orders them from least to most recently active.
type producers struct {
	slots          Pages[producer]
	index          map[message.ProducerID]uint32
	free           []uint32
	oldest, latest uint32 // ends of the list
	withRuns       uint32 // slot at which push starts looking for runs to forget; p.runs is empty for all older producers
	runs           int    // sum of len(p.runs) over all producers
	maxProducers   int    // limits are fields so that tests can make them small
	maxRuns        int
}

func newProducers() *producers {
	return &producers{
		index:  make(map[message.ProducerID]uint32),
		oldest: none, latest: none, withRuns: none,
		maxProducers: MaxProducers, maxRuns: MaxRuns,
	}
}

// find returns a producer for reading.
func (t *producers) find(id message.ProducerID) (*producer, bool) {
	slot, ok := t.index[id]
	if !ok {
		return nil, false
	}
	return t.slots.At(slot), true
}

// touch marks a producer as the most recently active, and returns its slot.
func (t *producers) touch(id message.ProducerID, uptime int64) (slot uint32, ok bool) {
	if slot, ok = t.index[id]; !ok {
		return none, false
	}
	if slot != t.latest {
		t.unlink(slot)
		t.link(slot)
	}
	t.slots.Edit(slot).seen = uptime
	return slot, true
}

// add adds a producer. If there are too many, it removes the one that has been idle the longest.
func (t *producers) add(id message.ProducerID, uptime int64) (slot uint32) {
	if len(t.index) >= t.maxProducers {
		t.remove(t.oldest)
	}
	if n := len(t.free); n > 0 {
		slot, t.free = t.free[n-1], t.free[:n-1]
	} else {
		slot = t.slots.Len()
		t.slots.Grow(1)
	}
	*t.slots.Edit(slot) = producer{id: id, seen: uptime}
	t.index[id] = slot
	t.link(slot)
	return slot
}

// put adds a producer from a snapshot.
func (t *producers) put(p producer) {
	slot := t.add(p.id, p.seen)
	here := t.slots.Edit(slot)
	here.last, here.newest, here.runs = p.last, p.newest, p.runs
	t.runs += len(p.runs)
}

// expire forgets the producers that were last active before the given uptime.
func (t *producers) expire(before int64) {
	for t.oldest != none && t.slots.At(t.oldest).seen < before {
		t.remove(t.oldest)
	}
}

func (t *producers) remove(slot uint32) {
	t.unlink(slot)
	p := t.slots.Edit(slot)
	t.runs -= len(p.runs)
	delete(t.index, p.id)
	*p = producer{}
	t.free = append(t.free, slot)
}

func (t *producers) link(slot uint32) {
	p := t.slots.Edit(slot)
	p.older, p.newer = t.latest, none
	if t.latest == none {
		t.oldest = slot
	} else {
		t.slots.Edit(t.latest).newer = slot
	}
	t.latest = slot
	if t.withRuns == none {
		t.withRuns = slot
	}
}

func (t *producers) unlink(slot uint32) {
	p := t.slots.At(slot)
	if t.withRuns == slot {
		t.withRuns = p.newer
	}
	if p.older == none {
		t.oldest = p.newer
	} else {
		t.slots.Edit(p.older).newer = p.newer
	}
	if p.newer == none {
		t.latest = p.older
	} else {
		t.slots.Edit(p.newer).older = p.older
	}
}

// record remembers the outcome of the producer's next unit. The last argument is the number of messages in the unit.
func (t *producers) record(slot uint32, v Outcome, messages int) {
	detail := v.Index
	if v.Kind == Stored {
		detail = uint32(messages)
	}
	p := t.slots.Edit(slot)
	p.last++
	if p.newest.extends(v.Kind, v.Seq, detail) {
		p.newest.units++
		return
	}
	if p.newest.units > 0 {
		t.push(p)
	}
	p.newest = run{first: p.last, seq: v.Seq, units: 1, detail: detail, kind: v.Kind}
}

// push appends p.newest to p.runs, and forgets the runs that exceed the limits.
func (t *producers) push(p *producer) {
	p.runs = append(p.runs, p.newest)
	t.runs++
	for len(p.runs) > 0 && p.runs[0].end()+OutcomeWindow <= p.last {
		p.runs = p.runs[1:]
		t.runs--
	}
	for t.runs > t.maxRuns {
		victim := t.slots.At(t.withRuns)
		if len(victim.runs) == 0 {
			t.withRuns = victim.newer
			continue
		}
		victim = t.slots.Edit(t.withRuns)
		if victim.runs = victim.runs[1:]; len(victim.runs) == 0 {
			victim.runs = nil
		}
		t.runs--
	}
}

// recall returns the outcome for a retried unit. The number must be between 1 and p.last.
func (p *producer) recall(number uint64) Outcome {
	if number >= p.newest.first {
		return p.newest.outcome(number)
	}
	i := sort.Search(len(p.runs), func(i int) bool { return p.runs[i].end() > number })
	if i == len(p.runs) || number < p.runs[i].first {
		return Outcome{Kind: DuplicateForgotten}
	}
	return p.runs[i].outcome(number)
}

// numberRuns computes run.first for each run of a restored producer, by counting backwards from p.last.
func (p *producer) numberRuns() error {
	next := p.last + 1
	place := func(r *run) bool {
		if uint64(r.units) >= next {
			return false
		}
		next -= uint64(r.units)
		r.first = next
		return true
	}
	ok := place(&p.newest)
	for i := len(p.runs) - 1; i >= 0 && ok; i-- {
		ok = place(&p.runs[i])
	}
	if !ok {
		return fmt.Errorf("more outcomes than its last number %d", p.last)
	}
	return nil
}
