package check

import (
	"bytes"
	"cmp"
	"slices"

	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// This file checks exactly-once processing in a consumer group. For each input, a member commits a copy: a message that
// names the input, the slot, the lease and the member. Some inputs are bad on purpose: the handler fails, and they
// become dead letters or wait until an operator skips them. The program's next version has other slots and filters.
//
// An input's key is the first levels of its topic, which decide its slot. A seek moves the group to Seek.To, at some
// time when the stream ended between Earliest and Latest. A skip passes one input, or a gap if GapThrough isn't 0.

// Work runs the checkers for the consumers of a history, if it has any.
func Work(h *history.History, stream []history.Message) []Finding {
	if h.Work == nil {
		return nil
	}
	return slices.Concat(Copies(h, stream), Leases(h.Leases, stream))
}

// selectAll returns all messages that match the filters.
func selectAll(stream []history.Message, filters ...string) []history.Message {
	return model.Select(stream, filters, 0, ^uint64(0))
}

// group is what the stream shows of the group's work.
type group struct {
	*history.History
	inputs  []history.Message
	handled map[uint64][]uint64 // by input: the seqs of its copies and dead letters
	newest  map[string]output   // by key
}

// output is a copy or a dead letter.
type output struct{ seq, input uint64 }

// Copies checks that the group has one copy or dead letter for each input, and those of each key in their order. Only a
// seek may repeat some. An input may be left out if it was deleted or replaced, or if an operator has said so.
// The group may need an operator only for a bad input, or if retention took one.
func Copies(h *history.History, stream []history.Message) []Finding {
	f, alarms := findings{name: "wrong-output"}, findings{name: "false-gap"}
	g := newGroup(&f, h, stream)

	for _, in := range g.inputs {
		switch outputs := g.handled[in.Seq]; {
		case len(outputs) == 0 && g.due(in) && !g.exempt(in):
			f.add("%v has no copy: %+v", in, in.Fate)
		case len(outputs) > 0 && in.Deleted != 0 && g.due(history.Message{Seq: in.Deleted, Topic: in.Topic}) && !g.heard(in):
			f.add("%v was handled, but no member got its deletion at seq %d", in, in.Deleted)
		}
	}

	for _, s := range h.Skips {
		explains := func(in history.Message) bool {
			if s.GapThrough == 0 {
				return in.Seq == s.Seq && h.Work.Fails(in)
			}
			needed := len(g.handled[in.Seq]) == 0 || g.rewound(in.Seq, g.handled[in.Seq][0], s.End+1)
			return in.Seq <= s.GapThrough && in.By(s.End).Lost() && needed
		}
		if !slices.ContainsFunc(g.inputs, explains) {
			alarms.add("the group needed the skip %+v, although that input isn't bad, and retention took none", s)
		}
	}
	return append(f.list, alarms.list...)
}

// newGroup checks the outputs that are in the stream.
func newGroup(f *findings, h *history.History, stream []history.Message) *group {
	w := h.Work
	g := &group{
		History: h, inputs: selectAll(stream, slices.Concat(w.Inputs, w.Added)...), handled: map[uint64][]uint64{},
		newest: map[string]output{},
	}

	for _, m := range selectAll(stream, history.CopyPrefix+"*", history.DeadLetters+"/**") {
		c, isCopy := m.Copy()
		in := model.At(g.inputs, cmp.Or(m.DeadLetter(), c.Input))
		if in == nil || isCopy == w.Fails(*in) || (isCopy && in.Checksum() != c.Checksum) {
			f.add("%v is the output of none of the inputs: %q", m, m.Body)
			continue
		}

		key := model.Key(in.Topic, w.KeyLevels)
		switch last := g.newest[key]; {
		case in.Seq <= last.input && !g.rewound(in.Seq, last.seq, m.Seq):
			f.add("the output %d of %v follows the output %d of input %d with the same key", m.Seq, in, last.seq, last.input)
		case isCopy && c.Slot != model.Slot(key, w.Slots) && c.Slot != model.Slot(key, cmp.Or(w.NextSlots, w.Slots)):
			f.add("%v was handled in slot %d, but belongs to slot %d", in, c.Slot, model.Slot(key, w.Slots))
		case !isCopy && (m.Topic != history.DeadLetters+"/_dead/"+in.Topic || !bytes.Equal(m.Payload(), in.Payload())):
			f.add("the dead letter %v differs from its input %v", m, in)
		case !isCopy && ((in.Erased != 0 && m.Erased == 0) || (in.Deleted > m.Seq && !m.By(in.Deleted).Removed())):
			f.add("the dead letter %v has outlasted its input %v: %+v", m, in, in.Fate)
		}

		g.handled[in.Seq] = append(g.handled[in.Seq], m.Seq)
		g.newest[key] = output{seq: m.Seq, input: in.Seq}
	}
	return g
}

// rewound reports whether a seek may have gone back to before an input, between two seqs.
func (g *group) rewound(input, after, before uint64) bool {
	return slices.ContainsFunc(g.Seeks, func(s history.Seek) bool {
		return s.To < input && s.Latest >= after && s.Earliest < before
	})
}

// due reports whether the group has passed an input, and no seek has jumped over it.
func (g *group) due(in history.Message) bool {
	w, done := g.Work, g.Work.Done
	jumps := func(s history.Seek) bool {
		return in.Seq <= s.To && (s.From < in.Seq || (s.Unverified && in.By(s.Latest).Expired != 0))
	}

	if !model.Match(w.Inputs, in.Topic) {
		// After a seek, filters that the group has never read can begin at its position.
		if len(g.Seeks) > 0 {
			return false
		}
		if !w.Upgraded {
			done = 0
		}
	}

	return in.Seq <= max(done, g.newest[model.Key(in.Topic, w.KeyLevels)].input) && !slices.ContainsFunc(g.Seeks, jumps)
}

// exempt reports whether an input needs no output.
func (g *group) exempt(in history.Message) bool {
	return in.Deleted != 0 || in.Replaced != 0 || (in.Expired != 0 && g.Work.AcceptsGaps) || skipped(g.Skips, in)
}

// skipped reports whether an operator has let the group continue without a message.
func skipped(skips []history.Skip, m history.Message) bool {
	return slices.ContainsFunc(skips, func(s history.Skip) bool {
		byItself := s.GapThrough == 0 && s.Seq == m.Seq
		inGap := m.Seq <= s.GapThrough && m.Removed()
		return byItself || inGap
	})
}

// heard reports whether a member got the event that has deleted an input.
func (g *group) heard(in history.Message) bool {
	return slices.ContainsFunc(g.Heard, func(e history.Event) bool {
		return e.Seq == in.Deleted && model.Match([]string{e.Filter}, in.Topic)
	})
}

// Leases checks that no commit follows a newer lease of its slot, and that no two members have the same lease. A lease
// begins at the position of the last commit. So all later inputs must be committed with that lease or a newer one.
func Leases(leases []history.Lease, stream []history.Message) []Finding {
	f := findings{name: "stale-commit"}
	type lease struct {
		slot   int
		number uint64
	}
	owners := map[lease]string{}
	own := func(c lease, member string) {
		if other, ok := owners[c]; ok && other != member {
			f.add("both %s and %s had lease %d of slot %d", other, member, c.number, c.slot)
		}
		owners[c] = member
	}

	ahead := map[int][]history.Lease{} // by slot: the leases that the copies haven't reached yet, the nearest first
	for _, c := range slices.SortedStableFunc(slices.Values(leases), func(a, b history.Lease) int {
		return cmp.Or(cmp.Compare(a.Horizon, b.Horizon), cmp.Compare(a.After, b.After))
	}) {
		own(lease{c.Slot, c.Number}, c.Member)
		ahead[c.Slot] = append(ahead[c.Slot], c)
	}

	newest := map[int]uint64{} // by slot
	for _, m := range stream {
		c, ok := m.Copy()
		if !ok {
			continue
		}
		own(lease{c.Slot, c.Lease}, c.Member)

		// Use the lease's horizon if it has one. Its position is misleading after a seek has moved the group back.
		precedes := func(k history.Lease) bool { return k.Horizon < m.Seq && (k.Horizon != 0 || k.After < c.Input) }
		for len(ahead[c.Slot]) > 0 && precedes(ahead[c.Slot][0]) {
			newest[c.Slot] = max(newest[c.Slot], ahead[c.Slot][0].Number)
			ahead[c.Slot] = ahead[c.Slot][1:]
		}

		if c.Lease < newest[c.Slot] {
			f.add("%s committed the copy %d of input %d with lease %d, although slot %d already had lease %d",
				c.Member, m.Seq, c.Input, c.Lease, c.Slot, newest[c.Slot])
		}
		newest[c.Slot] = max(newest[c.Slot], c.Lease)
	}
	return f.list
}
