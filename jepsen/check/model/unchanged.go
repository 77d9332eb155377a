package model

import (
	"strings"

	"chorale/jepsen/history"
)

// This file models a publish with the condition that no message or deletion after a seq matches a filter. If a topic in
// the filter's subtree had a later message but was forgotten, the cluster can't decide, and answers "too old".
//
// With the seq 0, the publisher has read nothing, and only asks that no matching topic exists. So expired messages and
// deletions don't count then. A traceless message is one whose topic was deleted or erased: only the deletion itself
// counts as a change.

// unchanged returns why a condition fails, or the zero value. It assumes that there are too few topics to reach a limit
// of the state machine.
func (s *State) unchanged(u history.Unchanged) (o Outcome) {
	if u.Since > s.End {
		return Outcome{Result: history.Changed}
	}

	subtree := u.Filter
	if root, _, wildcard := strings.Cut(u.Filter, "*"); wildcard {
		subtree = root + "**"
	}

	for _, m := range Between(s.Stream, u.Since, s.End) {
		switch {
		case s.traceless[m.Seq]:
		case u.Since == 0 && m.Expired != 0:
		case m.Forgotten == 0 && match(u.Filter, m.Topic):
			o = Outcome{Result: history.Changed, Seq: m.Seq}
		case m.Forgotten != 0 && o.Result == "" && match(subtree, m.Topic):
			o.Result = history.TooOld
		}
	}

	if seq := s.firstDeletion(u); seq > 0 && o.Result != history.Changed {
		return Outcome{Result: history.Changed, Seq: seq}
	}
	return o
}

// firstDeletion returns the seq of the first deletion that is a change for a condition, or 0.
func (s *State) firstDeletion(u history.Unchanged) uint64 {
	if u.Since == 0 {
		return 0
	}
	for _, m := range Between(s.Stream, u.Since, s.End) {
		if m.Deletion != nil && len(Intersections(m.Deletion.Announced, []string{u.Filter})) > 0 {
			return m.Seq
		}
	}
	return 0
}
