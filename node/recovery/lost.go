package recovery

import (
	"cmp"
	"slices"

	"chorale/internal/message"
)

// A read of the state at a past moment delivers each topic's value: its last message as of that moment. If retention
// has removed a value, the state would silently lack that topic. This file lets the cursor name such lost values.

// Value names the message that is a topic's value.
type Value struct {
	Topic uint32
	Seq   uint64
}

// lostPerRead is how many of the values that were lost from the start one call of Next reports.
const lostPerRead = 4096

// ledger accounts for each value of a cursor: the cursor either delivers it, or reports it as lost.
type ledger struct {
	topics []uint32 // the matching topics that may have a value; nil once the search has ended
	due    []Value  // still to be delivered, sorted by seq
	queued []Value  // lost from the start, and not yet moved to lost
	lost   []Value  // what LostValues returns next
}

// ReportLostValues makes the cursor keep track of the values that it can't deliver, because they have expired or were
// replaced. Call it after OnlyLatest, and before Next.
func (c *Cursor) ReportLostValues() {
	if c.latest != nil {
		c.ledger = &ledger{}
	}
}

// LostValues returns the lost values that the cursor has found since the last call. It finds each one before
// Position passes it, so a cursor that resumes at Position misses none. It may leave out topics that were
// forgotten or deleted on request.
//
// If the seq of a value is no longer known, the result has the highest seq that the value may have had.
func (c *Cursor) LostValues() []Value {
	if c.ledger == nil {
		return nil
	}
	lost := c.ledger.lost
	c.ledger.lost = nil
	return lost
}

// openLedger divides the values into due and lost ones, once their seqs have been searched.
// The cursor delivers the values in (l.start, l.seq]. A value is lost if it lies before its topic's trim point.
func (c *Cursor) openLedger() {
	g, l := c.ledger, c.latest
	points, names := c.source.current() // loaded after the search, so they explain what it hasn't found
	for _, id := range g.topics {
		first := max(names.First(id), points.Deletions().Of(id))
		seq := l.valueOf(id)
		if first > l.seq { // forgotten or deleted on request
			continue
		}

		point := first
		if seq < points.Highest() {
			point = points.OfID(names, id)
		}
		if seq >= point {
			if seq > l.start {
				g.due = append(g.due, Value{id, seq})
			}
			continue
		}

		// If the topic has newer messages, its value was searched in the files, which may no longer have it.
		if l.last.Of(id) > l.seq { // the search may have found nothing, or an older message
			seq = min(point-1, l.seq)
		}
		if seq > l.start && seq >= first {
			g.queued = append(g.queued, Value{id, seq})
		}
	}

	g.topics = nil
	slices.SortFunc(g.due, func(a, b Value) int { return cmp.Compare(a.Seq, b.Seq) })
}

// dequeue moves the next queued values to g.lost.
func (g *ledger) dequeue() {
	n := min(len(g.queued), lostPerRead)
	g.lost = append(g.lost, g.queued[:n]...)
	g.queued = g.queued[n:]
}

// settle takes the records of a read that has ended at the seq pos. The due values that they lack were removed since
// the search.
func (g *ledger) settle(records []byte, pos uint64) {
	loseUpTo := func(seq uint64) {
		for len(g.due) > 0 && g.due[0].Seq <= seq {
			g.lost = append(g.lost, g.due[0])
			g.due = g.due[1:]
		}
	}

	for r := range message.Records(records) {
		loseUpTo(r.Seq() - 1)
		if len(g.due) > 0 && g.due[0].Seq == r.Seq() {
			g.due = g.due[1:]
		}
	}
	loseUpTo(pos)
}
