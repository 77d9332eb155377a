package raftfsm

import "chorale/internal/retention"

// Stats is an immutable copy of the stats of all topics, by ID. A free ID has zero stats.
// The stats of a topic are its number of messages, their bytes and its last seq. Expiry doesn't lower them.
// FSM.AllTopicStats makes the copy, so that callers can go through all topics without delaying entries.
type Stats struct {
	counted   Pages[TopicStats]
	deletions *retention.Deletions
}

// Len returns a number that is higher than all IDs.
func (s *Stats) Len() uint32 { return s.counted.Len() }

// At returns the stats of an ID, which must be below Len.
func (s *Stats) At(id uint32) TopicStats { return s.counted.At(id).after(s.deletions.Of(id)) }

// statsOf returns the current stats of an ID.
func (s *state) statsOf(id uint32) TopicStats {
	return s.stats.At(id).after(s.subtrees.TrimPoints.Deletions().Of(id))
}

// after returns what is left of a topic whose messages before the given seq were deleted. 0 means no deletion.
//
// A deletion doesn't reset the counts of its topics, because there can be millions. They stay in state.stats until the
// topic gets a new message or is forgotten. The result keeps LastSeq, which tells a deleted topic from a free ID.
func (t TopicStats) after(deletion uint64) TopicStats {
	if t.LastSeq < deletion {
		return TopicStats{LastSeq: t.LastSeq}
	}
	return t
}
