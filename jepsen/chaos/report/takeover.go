package report

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"chorale/jepsen/history"
)

// This file measures how quickly a consumer group rebalances when a fault hits one of its members. For each message
// that they handle (the input), the tool's consumers publish a copy (the output) that names the member and the slot.
// So the stream itself shows who owned each slot, and when.

// Takeover has the figures for one kind of fault of one consumer. They come from the timestamps in the stream, and
// cover only the faults that overlapped no other.
type Takeover struct {
	Fault, Consumer string
	Faults          int
	// Moved counts the victim's slots that another member took over before the fault ended. Stayed counts the others.
	Moved, Stayed int
	// Median and Longest describe the time from the fault to the first output of a slot's new owner.
	Median, Longest time.Duration
	// Others is the longest time from an input to its output in the other slots, while the fault lasted.
	Others time.Duration

	moves []time.Duration
}

// output is a copy with its time and that of its input, since the start of the run.
type output struct {
	history.Copy
	at, input time.Duration
}

// outputs returns the copies of each slot.
func (r *Run) outputs() map[int][]output {
	stream := r.Judgment.Stream()
	since := func(m history.Message) time.Duration { return time.Unix(0, m.Time).Sub(r.Started) }

	slots := map[int][]output{}
	for _, m := range stream {
		c, ok := m.Copy()
		if !ok {
			continue
		}

		o := output{Copy: c, at: since(m), input: since(m)} // retention may have deleted the input
		if i, found := slices.BinarySearchFunc(stream, c.Input, func(in history.Message, seq uint64) int {
			return cmp.Compare(in.Seq, seq)
		}); found {
			o.input = since(stream[i])
		}
		slots[c.Slot] = append(slots[c.Slot], o)
	}
	return slots
}

// isolated reports whether no other fault was active during an event, or shortly before it. Other faults also
// delay slots, and a wrong clock changes the timestamps.
func (r *Run) isolated(e *Event) bool {
	const shortly = 2 * time.Second
	return !slices.ContainsFunc(r.Events, func(other *Event) bool {
		return other != e && other.Began < e.Ended && e.Began < other.Ended+shortly
	})
}

// Takeovers returns how the slots moved during the faults of consumers, sorted by fault and consumer.
func (r *Run) Takeovers() (out []*Takeover) {
	slots := r.outputs()
	for _, e := range r.Events {
		if e.Consumer == "" || len(slots) == 0 || !r.isolated(e) {
			continue
		}

		i := slices.IndexFunc(out, func(t *Takeover) bool { return t.Fault == e.Fault && t.Consumer == e.Consumer })
		if i < 0 {
			i = len(out)
			out = append(out, &Takeover{Fault: e.Fault, Consumer: e.Consumer})
		}
		out[i].Faults++
		for _, outputs := range slots {
			out[i].add(e, outputs)
		}
	}

	for _, t := range out {
		t.Moved = len(t.moves)
		if t.Moved > 0 {
			slices.Sort(t.moves)
			t.Median = t.moves[t.Moved/2]
			t.Longest = t.moves[t.Moved-1]
		}
	}

	slices.SortFunc(out, func(a, b *Takeover) int {
		return cmp.Or(cmp.Compare(a.Fault, b.Fault), cmp.Compare(a.Consumer, b.Consumer))
	})
	return out
}

// add adds what happened to one slot during an event.
func (t *Takeover) add(e *Event, outputs []output) {
	first := slices.IndexFunc(outputs, func(o output) bool { return o.at >= e.Began })
	if first <= 0 {
		return // the slot's owner isn't known
	}

	// A member's name has the number of its start, as in "c2.3".
	byVictim := func(o output) bool { return strings.HasPrefix(o.Member, e.Consumer+".") }
	if !byVictim(outputs[first-1]) {
		for _, o := range outputs[first:] {
			if o.input >= e.Ended {
				break
			}
			t.Others = max(t.Others, min(o.at, e.Ended)-max(o.input, e.Began))
		}
		return
	}

	next := slices.IndexFunc(outputs[first:], func(o output) bool { return !byVictim(o) })
	if next < 0 || outputs[first+next].at > e.Ended {
		t.Stayed++
		return
	}
	t.moves = append(t.moves, outputs[first+next].at-e.Began)
}
