package raftfsm

import (
	"chorale/internal/retention"
	"chorale/internal/topic"
)

// This file has the stats of topics, and the methods with which other goroutines read them. perTopic maintains them.
//
// Stats are kept by ID, and a topic.View gives the IDs their names. New topics appear in the current view, but
// forgetting replaces the view, because it frees IDs. So while a view is current, each ID keeps its meaning, and the
// number of topics can only grow.
//
// Applying an entry needs f.mu, so these methods must hold it only briefly.

// TopicStats holds the message count, total size and last seq of a topic. Expiry doesn't lower them.
type TopicStats struct {
	// Bytes includes the padding of records.
	Messages, Bytes, LastSeq uint64
}

// Deleted reports whether the topic was deleted, and has had no message since. It keeps its ID and its LastSeq until it
// is forgotten.
func (t TopicStats) Deleted() bool { return t.Messages == 0 && t.LastSeq > 0 }

// prev returns the seq to which the topic's next message points. A deleted topic is like a new one.
func (t TopicStats) prev() uint64 {
	if t.Messages == 0 {
		return 0
	}
	return t.LastSeq
}

// Stats is an immutable copy of the stats of all topics, by ID. A free ID has zero stats.
// FSM.AllTopicStats makes the copy, so that callers can go through all topics without delaying entries.
type Stats struct {
	counted   Pages[TopicStats] // copy-on-write; deleted topics still have their old counts here
	deletions *retention.Deletions
}

// Len returns a number that is higher than all IDs.
func (s *Stats) Len() uint32 { return s.counted.Len() }

// At returns the stats of an ID, which must be below Len.
func (s *Stats) At(id uint32) TopicStats { return s.counted.At(id).after(s.deletions.Of(id)) }

// statsOf returns the current stats of an ID.
func (s *state) statsOf(id uint32) TopicStats {
	return s.perTopic.stats.At(id).after(s.subtrees.TrimPoints.Deletions().Of(id))
}

// after returns what is left of a topic whose messages before the given seq were deleted. 0 means no deletion.
//
// A deletion doesn't reset the counts of its topics, because there can be millions. They stay in perTopic until the
// topic gets a new message or is forgotten. The result keeps LastSeq, which tells a deleted topic from a free ID.
func (t TopicStats) after(deletion uint64) TopicStats {
	if t.LastSeq < deletion {
		return TopicStats{LastSeq: t.LastSeq}
	}
	return t
}

// AllTopicStats returns a copy of the stats of all topics, indexed by ID, and the stream's last seq at the time of the
// copy. A free ID has zero stats. IDs are reused, so in a later topic.View an ID may belong to a different topic. For
// such a topic.View v, the stats of an ID belong to the topic v.Name(id) only if v.First(id) <= TopicStats.LastSeq.
// First is the seq of a topic's first message, which comes after all messages of the ID's former topic.
func (f *FSM) AllTopicStats() (stats Stats, end uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.perTopic.captureStats(f.state.subtrees.TrimPoints.Deletions()), f.state.seq
}

// FoundTopics is the result of FSM.FindTopics.
type FoundTopics struct {
	View *topic.View
	IDs  []uint32 // ascending
	Last []uint64 // the last seq of each topic, taken when the stream had reached at least End
	End  uint64   // the list has all matching topics that began up to this seq, except forgotten ones
}

// FindTopics returns the topics that match the filters. Unlike AllTopicStats, its cost doesn't grow with the other
// topics. ok is false if the search needs more than limit lookups (see topic.View.Find), or if topics were forgotten
// meanwhile. Entries wait while FindTopics copies the last seqs, so keep the limit at a few thousand.
func (f *FSM) FindTopics(filters *topic.Filters, limit int) (t FoundTopics, ok bool) {
	f.mu.Lock()
	t.View = f.topics.View()
	t.End = f.state.seq
	count := f.state.perTopic.count
	f.mu.Unlock()

	// The search runs without the lock, so that it doesn't delay entries.
	t.IDs, ok = t.View.Find(filters, limit)
	if !ok {
		return FoundTopics{}, false
	}

	t.Last = make([]uint64, len(t.IDs))
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.topics.View() != t.View { // the stats may belong to other topics
		return FoundTopics{}, false
	}
	if f.state.perTopic.count == count { // the search hasn't missed a new topic
		t.End = f.state.seq
	}

	for i, id := range t.IDs {
		if id >= f.state.perTopic.len() { // a restore has failed, and is about to halt the state machine
			return FoundTopics{}, false
		}
		t.Last[i] = f.state.perTopic.lastSeq(id)
	}
	return t, true
}

// TopicStatsOf returns the stats of some IDs of a view. Unlike AllTopicStats, its cost doesn't grow with the other
// topics. ok is false if the view is outdated, or if an ID has no stats yet. Entries wait while it copies the stats, so
// pass at most a few thousand IDs.
func (f *FSM) TopicStatsOf(v *topic.View, ids []uint32) (stats []TopicStats, ok bool) {
	stats = make([]TopicStats, len(ids))
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.topics.View() != v { // the stats may belong to other topics
		return nil, false
	}
	for i, id := range ids {
		if id >= f.state.perTopic.len() {
			return nil, false
		}
		stats[i] = f.state.statsOf(id)
	}
	return stats, true
}
