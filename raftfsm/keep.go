package raftfsm

import (
	"fmt"
	"slices"

	"chorale/internal/retention"
	"chorale/internal/topic"
)

// TrimTopics is the command that enforces a rule with KeepLast. It raises the trim points of individual topics.
// For example, a topic has the seqs 3, 8 and 20, and KeepLast is 2. Its trim point, the first seq to keep, becomes 8.
type TrimTopics struct {
	Rule   retention.Rule         `json:"rule,omitzero"` // as it was when the leader computed the points
	Points []retention.TopicPoint `json:"points,omitempty"`
}

// trimTopics raises the trim points. It skips a point that is outdated, or whose topic doesn't match the rule. The
// state holds only the last seq of each topic, so trimTopics can't check that KeepLast messages remain, and trusts the
// leader. But it never deletes the last message of a topic.
//
// It refuses the command if the rule was removed or loosened meanwhile, because the messages may now have to stay.
func (f *FSM) trimTopics(_ uint64, c TrimTopics) error {
	s := f.state.subtrees
	if err := s.checkInForce(c.Rule); err != nil {
		return err
	}
	filter := c.Rule.Filter
	if c.Rule.KeepLast == 0 {
		return fmt.Errorf("%w: the rule for %s doesn't limit the messages per topic", ErrNotExpired, filter)
	}

	raised := slices.DeleteFunc(slices.Clone(c.Points), func(p retention.TopicPoint) bool {
		// The topic may have been forgotten meanwhile. Its point is then outdated too: OfID is above all seqs for a free
		// ID, and at least the new topic's first seq for a reused one.
		if outdated := p.Seq <= s.TrimPoints.OfID(f.topics.View(), p.ID); outdated {
			return true
		}

		passesLastMessage := p.Seq > f.state.perTopic.lastSeq(p.ID)
		return passesLastMessage || !topic.Covers(filter, f.topics.Name(p.ID))
	})
	if len(raised) == 0 {
		return fmt.Errorf("%w: none of %d trim points of %s can be raised", ErrNotExpired, len(c.Points), filter)
	}

	// The points are kept by ID. The highest is also noted under the filter. So code that has only the name of a subtree
	// can tell from which seq on nothing there is trimmed, without visiting its topics.
	f.setTrimPoints(s.TrimPoints.WithPerTopic(s.TrimPoints.PerTopic().With(filter, raised)))
	return nil
}
