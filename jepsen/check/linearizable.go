package check

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"chorale/jepsen/history"

	"github.com/anishathalye/porcupine"
)

// This file uses the library porcupine to search for an order of the operations that fits both their results and their
// times. "Register" has the textbook meaning here, not Chorale's: one value, the last seq of a topic. Placed is a test
// history with the seq that each published message has in the final stream, or 0.

// registerOp is an operation on the last seq of a topic. It takes effect only if that seq equals op.before, and
// changes it to op.after.
type registerOp struct {
	before, after uint64
	blind         bool // an unconditional publish: the last seq may be anything below op.after
}

func (op registerOp) String() string {
	switch {
	case op.blind:
		return fmt.Sprintf("a publish got seq %d", op.after)
	case op.before == op.after:
		return fmt.Sprintf("a get or a refused publish saw seq %d", op.before)
	}
	return fmt.Sprintf("a publish that expected seq %d got seq %d", op.before, op.after)
}

var register = porcupine.Model{
	Init: func() any { return uint64(0) },
	Step: func(state, input, _ any) (bool, any) {
		op, last := input.(registerOp), state.(uint64)
		return last == op.before || (op.blind && last < op.after), op.after
	},
}

// Linearizable checks that each topic with conditional publishes or gets behaves like a single register with
// compare-and-set. It returns the number of operations that it checked, and the topics for which the search
// took longer than limit.
func Linearizable(p *Placed, limit time.Duration) (found []Finding, checked int, undecided []string) {
	f := findings{name: "not-linearizable"}
	registers := p.registers()
	for _, topic := range slices.Sorted(maps.Keys(registers)) {
		ops := registers[topic]
		checked += len(ops)
		switch porcupine.CheckOperationsTimeout(register, ops, limit) {
		case porcupine.Illegal:
			f.add("no order of the %d publishes and gets of %s explains their results%s",
				len(ops), topic, firstMisfit(ops, limit))
		case porcupine.Unknown:
			undecided = append(undecided, topic)
		}
	}
	return f.list, checked, undecided
}

// firstMisfit describes the operation at which the longest valid order ends: of those that it leaves out, the one that
// was answered first.
func firstMisfit(ops []porcupine.Operation, limit time.Duration) string {
	_, info := porcupine.CheckOperationsVerbose(register, ops, limit)
	var longest []int
	for _, order := range slices.Concat(info.PartialLinearizations()...) {
		if len(order) > len(longest) {
			longest = order
		}
	}

	ordered, last := map[int]bool{}, uint64(0)
	for _, i := range longest {
		ordered[i] = true
		last = ops[i].Input.(registerOp).after
	}

	first := -1
	for i, op := range ops {
		if !ordered[i] && (first < 0 || op.Return < ops[first].Return) {
			first = i
		}
	}
	if first < 0 {
		return ""
	}
	return fmt.Sprintf(": after %d of them, the last seq is %d, but then %v", len(longest), last, ops[first].Input)
}

// registers returns the operations of each topic that is used as a register. The final stream says whether a publish
// without an answer took effect.
func (p *Placed) registers() map[string][]porcupine.Operation {
	all, used := map[string][]porcupine.Operation{}, map[string]bool{}
	add := func(topic string, s span, op registerOp) {
		all[topic] = append(all[topic], porcupine.Operation{
			Input: op, Call: int64(s.invoke), Return: int64(min(s.answer, math.MaxInt64)),
		})
	}

	for _, g := range p.h.Gets {
		used[g.Topic] = true
		add(g.Topic, span{g.Invoke, g.Return}, registerOp{before: g.Seq, after: g.Seq})
	}

	answers := make([]history.Attempt, len(p.seqs))
	for _, a := range p.h.Attempts {
		if (a.Acknowledged() && a.Seq != 0) || a.Result == history.Refused {
			answers[a.AtomicBatch] = a
		}
	}

	for id, s := range p.spans() {
		for i, m := range p.h.AtomicBatches[id].Messages {
			op := registerOp{after: p.seqs[id][i], blind: m.Expected == nil}
			if m.Expected != nil {
				op.before = *m.Expected
				used[m.Topic] = true
			}

			switch a := answers[id]; {
			case a.Result == history.Refused && int(a.Index) == i:
				add(m.Topic, s, registerOp{before: a.Seq, after: a.Seq})
			case a.Acknowledged():
				op.after = a.Seq + uint64(i)
				add(m.Topic, s, op)
			case op.after != 0:
				add(m.Topic, s, op)
			}
		}
	}

	maps.DeleteFunc(all, func(topic string, _ []porcupine.Operation) bool { return !used[topic] })
	return all
}
