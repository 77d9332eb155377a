package check

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"chorale/jepsen/history"
)

// This file checks what publishers were told against the final stream. Each published body is unique, so Place can find
// its seq without trusting any acknowledgement. The other checkers work on that result.
//
// The stream includes removed messages. Message.Expired and Message.Forgotten say where the stream ended when the
// message expired or its topic was forgotten, or are 0. For a condition, a topic without messages has the last seq 0.

// Placed is a history plus the position of each atomic batch (see history.AtomicBatch) in the final stream.
type Placed struct {
	h         *history.History
	stream    []history.Message
	seqs      [][]uint64          // indexed by atomic batch, then by message; 0 if the message isn't in the stream
	topics    map[string][]uint64 // the seqs of each topic, ascending
	forgotten map[uint64]uint64   // Message.Forgotten, by seq
	emptied   map[uint64]uint64   // Message.Expired, by seq, if the topic had no later message then
}

// Place looks up each atomic batch in the stream. It also finds messages that were stored twice, stored under the wrong
// topic, or never published.
func Place(h *history.History, stream []history.Message) (*Placed, []Finding) {
	twice, foreign := findings{name: "duplicate"}, findings{name: "unexpected"}
	p := &Placed{
		h:         h,
		stream:    stream,
		seqs:      make([][]uint64, len(h.AtomicBatches)),
		topics:    map[string][]uint64{},
		forgotten: map[uint64]uint64{},
		emptied:   map[uint64]uint64{},
	}

	type origin struct{ atomicBatch, message int }
	origins := map[string]origin{}
	for id, ab := range h.AtomicBatches {
		p.seqs[id] = make([]uint64, len(ab.Messages))
		for i, m := range ab.Messages {
			if _, ok := origins[string(m.Body)]; ok {
				panic("two messages of the history have the same body")
			}
			origins[string(m.Body)] = origin{id, i}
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
		case !ok:
			foreign.add("%v was never published", m)
		case h.AtomicBatches[b.atomicBatch].Messages[b.message].Topic != m.Topic:
			foreign.add("%v was published to %s", m, h.AtomicBatches[b.atomicBatch].Messages[b.message].Topic)
		case p.seqs[b.atomicBatch][b.message] != 0:
			twice.add("%v also has seq %d", m, p.seqs[b.atomicBatch][b.message])
		default:
			p.seqs[b.atomicBatch][b.message] = m.Seq
		}
	}
	return p, append(twice.list, foreign.list...)
}

// name returns the arguments for the format string atomicBatchName.
func (p *Placed) name(id int) []any {
	return []any{id, p.h.AtomicBatches[id].Client, p.h.AtomicBatches[id].Number}
}

const atomicBatchName = "atomic batch %d (client %d, number %d)"

// Stored reports whether an atomic batch is in the stream.
func (p *Placed) Stored(atomicBatch int) bool { return p.seqs[atomicBatch][0] != 0 }

// Lost finds acknowledged atomic batches that are not in the stream.
func Lost(p *Placed) []Finding {
	f := findings{name: "lost"}
	for _, a := range p.h.Attempts {
		if a.Acknowledged() && p.seqs[a.AtomicBatch][0] == 0 {
			f.add(atomicBatchName+": %s said %s with seq %d, but it isn't in the stream of %d messages",
				append(p.name(a.AtomicBatch), a.Node, a.Result, a.Seq, len(p.stream))...)
		}
	}
	return f.list
}

// Misplaced finds atomic batches whose seq in the stream differs from the seq in their acknowledgement.
func Misplaced(p *Placed) []Finding {
	f := findings{name: "misplaced"}
	for _, a := range p.h.Attempts {
		at := p.seqs[a.AtomicBatch][0]
		if (a.Result == history.Stored || a.Result == history.Duplicate) && at != 0 && at != a.Seq {
			f.add(atomicBatchName+": %s said %s with seq %d, it has seq %d",
				append(p.name(a.AtomicBatch), a.Node, a.Result, a.Seq, at)...)
		}
	}
	return f.list
}

// Resurrected finds atomic batches that are in the stream although they were refused or all their attempts failed.
func Resurrected(p *Placed) []Finding {
	f := findings{name: "resurrected"}
	may := make([]bool, len(p.seqs))
	for _, a := range p.h.Attempts {
		switch a.Result {
		case history.Refused, history.Changed, history.TooOld, history.OverQuota:
			if p.seqs[a.AtomicBatch][0] != 0 {
				f.add(atomicBatchName+": %s refused it, but it has seq %d",
					append(p.name(a.AtomicBatch), a.Node, p.seqs[a.AtomicBatch][0])...)
			}
			may[a.AtomicBatch] = true
		case history.Failed, history.Gap, history.ProducerUnknown, history.Fenced, history.Reused:
		default:
			may[a.AtomicBatch] = true
		}
	}

	for id, seqs := range p.seqs {
		if !may[id] && seqs[0] != 0 {
			f.add(atomicBatchName+": every attempt failed, but it has seq %d", append(p.name(id), seqs[0])...)
		}
	}
	return f.list
}

// Torn finds atomic batches that are stored only in part, or whose messages aren't consecutive.
func Torn(p *Placed) []Finding {
	f := findings{name: "torn-atomic-batch"}
	for id, seqs := range p.seqs {
		for i, s := range seqs {
			if (seqs[0] == 0 && s != 0) || (seqs[0] != 0 && s != seqs[0]+uint64(i)) {
				f.add(atomicBatchName+": its messages have the seqs %d", append(p.name(id), seqs)...)
				break
			}
		}
	}
	return f.list
}

// Reordered finds producers whose atomic batches are stored out of order, or that have two stored atomic batches with
// one number. It also finds gaps: no atomic batch has used a number, but a later atomic batch of the same producer is
// stored. A conditional or limited atomic batch may have used its number without being stored.
func Reordered(p *Placed) []Finding {
	f := findings{name: "nonmonotonic-producer"}
	type number struct {
		client int
		n      uint64
	}

	used := map[number]bool{}
	var numbered []int
	for id, ab := range p.h.AtomicBatches {
		if ab.Number != 0 {
			k := number{ab.Client, ab.Number}
			numbered = append(numbered, id)
			used[k] = used[k] || p.Stored(id) || conditional(ab) || ab.Limited
		}
	}
	for _, a := range p.h.Attempts {
		if ab := p.h.AtomicBatches[a.AtomicBatch]; a.Result == history.Refused {
			used[number{ab.Client, ab.Number}] = true
		}
	}

	slices.SortStableFunc(numbered, func(a, b int) int {
		return cmp.Compare(p.h.AtomicBatches[a].Number, p.h.AtomicBatches[b].Number)
	})
	last := map[int]uint64{} // by client: its highest seq so far
	hole := map[int]int{}    // by client: 1 + the index of an atomic batch whose number stayed unused
	stored := map[number]bool{}
	for _, id := range numbered {
		ab, at := p.h.AtomicBatches[id], p.seqs[id][0]
		k := number{ab.Client, ab.Number}
		switch {
		case at == 0:
			if !used[k] {
				hole[ab.Client] = id + 1
			}
		case stored[k]:
			f.add(atomicBatchName+": stored, but so is another atomic batch with its number", p.name(id)...)
		case at < last[ab.Client]:
			f.add(atomicBatchName+": seq %d, but an earlier number has %d", append(p.name(id), at, last[ab.Client])...)
		case hole[ab.Client] != 0:
			f.add(atomicBatchName+": stored, but the earlier atomic batch %d isn't", append(p.name(id), hole[ab.Client]-1)...)
			hole[ab.Client] = 0
		}

		last[ab.Client] = max(last[ab.Client], at)
		stored[k] = stored[k] || at != 0
	}
	return f.list
}

// Unfenced finds atomic batches that are stored after an atomic batch of a newer instance of their producer.
func Unfenced(p *Placed) []Finding {
	f := findings{name: "not-fenced"}
	var stored []int
	for id := range p.h.AtomicBatches {
		if p.Stored(id) {
			stored = append(stored, id)
		}
	}
	slices.SortFunc(stored, func(a, b int) int { return cmp.Compare(p.seqs[a][0], p.seqs[b][0]) })

	newest := map[int]int{}
	for _, id := range stored {
		ab := p.h.AtomicBatches[id]
		if ab.Instance < newest[ab.Client] {
			f.add(atomicBatchName+": instance %d stored it after instance %d had taken over",
				append(p.name(id), ab.Instance, newest[ab.Client])...)
		}
		newest[ab.Client] = max(newest[ab.Client], ab.Instance)
	}
	return f.list
}

func conditional(ab history.AtomicBatch) bool {
	return slices.ContainsFunc(ab.Messages, func(m history.Draft) bool {
		return m.Expected != nil || m.Unchanged.Filter != ""
	})
}

// Answers finds numbered atomic batches that got conflicting answers in different attempts.
func Answers(p *Placed) []Finding {
	f := findings{name: "changed-answer"}
	first := map[int]history.Attempt{}
	stored := map[int]bool{}
	for _, a := range p.h.Attempts {
		decided := a.Acknowledged() || a.Result == history.Refused
		if p.h.AtomicBatches[a.AtomicBatch].Number == 0 || !decided {
			continue
		}

		if a.Result == history.Stored {
			if stored[a.AtomicBatch] {
				f.add(atomicBatchName+": reported as stored twice", p.name(a.AtomicBatch)...)
			}
			stored[a.AtomicBatch] = true
		}

		b, ok := first[a.AtomicBatch]
		if !ok {
			first[a.AtomicBatch] = a
			continue
		}
		if (a.Result == history.Refused) != (b.Result == history.Refused) || a.Seq != b.Seq || a.Index != b.Index {
			f.add(atomicBatchName+": %s said %s %d, %s said %s %d",
				append(p.name(a.AtomicBatch), b.Node, b.Result, b.Seq, a.Node, a.Result, a.Seq)...)
		}
	}
	return f.list
}

// window says when the cluster stored or refused an atomic batch B: at some point between two seqs of the stream. The
// lower bound is the highest seq already acknowledged when B was sent. Once B has been answered, any newly sent atomic
// batch must come later in the stream. The lowest seq of these later atomic batches is the upper bound.
type window struct{ after, before uint64 }

// Conditions finds atomic batches that were stored despite a false condition, or refused although the condition held
// all along.
func Conditions(p *Placed) []Finding {
	f := findings{name: "wrong-condition"}
	for id, ab := range p.h.AtomicBatches {
		for i, m := range ab.Messages {
			if at := p.seqs[id][0]; m.Expected != nil && at != 0 && !p.mayEndAt(m.Topic, at, *m.Expected) {
				f.add(atomicBatchName+
					": stored at seq %d despite a false condition: message %d expected its topic's last seq to be %d, but it was %d",
					append(p.name(id), at, i, *m.Expected, p.lastOf(m.Topic, at))...)
			}
		}
	}

	windows := p.windows()
	for _, a := range p.h.Attempts {
		if a.Result == history.Refused {
			p.refusal(&f, a, windows[a.AtomicBatch])
		}
	}
	return f.list
}

// refusal checks the last seq that a refusal has reported. It must differ from the expected one, and must have been the
// topic's last seq at some point in the window.
func (p *Placed) refusal(f *findings, a history.Attempt, w window) {
	m := p.h.AtomicBatches[a.AtomicBatch].Messages[min(int(a.Index), len(p.h.AtomicBatches[a.AtomicBatch].Messages)-1)]
	if m.Expected == nil || *m.Expected == a.Seq {
		f.add(atomicBatchName+": %s refused message %d, but the reported last seq %d meets the message's condition",
			append(p.name(a.AtomicBatch), a.Node, a.Index, a.Seq)...)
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
		f.add(atomicBatchName+
			": %s refused it and wrongly reported the last seq of %s as %d. The topic's next message has seq %d, "+
			"and the refusal came between seqs %d and %d",
			append(p.name(a.AtomicBatch), a.Node, m.Topic, a.Seq, next, w.after, w.before)...)
	}
}

// mayEndAt reports whether a topic may have had the expected last seq just before another seq. After an expiry, it
// accepts 0 as well, because the clients of a real cluster can't see when a message expires.
func (p *Placed) mayEndAt(topic string, below, expected uint64) bool {
	last := p.lastOf(topic, below)
	expired := p.emptied[last] != 0 && p.emptied[last] < below
	return expected == last || (expected == 0 && expired)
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
