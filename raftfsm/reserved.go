package raftfsm

import "chorale/internal/message"

// This file measures the last message of each reserved topic. It exists for MQTT's retained messages, which the leader
// publishes again before they would expire. The state machine only counts, for two users:
//   - The service limits their total size, because retention doesn't bound them.
//   - The leader adds their size to the stream's size limit. Otherwise publishing them again would make more files
//     expire, without end.

// reservedSize returns how many bytes a message of a reserved topic counts while it is the topic's last one. An empty
// payload counts as 0, because it clears a retained message.
func reservedSize(name string, r message.Record) uint32 {
	if len(r.Payload()) == 0 {
		return 0
	}
	return uint32(message.Stride(len(r)) + len(name)) // the padded record, and the name, which a record lacks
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
	return int64(f.state.perTopic.lastSize(id))
}

// ReservedBytes returns the sum of ReservedBytesOf over all reserved topics.
func (f *FSM) ReservedBytes() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.perTopic.lastSizesTotal
}
