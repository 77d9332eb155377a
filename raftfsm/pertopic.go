package raftfsm

import "chorale/internal/retention"

// blockLen is the number of consecutive topic IDs in a block. Deletions and surveys handle topics block by block.
const blockLen = retention.BlockLen

// perTopic holds what the state knows about each topic, by topic ID. Only the name and the first seq are elsewhere: in
// the topic table, which readers use without a lock. The arrays are separate because most topics need only their stats,
// and a page of zeros takes no memory. Pages is a copy-on-write array with one page per block, so snapshots are cheap.
//
// Only the methods in this file change the fields. Between two entries, these invariants hold:
//
//   - stats and recreated have the same length, and changedAt has one element per block of them.
//   - An ID is in use if and only if its LastSeq isn't 0. The topic table has names for exactly these IDs, and count is
//     their number. So add a name together with create, and remove it together with forget, under FSM.mu.
//   - All values of a free ID are zero, so a new topic inherits nothing from the former one with its ID.
//   - If a topic gets a message, is deleted or is forgotten after the stream has reached a seq, its block's changedAt
//     is higher than that seq. So a survey knows which blocks it must examine again.
type perTopic struct {
	count uint32
	stats Pages[TopicStats] // a deleted topic keeps its old counts here; see TopicStats.after

	// recreated has the seq of the newest message that arrived when all earlier ones had expired, or 0.
	// The topic counts as a new one from there on, although it has kept its ID; see FSM.ExistsSince.
	recreated Pages[uint64]

	// changedAt has the seq of each block's last change. It isn't in snapshots.
	// It begins with zeros after a restore, which discards all surveys.
	changedAt []uint64
}

// len returns a number that is higher than all IDs in use. The methods that read a topic need an ID below it.
func (t *perTopic) len() uint32 { return t.stats.Len() }

// lastSeq returns the seq of a topic's last message, even if that has expired or was deleted. It is 0 for a free ID.
func (t *perTopic) lastSeq(id uint32) uint64 { return t.stats.At(id).LastSeq }

func (t *perTopic) recreatedAt(id uint32) uint64 { return *t.recreated.At(id) }

// create takes a free ID into use. The caller must then add the topic's first message.
func (t *perTopic) create(id uint32) {
	t.count++
	if id < t.len() {
		return
	}

	missing := id + 1 - t.len()
	t.stats.Grow(missing)
	t.recreated.Grow(missing)
	for len(t.changedAt)*blockLen < int(t.len()) {
		t.changedAt = append(t.changedAt, 0)
	}
}

// restore creates a topic with the values from a snapshot.
func (t *perTopic) restore(id uint32, stats TopicStats, recreatedAt uint64) {
	t.create(id)
	*t.stats.Edit(id) = stats
	if recreatedAt != 0 { // don't allocate a page for a zero
		t.setRecreatedAt(id, recreatedAt)
	}
}

// addMessage counts a new message of a topic, and returns the message's prev. deletedBefore is the trim point that the
// topic's last deletion has left, or 0.
func (t *perTopic) addMessage(id uint32, seq, bytes, deletedBefore uint64) (prev uint64) {
	t.changedAt[id/blockLen] = seq

	stats := t.stats.Edit(id)
	old := stats.after(deletedBefore) // the counts of a deleted topic are reset only now
	*stats = TopicStats{Messages: old.Messages + 1, Bytes: old.Bytes + bytes, LastSeq: seq}
	return old.prev()
}

func (t *perTopic) setRecreatedAt(id uint32, seq uint64) { *t.recreated.Edit(id) = seq }

// noteDeletion records that the deletion with a seq has removed some topics of one block. Their IDs stay in use until
// they are forgotten.
func (t *perTopic) noteDeletion(topics retention.Block, seq uint64) {
	t.changedAt[topics.Number] = seq
}

// forget frees IDs, which must be in use and ascending. end is the last seq of the stream.
func (t *perTopic) forget(ids []uint32, end uint64) {
	for _, id := range ids {
		t.changedAt[id/blockLen] = end + 1 // forgetting takes no seq, but a survey that began at end must notice it
	}

	clearItems(&t.stats, ids)
	clearItems(&t.recreated, ids)
	t.count -= uint32(len(ids))
}

// capture returns an immutable copy for a snapshot, without changedAt.
func (t *perTopic) capture() perTopic {
	return perTopic{count: t.count, stats: t.stats.Capture(), recreated: t.recreated.Capture()}
}

// captureStats returns an immutable copy of the stats, as the given deletions leave them.
func (t *perTopic) captureStats(deletions *retention.Deletions) Stats {
	return Stats{t.stats.Capture(), deletions}
}
