package check

import (
	"fmt"
	"maps"
	"slices"

	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// service is what a history shows of the service.
type service struct {
	*history.History
	inputs []history.Message        // including deletions
	own    []history.Message        // ticks and snapshots
	states map[uint64][]history.Sum // all that any instance had, by their last input
}

func newService(h *history.History, stream []history.Message) *service {
	s := &service{
		History: h, own: selectAll(stream, history.ServicePrefix+"*"), states: map[uint64][]history.Sum{0: {{}}},
	}
	for _, m := range stream {
		if model.Match(h.Work.Summed, m.Topic) ||
			m.Deletion != nil && len(model.Intersections(m.Deletion.Announced, h.Work.Summed)) > 0 {
			s.inputs = append(s.inputs, m)
		}
		if sum, ok := m.Sum(); ok {
			s.states[sum.Input] = append(s.states[sum.Input], sum)
		}
	}
	return s
}

// Sums checks the service. Each state must follow from an earlier one and the next input, which can be a deletion. The
// service must publish each state once, and in order. Every instance must have had the published states, whether it was
// active or a standby, and wherever it started. Only the skip of a gap lets it continue with another state.
func Sums(h *history.History, stream []history.Message) []Finding {
	state, output, alarms := findings{name: "wrong-state"}, findings{name: "wrong-output"}, findings{name: "false-gap"}
	s := newService(h, stream)
	published := maps.Clone(s.states)
	for _, x := range h.States {
		if !slices.Contains(s.states[x.Input], x.Sum) {
			s.states[x.Input] = append(s.states[x.Input], x.Sum)
		}
	}
	reported := map[string]bool{} // a wrong state makes all later ones wrong
	for _, x := range h.States {
		if s.overtaken(x.Input) && s.follows(x.Sum, s.states[x.After]...) == "" {
			continue
		}
		problem := s.derive(x.Sum, s.states[x.After]...)
		if want := published[x.Input]; problem == "" && len(want) > 0 && want[0] != x.Sum && !s.mayDiffer(x.Input) {
			problem = fmt.Sprintf("but the service has published %+v", want[0])
		}
		if problem != "" && !reported[x.Member] {
			reported[x.Member] = true
			state.add("%s had the state %+v, %s", x.Member, x.Sum, problem)
		}
	}
	var last history.Sum
	for _, m := range selectAll(stream, history.SumTopic) {
		sum, _ := m.Sum()
		problem := s.derive(sum, last)
		if problem != "" && sum.Input > last.Input && s.gapAfter(last.Input) {
			problem = s.lacks(last.Input, sum.Input)
		}
		if problem != "" {
			output.add("%v has the sum %+v after %+v, %s", m, sum, last, problem)
		}
		last = sum
	}
	if last.Input < h.Work.SumsDone {
		output.add("the service has published the sums up to seq %d of %d", last.Input, h.Work.SumsDone)
	}
	for _, skip := range h.Skips {
		if skip.Service && !s.needs(skip) {
			alarms.add("the service needed the skip %+v, although that input isn't bad, and no policy took one", skip)
		}
	}
	return slices.Concat(state.list, output.list, alarms.list)
}

// derive is like follows, but the state must also have left out no input.
func (s *service) derive(sum history.Sum, earlier ...history.Sum) string {
	if problem := s.follows(sum, earlier...); problem != "" {
		return problem
	}
	return s.lacks(sum.After, sum.Input)
}

// follows says why a state follows from none of the earlier ones, or returns "".
func (s *service) follows(sum history.Sum, earlier ...history.Sum) (problem string) {
	in := model.At(s.inputs, sum.Input)
	if in == nil || sum.After >= sum.Input {
		return "which doesn't come from a new input"
	}
	for _, before := range earlier {
		must, may := s.fires(before, *in)
		if before.Add(*in, must) == sum || before.Add(*in, may) == sum {
			return ""
		}
	}
	return "which doesn't follow from the state before it"
}

// lacks names an input between two seqs that the service may not leave out, or returns "".
func (s *service) lacks(after, before uint64) (problem string) {
	for _, m := range model.Between(s.inputs, after, before-1) {
		early := m.Deleted != 0 && m.Deleted <= s.Work.Since || m.Deletion != nil && m.Seq <= s.Work.Since
		if !early && !s.lostOld(m) && m.Replaced == 0 && !skipped(s.Skips, true, m) {
			return fmt.Sprintf("which lacks %v: %+v", m, m.Fate)
		}
	}
	return ""
}

// lostOld reports whether an input from before the service may have been taken from it, by retention or at the deadline
// of a deletion. A new service takes what is left of such inputs.
func (s *service) lostOld(m history.Message) bool {
	return m.Seq <= s.Work.Since && (m.Expired != 0 || s.Work.Impatient && m.Deleted > s.Work.Since)
}

// overtaken reports whether a state may lack an input from before the service, because the hold has passed its deletion
// while the instance was still loading. The instance loads again, and must publish nothing from that state.
func (s *service) overtaken(input uint64) bool {
	return slices.ContainsFunc(model.Between(s.inputs, 0, min(input, s.Work.Since)), func(m history.Message) bool {
		return m.Deleted > max(input, s.Work.Since)
	})
}

// fires reports whether the timer of a state must fire before the next input, and whether it may. That only differs if
// the time has gone back since a message that the service may not have seen.
func (s *service) fires(before history.Sum, in history.Message) (must, may bool) {
	must = in.Time >= before.Due
	for _, m := range model.Between(s.own, before.Input, in.Seq) {
		must = must || m.Time >= before.Due && m.Topic == history.TickTopic && !m.Removed()
		may = may || m.Time >= before.Due
	}
	for _, m := range model.Between(s.inputs, before.Input, in.Seq) {
		may = may || m.Time >= before.Due
	}
	return must, may
}

// mayDiffer reports whether instances may have got different inputs before a seq. One of them then has another state
// until it notices that. It must publish nothing from that state, and consumers.Await waits until all agree.
func (s *service) mayDiffer(seq uint64) bool {
	return s.gapAfter(0) || slices.ContainsFunc(model.Between(s.inputs, 0, seq), func(m history.Message) bool {
		return m.Replaced != 0 || s.lostOld(m)
	})
}

// gapAfter reports whether an operator has skipped a gap when the stream had reached a seq.
func (s *service) gapAfter(seq uint64) bool {
	return slices.ContainsFunc(s.Skips, func(k history.Skip) bool {
		return k.Service && k.GapThrough != 0 && k.End >= seq
	})
}

// needs reports whether the service had a reason to wait for a skip.
func (s *service) needs(k history.Skip) bool {
	if k.GapThrough == 0 {
		in := model.At(s.inputs, k.Seq)
		return in != nil && s.Work.Panics(*in)
	}
	expired := func(m history.Message) bool { return m.By(k.End).Expired != 0 }
	return slices.ContainsFunc(s.own, expired) ||
		slices.ContainsFunc(model.Between(s.inputs, 0, k.GapThrough), func(m history.Message) bool {
			if m.Deletion != nil { // after the deadline, only its filter is left to say whether it took an input
				return s.Work.Impatient
			}
			return expired(m) || m.By(k.End).Replaced != 0
		})
}
