package check

import (
	"fmt"
	"slices"

	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// Looks checks the looks of a history. A look is one complete read of the past, such as a range or the state at a seq.
//
// A look may leave out deleted messages, and replaced ones that it reports. If retention has taken one of its messages,
// it must stop with a gap. Any other gap is a finding, unless the node can't know whether a message is missing.
//
// The stream still has the removed messages. m.By(l.Horizon) is a message's fate without the removals after the look,
// which can't excuse anything. A fate is Lost if the message expired before any deletion took it.
func Looks(looks []history.Look, stream []history.Message) []Finding {
	f, alarms := findings{name: "wrong-read"}, findings{name: "false-gap"}
	for _, l := range looks {
		name := fmt.Sprintf("the %s of %q in (%d, %d] at seq %d", l.Kind, l.Filters, l.Since, l.Until, l.Horizon)
		got, lost := l.Messages, false
		for _, m := range asked(l, stream) {
			fate := m.By(l.Horizon)
			if len(got) > 0 && equal(m, got[0]) && selected(l.Search, m) {
				got = got[1:]
				if m.Deleted != 0 && m.Deleted <= l.Until && l.Kind != history.Forward {
					f.add("%s has %v, which was deleted at seq %d", name, m, m.Deleted)
				}
				continue
			}

			lost = lost || fate.Lost()
			told := slices.ContainsFunc(l.Replaced, func(e history.Expired) bool { return covers(e, m) })
			switch {
			case !selected(l.Search, m), fate.Deleted != 0, fate.Replaced != 0 && told:
			case l.Stopped != nil && (len(got) == 0 || fate.Removed()):
			default:
				f.add("%s lacks %v: %+v", name, m, fate)
			}
		}

		if len(got) > 0 {
			f.add("%s has %v, which is wrong or wasn't asked for", name, got[0])
		}
		if l.Stopped != nil && !lost && !undecidable(l, stream) && !endsInReusedName(l, stream) {
			alarms.add("%s stopped at %+v, although retention took nothing from it", name, *l.Stopped)
		}
	}
	return append(f.list, alarms.list...)
}

// undecidable reports whether a look begins or ends between two messages of a topic: after one that retention has
// passed, or between a deleted and an expired one. The state of a node has neither the seqs of expired messages, nor
// the one at which a deleted name was used again. So it doesn't say whether a message was in the range.
func undecidable(l history.Look, stream []history.Message) bool {
	lost := func(m history.Message) bool { return m.By(l.Horizon).Lost() }
	before := func(seq uint64) []history.Message { return lastOfEach(model.Select(stream, l.Filters, 0, seq)) }
	return slices.ContainsFunc(append(before(l.Since), before(l.Until)...), func(m history.Message) bool {
		later := afterEnd(l, m, stream)
		fate := m.By(l.Horizon)
		return (fate.Expired != 0 && len(later) > 0) || (fate.Deleted != 0 && slices.ContainsFunc(later, lost))
	})
}

// endsInReusedName reports whether a look has a deleted topic that retention has passed, and whose name is in use
// after the look's end. For example, a topic is deleted at seq 354, its trim point is 424, and its last message is 584.
// A look that ends at 557 gets the message 432, but the node can't know that this was the first since the deletion.
func endsInReusedName(l history.Look, stream []history.Message) bool {
	return slices.ContainsFunc(model.Select(stream, l.Filters, 0, l.Until), func(m history.Message) bool {
		fate := m.By(l.Horizon)
		isNew := func(later history.Message) bool { return later.Seq > fate.Deleted }
		return fate.Deleted != 0 && fate.Expired != 0 && slices.ContainsFunc(afterEnd(l, m, stream), isNew)
	})
}

// afterEnd returns the messages of m's topic that can lie after the end of a read which has passed m.
func afterEnd(l history.Look, m history.Message, stream []history.Message) []history.Message {
	end := l.Until
	if l.Kind == history.Backward { // it reads pages, which can end anywhere
		end = m.Seq
	}
	return model.Select(stream, []string{m.Topic}, end, l.Horizon)
}

// asked returns what a look would deliver without removals and without its search.
func asked(l history.Look, stream []history.Message) []history.Message {
	all := model.Select(stream, l.Filters, l.Since, l.Until)
	switch l.Kind {
	case history.Backward:
		slices.Reverse(all)
	case history.Values:
		all = lastOfEach(all)
	}
	return all
}
