package check

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"chorale/jepsen/history"
)

// Placed is a history plus the position of each unit (see history.Unit) in the final stream.
type Placed struct {
	h         *history.History
	stream    []history.Message
	seqs      [][]uint64          // indexed by unit, then by message; 0 if the message isn't in the stream
	topics    map[string][]uint64 // the seqs of each topic, ascending
	forgotten map[uint64]uint64   // Message.Forgotten, by seq
	emptied   map[uint64]uint64   // Message.Expired, by seq, if the topic had no later message then
}

// Place looks up each unit in the stream. It also finds messages that were stored twice, stored under the wrong
// topic, or never published.
func Place(h *history.History, stream []history.Message) (*Placed, []Finding) {
	twice, foreign := findings{name: "duplicate"}, findings{name: "unexpected"}
	p := &Placed{
		h:         h,
		stream:    stream,
		seqs:      make([][]uint64, len(h.Units)),
		topics:    map[string][]uint64{},
		forgotten: map[uint64]uint64{},
		emptied:   map[uint64]uint64{},
	}
	type origin struct{ unit, message int }
	origins := map[string]origin{}
	for u, unit := range h.Units {
		p.seqs[u] = make([]uint64, len(unit.Messages))
		for i, m := range unit.Messages {
			if _, ok := origins[string(m.Body)]; ok {
				panic("two messages of the history have the same body")
			}
			origins[string(m.Body)] = origin{u, i}
		}
	}
	for _, m := range stream {
		p.topics[m.Topic] = append(p.topics[m.Topic], m.Seq)
		p.forgotten[m.Seq], p.emptied[m.Seq] = m.Forgotten, m.Expired
		if p.emptied[m.Prev] >= m.Seq {
			delete(p.emptied, m.Prev)
		}
		b, ok := origins[string(m.Body)]
		switch {
		case h.Work != nil && strings.HasPrefix(m.Topic, history.WorkRoot): // see Work
		case m.Reserved():
		case h.MQTT != nil && !ok && strings.HasPrefix(m.Topic, history.MQTTRoot): // see MQTT
		case !ok:
			foreign.add("%v was never published", m)
		case h.Units[b.unit].Messages[b.message].Topic != m.Topic:
			foreign.add("%v was published to %s", m, h.Units[b.unit].Messages[b.message].Topic)
		case p.seqs[b.unit][b.message] != 0:
			twice.add("%v also has seq %d", m, p.seqs[b.unit][b.message])
		default:
			p.seqs[b.unit][b.message] = m.Seq
		}
	}
	return p, append(twice.list, foreign.list...)
}

// name returns the arguments for the format string unitName.
func (p *Placed) name(u int) []any { return []any{u, p.h.Units[u].Client, p.h.Units[u].Number} }

const unitName = "unit %d (client %d, number %d)"

// Stored reports whether a unit is in the stream.
func (p *Placed) Stored(unit int) bool { return p.seqs[unit][0] != 0 }

// Lost finds acknowledged units that are not in the stream.
func Lost(p *Placed) []Finding {
	f := findings{name: "lost"}
	for _, a := range p.h.Attempts {
		if a.Acknowledged() && p.seqs[a.Unit][0] == 0 {
			f.add(unitName+": %s said %s with seq %d, but it isn't in the stream of %d messages",
				append(p.name(a.Unit), a.Node, a.Result, a.Seq, len(p.stream))...)
		}
	}
	return f.list
}

// Misplaced finds units whose seq in the stream differs from the seq in their acknowledgement.
func Misplaced(p *Placed) []Finding {
	f := findings{name: "misplaced"}
	for _, a := range p.h.Attempts {
		at := p.seqs[a.Unit][0]
		if (a.Result == history.Stored || a.Result == history.Duplicate) && at != 0 && at != a.Seq {
			f.add(unitName+": %s said %s with seq %d, it has seq %d", append(p.name(a.Unit), a.Node, a.Result, a.Seq, at)...)
		}
	}
	return f.list
}

// Resurrected finds units that are in the stream although they were refused or all their attempts failed.
func Resurrected(p *Placed) []Finding {
	f := findings{name: "resurrected"}
	may := make([]bool, len(p.seqs))
	for _, a := range p.h.Attempts {
		switch a.Result {
		case history.Refused, history.Changed, history.TooOld, history.OverQuota:
			if p.seqs[a.Unit][0] != 0 {
				f.add(unitName+": %s refused it, but it has seq %d", append(p.name(a.Unit), a.Node, p.seqs[a.Unit][0])...)
			}
			may[a.Unit] = true
		case history.Failed, history.Gap, history.ProducerUnknown, history.Fenced, history.Reused:
		default:
			may[a.Unit] = true
		}
	}
	for u, seqs := range p.seqs {
		if !may[u] && seqs[0] != 0 {
			f.add(unitName+": every attempt failed, but it has seq %d", append(p.name(u), seqs[0])...)
		}
	}
	return f.list
}

// Torn finds units that are stored only in part, or whose messages aren't consecutive.
func Torn(p *Placed) []Finding {
	f := findings{name: "torn-unit"}
	for u, seqs := range p.seqs {
		for i, s := range seqs {
			if seqs[0] == 0 && s != 0 || seqs[0] != 0 && s != seqs[0]+uint64(i) {
				f.add(unitName+": its messages have the seqs %d", append(p.name(u), seqs)...)
				break
			}
		}
	}
	return f.list
}

// Reordered finds producers whose units are stored out of order, or that have two stored units with one number. It also
// finds gaps: no unit has used a number, but a later unit of the same producer is stored. A conditional or limited unit
// may have used its number without being stored.
func Reordered(p *Placed) []Finding {
	f := findings{name: "nonmonotonic-producer"}
	type number struct {
		client int
		n      uint64
	}
	used := map[number]bool{}
	var numbered []int
	for u, unit := range p.h.Units {
		if unit.Number != 0 {
			k := number{unit.Client, unit.Number}
			numbered, used[k] = append(numbered, u), used[k] || p.Stored(u) || conditional(unit) || unit.Limited
		}
	}
	for _, a := range p.h.Attempts {
		if unit := p.h.Units[a.Unit]; a.Result == history.Refused {
			used[number{unit.Client, unit.Number}] = true
		}
	}
	slices.SortStableFunc(numbered, func(a, b int) int { return cmp.Compare(p.h.Units[a].Number, p.h.Units[b].Number) })
	last := map[int]uint64{}
	hole := map[int]int{}
	stored := map[number]bool{}
	for _, u := range numbered {
		unit, at := p.h.Units[u], p.seqs[u][0]
		k := number{unit.Client, unit.Number}
		switch {
		case at == 0:
			if !used[k] {
				hole[unit.Client] = u + 1
			}
		case stored[k]:
			f.add(unitName+": stored, but so is another unit with its number", p.name(u)...)
		case at < last[unit.Client]:
			f.add(unitName+": seq %d, but an earlier number has %d", append(p.name(u), at, last[unit.Client])...)
		case hole[unit.Client] != 0:
			f.add(unitName+": stored, but the earlier unit %d isn't", append(p.name(u), hole[unit.Client]-1)...)
			hole[unit.Client] = 0
		}
		last[unit.Client], stored[k] = max(last[unit.Client], at), stored[k] || at != 0
	}
	return f.list
}

// Unfenced finds units that are stored after a unit of a newer instance of their producer.
func Unfenced(p *Placed) []Finding {
	f := findings{name: "not-fenced"}
	var stored []int
	for u := range p.h.Units {
		if p.Stored(u) {
			stored = append(stored, u)
		}
	}
	slices.SortFunc(stored, func(a, b int) int { return cmp.Compare(p.seqs[a][0], p.seqs[b][0]) })
	newest := map[int]int{}
	for _, u := range stored {
		unit := p.h.Units[u]
		if unit.Instance < newest[unit.Client] {
			f.add(unitName+": instance %d stored it after instance %d had taken over",
				append(p.name(u), unit.Instance, newest[unit.Client])...)
		}
		newest[unit.Client] = max(newest[unit.Client], unit.Instance)
	}
	return f.list
}

func conditional(u history.Unit) bool {
	return slices.ContainsFunc(u.Messages, func(m history.Draft) bool {
		return m.Expected != nil || m.Unchanged.Filter != ""
	})
}

// Answers finds numbered units that got conflicting answers in different attempts.
func Answers(p *Placed) []Finding {
	f := findings{name: "changed-answer"}
	first := map[int]history.Attempt{}
	stored := map[int]bool{}
	for _, a := range p.h.Attempts {
		if p.h.Units[a.Unit].Number == 0 || !a.Acknowledged() && a.Result != history.Refused {
			continue
		}
		if a.Result == history.Stored {
			if stored[a.Unit] {
				f.add(unitName+": reported as stored twice", p.name(a.Unit)...)
			}
			stored[a.Unit] = true
		}
		b, ok := first[a.Unit]
		if !ok {
			first[a.Unit] = a
			continue
		}
		if (a.Result == history.Refused) != (b.Result == history.Refused) || a.Seq != b.Seq || a.Index != b.Index {
			f.add(unitName+": %s said %s %d, %s said %s %d",
				append(p.name(a.Unit), b.Node, b.Result, b.Seq, a.Node, a.Result, a.Seq)...)
		}
	}
	return f.list
}

// window says when the cluster stored or refused a unit U: at some point between two seqs of the stream. The lower
// bound is the highest seq already acknowledged when U was sent. Once U has been answered, any newly sent unit must
// come later in the stream. The lowest seq of these later units is the upper bound.
type window struct{ after, before uint64 }

// Conditions finds units that were stored despite a false condition, or refused although the condition held all along.
func Conditions(p *Placed) []Finding {
	f := findings{name: "wrong-condition"}
	for u, unit := range p.h.Units {
		for i, m := range unit.Messages {
			if at := p.seqs[u][0]; m.Expected != nil && at != 0 && !p.mayEndAt(m.Topic, at, *m.Expected) {
				f.add(unitName+
					": stored at seq %d despite a false condition: message %d expected its topic's last seq to be %d, but it was %d",
					append(p.name(u), at, i, *m.Expected, p.lastOf(m.Topic, at))...)
			}
		}
	}
	windows := p.windows()
	for _, a := range p.h.Attempts {
		if a.Result == history.Refused {
			p.refusal(&f, a, windows[a.Unit])
		}
	}
	return f.list
}

func (p *Placed) refusal(f *findings, a history.Attempt, w window) {
	m := p.h.Units[a.Unit].Messages[min(int(a.Index), len(p.h.Units[a.Unit].Messages)-1)]
	if m.Expected == nil || *m.Expected == a.Seq {
		f.add(unitName+": %s refused message %d, but the reported last seq %d meets the message's condition",
			append(p.name(a.Unit), a.Node, a.Index, a.Seq)...)
		return
	}
	next, seqs := uint64(math.MaxUint64), p.topics[m.Topic]
	since := a.Seq // from this position in the stream on, the topic's last seq was a.Seq
	for _, seq := range seqs {
		if at := p.forgotten[seq]; a.Seq == 0 && at < w.before {
			since = max(since, at)
		}
		if at := p.emptied[seq]; a.Seq == 0 && at != 0 && at < w.before {
			since = max(since, seq)
		}
	}
	if i, _ := slices.BinarySearch(seqs, since+1); i < len(seqs) {
		next = seqs[i]
	}
	_, known := slices.BinarySearch(seqs, a.Seq)
	known = known || a.Seq == 0
	if !known || a.Seq >= w.before || next <= w.after {
		f.add(unitName+
			": %s refused it and wrongly reported the last seq of %s as %d. The topic's next message has seq %d, "+
			"and the refusal came between seqs %d and %d",
			append(p.name(a.Unit), a.Node, m.Topic, a.Seq, next, w.after, w.before)...)
	}
}

// mayEndAt reports whether a topic may have had the expected last seq just before another seq. After an expiry, it
// accepts 0 as well, because the clients of a real cluster can't see when a message expires.
func (p *Placed) mayEndAt(topic string, below, expected uint64) bool {
	last := p.lastOf(topic, below)
	return expected == last || expected == 0 && p.emptied[last] != 0 && p.emptied[last] < below
}

// lastOf returns the topic's highest seq that is less than the given seq, or 0 if there is none or the topic
// was forgotten by then.
func (p *Placed) lastOf(topic string, below uint64) uint64 {
	seqs := p.topics[topic]
	if i, _ := slices.BinarySearch(seqs, below); i > 0 {
		if at := p.forgotten[seqs[i-1]]; at == 0 || at >= below {
			return seqs[i-1]
		}
	}
	return 0
}
