package raftfsm

// This file says whether a topic exists. It does while it has a message that is neither expired nor deleted. Its name
// stays in the table until it is forgotten, but clients must not depend on when that happens. See
// internal/retention/DESIGN.md.
//
// So a condition on a topic's last seq sees 0 as soon as the last message has expired or was deleted.

// lastKept returns the seq of a topic's last message, or 0 if the topic doesn't exist.
func (f *FSM) lastKept(id uint32) uint64 {
	last := f.state.statsOf(id).prev() // 0 after a deletion
	if f.expired(id, last) {
		return 0
	}
	return last
}

// expired reports whether a limit on age or size has removed a message. That is so if it lies before the oldest file,
// or before a filter's trim point. It is AllTrimPoints().Expired, without the cost of building that set.
func (f *FSM) expired(id uint32, seq uint64) bool {
	return seq < f.oldestInFiles() || f.state.subtrees.TrimPoints.Expired(f.topics.View(), id, seq)
}

// LastSeqOf returns the seq of a topic's last message, or 0 if the topic doesn't exist.
func (f *FSM) LastSeqOf(name string) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()

	if id, ok := f.topics.Lookup(name); ok {
		return f.lastKept(id)
	}
	return 0
}

// PublishedBytesOf returns TopicStats.Bytes for a topic, or 0 if it is unknown. Expired messages count, too.
func (f *FSM) PublishedBytesOf(name string) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()

	if id, ok := f.topics.Lookup(name); ok {
		return f.state.statsOf(id).Bytes
	}
	return 0
}

// ExistsSince returns the seq since which a topic has existed without interruption, or 0 if it doesn't exist. Earlier
// messages belong to a former topic of that name. If that one was deleted, the result can be the seq that follows the
// deletion.
//
// A topic can begin in three ways: with a new ID, after a deletion, or with a message that arrives when all earlier
// ones have expired (perTopic.recreated). The latest of these counts.
func (f *FSM) ExistsSince(name string) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()

	id, ok := f.topics.Lookup(name)
	if !ok || f.lastKept(id) == 0 {
		return 0
	}

	created := f.topics.View().First(id)
	deleted := f.state.subtrees.TrimPoints.Deletions().Of(id)
	recreated := f.state.perTopic.recreatedAt(id)
	return max(created, deleted, recreated)
}
