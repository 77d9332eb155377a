package raftfsm

import (
	"fmt"
	"slices"

	"chorale/retention"
	"chorale/topic"
)

// TrimTopics is the command that enforces a rule with KeepLast. It raises the trim points of individual topics.
type TrimTopics struct {
	Rules  uint64 // version (Rules.Number) of the rules that the trim points are for
	Rule   int    // index into Rules.List
	Points []retention.TopicPoint
}

// trimTopics raises the trim points. It skips a point that is outdated, or whose topic doesn't match the rule. The state
// holds only the last seq of each topic, so trimTopics can't check that KeepLast messages remain, and trusts the leader. But
// it never deletes the last message of a topic.
func (f *FSM) trimTopics(_ uint64, c TrimTopics) error {
	s := f.state.subtrees
	if c.Rules != s.Rules.Number {
		return fmt.Errorf("%w: they have number %d, and the trim points are for number %d", ErrRulesChanged, s.Rules.Number, c.Rules)
	}
	if c.Rule < 0 || c.Rule >= len(s.Rules.List) || s.Rules.List[c.Rule].KeepLast == 0 {
		return fmt.Errorf("%w: there is no rule %d that limits the messages per topic", ErrNotExpired, c.Rule)
	}
	filter := s.Rules.List[c.Rule].Filter
	raised := slices.DeleteFunc(slices.Clone(c.Points), func(p retention.TopicPoint) bool {
		return p.Seq <= s.TrimPoints.OfID(f.topics.View(), p.ID) || p.Seq > f.state.stats.At(p.ID).LastSeq ||
			!topic.Covers(filter, f.topics.Name(p.ID))
	})
	if len(raised) == 0 {
		return fmt.Errorf("%w: none of %d trim points of %s can be raised", ErrNotExpired, len(c.Points), filter)
	}
	s.TrimPoints = s.TrimPoints.WithPerTopic(s.TrimPoints.PerTopic().With(filter, raised))
	f.setSubtrees(s)
	return nil
}
