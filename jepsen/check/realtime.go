package check

import (
	"cmp"
	"math"
	"slices"

	"chorale/jepsen/history"
)

// This file relates the times at which publishers sent and got answers to the order of the stream. Times come from one
// logical clock, and math.MaxUint64 means never. Placed.seqs has the seqs of each atomic batch in the final stream, or
// 0. A window is the two seqs between which the cluster must have decided on an atomic batch.

// span is the period in which an atomic batch was stored or refused. It lasts from the first attempt until a
// final answer arrives.
type span struct{ invoke, answer uint64 }

func (p *Placed) spans() []span {
	out := make([]span, len(p.seqs))
	for i := range out {
		out[i] = span{math.MaxUint64, math.MaxUint64}
	}

	for _, a := range p.h.Attempts {
		s := &out[a.AtomicBatch]
		s.invoke = min(s.invoke, a.Invoke)
		if a.Acknowledged() || a.Result == history.Refused {
			s.answer = min(s.answer, a.Return)
		}
	}
	return out
}

// windows returns the window of each atomic batch. A forward pass over all sends and answers finds the highest seq that
// was acknowledged before the atomic batch was sent. A backward pass finds the window's upper bound.
//
// For example, B is sent after seq 7 was acknowledged. C is sent after B's answer, and gets seq 12. Then the cluster
// has stored or refused B between the seqs 7 and 12.
func (p *Placed) windows() []window {
	type moment struct {
		at          uint64
		atomicBatch int
		answer      bool
	}

	spans := p.spans()
	var ms []moment
	for id, s := range spans {
		ms = append(ms, moment{s.invoke, id, false}, moment{s.answer, id, true})
	}
	slices.SortFunc(ms, func(a, b moment) int { return cmp.Compare(a.at, b.at) })

	out := make([]window, len(spans))
	high := uint64(0)
	for _, m := range ms {
		if !m.answer {
			out[m.atomicBatch].after = high
		} else if m.at != math.MaxUint64 {
			high = max(high, slices.Max(p.seqs[m.atomicBatch]))
		}
	}

	low := uint64(math.MaxUint64)
	for _, m := range slices.Backward(ms) {
		if m.answer {
			out[m.atomicBatch].before = low
		} else if at := p.seqs[m.atomicBatch][0]; at != 0 {
			low = min(low, at)
		}
	}
	return out
}

// RealTime checks real-time order: if atomic batch A was acknowledged before atomic batch B was sent, A must come
// before B in the stream.
func RealTime(p *Placed) []Finding {
	f := findings{name: "back-in-time"}
	for id, w := range p.windows() {
		at := p.seqs[id][0]
		if at != 0 && (at <= w.after || at >= w.before) {
			f.add(atomicBatchName+": seq %d, but it must be between %d and %d", append(p.name(id), at, w.after, w.before)...)
		}
	}
	return f.list
}
