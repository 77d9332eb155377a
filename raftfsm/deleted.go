package raftfsm

import (
	"chorale/internal/message"
	"chorale/internal/retention"
)

// This file tells deleted messages from others. Each deletion leaves a tombstone with its seq and its filter, and can
// only have removed messages before that seq.
//
// Consumer groups ask whether an input was deleted while a member handled it, because its outputs can be copies of it.
//
// A message is removed if its seq is below a trim point. FSM.Oldest is the point of the whole stream. TrimPoints.Of
// gives that of the filters that match a name, and Deletions.Of that of a deleted topic until it is forgotten.

// Deleted reports whether a deletion has removed the message with this topic and seq. For one that has expired, the
// answer can be true as well. The name "" stands for no message, as in a slot without a failure.
func (f *FSM) Deleted(name string, seq uint64) bool {
	points := f.TrimPoints()
	later := points.Deletions().Since(seq)
	if name == "" || len(later) == 0 {
		return false
	}

	// A merged tombstone can cover more topics than were deleted. So first see whether the message is still there.
	names := f.Topics()
	if id, ok := names.Lookup(name); ok && seq >= max(points.OfID(names, id), f.Oldest()) {
		return false
	}

	for range retention.Matching(later, name) {
		return true
	}
	return false
}

// SurelyDeleted is like Deleted, but false if expiry may have removed the message.
// A group asks it when a merged tombstone leaves open whether an input was deleted. The message must have been stored:
// if its topic is forgotten and no trim point covers it, SurelyDeleted concludes that it was deleted.
func (f *FSM) SurelyDeleted(name string, seq uint64) bool {
	names, points := f.Topics(), f.TrimPoints()
	if id, ok := names.Lookup(name); ok && seq >= names.First(id) { // the message's topic still has its ID
		return seq < points.Deletions().Of(id)
	}

	// The topic was forgotten. Expiry sets no trim point if it only drops whole files, so Oldest counts too.
	return seq >= max(points.Of(name), f.Oldest())
}

// deletedSince reports whether a deletion after seq matches a topic of a batch. It decides the condition
// message.Write.UnlessDeleted, which keeps a batch from bringing deleted data back. If the batch has no messages, any
// deletion counts: a register can quote a message of any topic, as when a slot records a failure.
//
// names has the batch's topics, followed by the names of the registers that it writes.
func (f *FSM) deletedSince(seq uint64, names [][]byte) bool {
	later := f.TrimPoints().Deletions().Since(seq)
	if len(later) == 0 {
		return false
	}

	deleted := func(name string) bool {
		for range retention.Matching(later, name) {
			return true
		}
		return false
	}
	for _, name := range names {
		if deleted(string(name)) {
			return true
		}

		// The first dead letter of a topic has a new name, for which the deletion of that topic has left no tombstone.
		for input := range message.InputsOf(string(name)) {
			if deleted(input) {
				return true
			}
		}
	}

	hasNoMessages := message.IsRegister(names[0])
	return hasNoMessages
}
