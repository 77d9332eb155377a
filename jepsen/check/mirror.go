package check

import (
	"bytes"
	"fmt"
	"slices"

	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// originOf returns the seq that the copy of a mirror has in its source, or 0.
func originOf(m history.Message) (seq uint64) {
	_, _ = fmt.Sscanf(m.Header("chorale-origin"), "%s %d", new(string), &seq)
	return seq
}

// Mirror checks all that a mirror's target has ever stored. Each message must be copied once and in order, unless the
// source has removed it. No copy may be deleted.
//
// Both streams include their removed messages, each with its fate. The topic history.MirrorName has the checkpoints. A
// mirror must skip dead letters, because an erasure in the target wouldn't find them.
func Mirror(m history.Mirror, source, target []history.Message) []Finding {
	f, alarms := findings{name: "wrong-copy"}, findings{name: "false-gap"}
	isLetter := func(o history.Message) bool { return o.DeadLetter() != 0 } // the copy of one is a finding
	wanted := slices.DeleteFunc(slices.Clone(selectAll(source, m.Filters...)), isLetter)

	// Each message of the target must be a copy, in the source's order.
	copied, newest := map[uint64]bool{}, uint64(0)
	for _, c := range selectAll(target, "**") {
		if c.Topic == history.MirrorName {
			continue
		}

		o := model.At(wanted, originOf(c))
		if o == nil || c.Topic != m.Prefix+o.Topic || !bytes.Equal(c.Payload(), o.Payload()) || o.Seq <= newest {
			f.add("the target's %v is no copy of the next message after seq %d", c, newest)
			continue
		}
		copied[o.Seq] = true
		newest = o.Seq
		if c.Deleted != 0 || c.Erased != 0 {
			f.add("the target's %v was deleted: %+v", c, c.Fate)
		}
	}

	// Each missing copy needs a reason.
	told := func(o history.Message) bool {
		return o.Expired != 0 && slices.ContainsFunc(m.Gaps, func(e history.Expired) bool { return covers(e, o) })
	}
	for _, o := range model.Between(wanted, 0, m.Done) {
		if !copied[o.Seq] && o.Deleted == 0 && o.Replaced == 0 && !told(o) {
			f.add("%v has no copy, and the mirror hasn't said so: %+v", o, o.Fate)
		}
	}

	// Each reported gap must be real.
	for _, e := range m.Gaps {
		taken := func(o history.Message) bool { return o.Lost() && covers(e, o) }
		if !slices.ContainsFunc(selectAll(source, m.Filters...), taken) {
			alarms.add("the mirror of %q stopped at %+v, although retention took nothing from it", m.Filters, e)
		}
	}
	return append(f.list, alarms.list...)
}
