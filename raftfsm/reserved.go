package raftfsm

import (
	"chorale/internal/message"
	"chorale/internal/retention"
)

// lastSizes has the size of the last message of each reserved topic. It exists for MQTT's retained messages, which the
// leader keeps beyond retention. The service limits their total size, and the stream's size limit leaves them out.
// The state machine only counts, and decides nothing by it.
type lastSizes struct {
	byTopic Pages[uint32] // in bytes, by topic ID; 0 for an ordinary topic
	total   int64
}

func (s *lastSizes) set(id, bytes uint32) {
	old := *s.byTopic.At(id)
	if bytes == old {
		return // pages of zeros take no memory until they are edited
	}

	*s.byTopic.Edit(id) = bytes
	s.total += int64(bytes) - int64(old)
}

// clear sets the sizes of deleted topics to 0. A Block is a set of IDs that all lie in the page with its Number.
func (s *lastSizes) clear(topics retention.Block) {
	if s.byTopic.pages[topics.Number].items == nil { // all are 0 already
		return
	}
	for id := range topics.All {
		s.set(id, 0)
	}
}

// note records a stored message of a reserved topic. An empty payload counts as 0, because it clears a retained
// message.
func (s *lastSizes) note(name string, r message.Record) {
	var bytes int
	if len(r.Payload()) > 0 {
		bytes = message.Stride(len(r)) + len(name)
	}
	s.set(r.Topic(), uint32(bytes))
}

// ReservedBytesOf returns the size of the last message of a reserved topic, including the topic's name. It returns 0 if
// there is no such message, or if its payload is empty.
func (f *FSM) ReservedBytesOf(name string) int64 {
	f.mu.Lock()
	defer f.mu.Unlock()

	id, exists := f.topics.Lookup(name)
	if !exists {
		return 0
	}
	return int64(*f.state.reserved.byTopic.At(id))
}

// ReservedBytes returns the sum of ReservedBytesOf over all reserved topics.
func (f *FSM) ReservedBytes() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.reserved.total
}
