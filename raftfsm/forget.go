package raftfsm

import (
	"errors"
	"fmt"
	"iter"

	"chorale/internal/retention"
)

// This file forgets empty topics. A topic takes memory on every node and counts toward the topic limit, even when it
// has no message left. So the leader looks for such topics, and proposes a Forget.
//
// Files can still have their records, under an ID that another topic then gets. The new topic's first seq tells them
// apart. For example, a has ID 7 and is forgotten, and b gets that ID at seq 500. All records with ID 7 before seq 500
// count as removed.

// ErrBadForget is returned if the IDs of a Forget aren't ascending.
var ErrBadForget = errors.New("bad list of topics")

// Forget is the command that removes topics whose messages have all expired or were deleted. Their IDs become free.
// If one of the names is used again, it counts as a new topic. internal/retention/DESIGN.md explains what readers see.
type Forget struct {
	Topics []uint32 `json:"topics,omitempty"` // IDs, ascending
}

// Forgetting a topic costs about forgetCost times as much as examining it in a Survey. Each block of IDs in which a
// topic is forgotten must also be copied, which costs forgetBlockCost.
const forgetCost, forgetBlockCost = 8, 128

// ForgetInPieces ranges over the commands that forget topics, whose IDs must be ascending. Each takes about as long to
// apply as a Survey of perEntry topics.
func ForgetInPieces(ids []uint32, perEntry int) iter.Seq[Forget] {
	return func(yield func(Forget) bool) {
		first, cost := 0, 0
		for i, id := range ids {
			cost += forgetCost
			if i > first && id/blockLen != ids[i-1]/blockLen {
				cost += forgetBlockCost
			}
			if cost < perEntry && i+1 < len(ids) {
				continue
			}

			if !yield(Forget{Topics: ids[first : i+1]}) {
				return
			}
			first, cost = i+1, 0
		}
	}
}

// forget applies a Forget. Readers take no lock, so after each step they must still be able to tell that the messages
// of these topics were removed.
func (f *FSM) forget(_ uint64, c Forget) error {
	empty, err := f.emptyTopicsAmong(c.Topics)
	if err != nil {
		return err
	}

	// The IDs will be reused, and an ID must mean one topic within a segment. So seal the memtable if it has them.
	if err := f.history.CutIfOpen(empty.lastSeq); err != nil {
		return f.stop(err).Err // a disk error is no refusal, because the other nodes apply the command
	}

	// Expired topics get tombstones before they lose their names, so a slow reader still learns what it has missed.
	points := f.AllTrimPoints()
	f.setDeletions(points.Deletions().WithExpired(empty.expired, points))
	f.freeIDs(empty.ids)

	// Until now, the topics' own trim points have hidden their messages. From now on, the topic table does: a message
	// counts as removed if its ID is free, or belongs to a newer topic.
	f.setTrimPoints(f.state.subtrees.TrimPoints.Without(empty.ids))

	f.forgot() // lets the node drop what it has cached about topics
	return nil
}

// emptyTopics lists topics that have no message left.
type emptyTopics struct {
	ids     []uint32            // ascending
	expired []retention.Deleted // those that need a tombstone; a deleted topic already has one
	lastSeq uint64              // the highest of any of them
}

// emptyTopicsAmong returns the proposed topics that can be forgotten, or an error if there are none. It skips any topic
// that has a message, which may have arrived after the leader proposed the command.
func (f *FSM) emptyTopicsAmong(proposed []uint32) (empty emptyTopics, err error) {
	names := f.topics.View()
	for i, id := range proposed {
		if i > 0 && id <= proposed[i-1] {
			return empty, fmt.Errorf("%w: ID %d follows ID %d", ErrBadForget, id, proposed[i-1])
		}
		name := names.Name(id)
		if name == "" { // already forgotten
			continue
		}

		last := f.state.perTopic.lastSeq(id)
		deleted := f.state.statsOf(id).Deleted()
		if !deleted && !f.expired(id, last) {
			continue
		}

		empty.ids = append(empty.ids, id)
		empty.lastSeq = max(empty.lastSeq, last)
		if !deleted {
			empty.expired = append(empty.expired, retention.Deleted{ID: id, Name: name, First: names.First(id), Last: last})
		}
	}

	if len(empty.ids) == 0 {
		return empty, fmt.Errorf("%w: none of %d topics can be forgotten", ErrNotExpired, len(proposed))
	}
	return empty, nil
}

// freeIDs removes topics from the state and from the topic table. It holds f.mu, because both must have the same IDs.
func (f *FSM) freeIDs(ids []uint32) {
	f.mu.Lock()
	defer f.mu.Unlock()

	// Compaction leaves out the messages of forgotten topics. But a faster node may have built the active job's files
	// already, and all nodes must build the same. So the job must still treat these topics as it did when it started.
	f.spareInJobs(ids)

	// The topics no longer count toward the quotas of their subtrees.
	for _, id := range ids {
		f.countTopic(f.topics.Name(id), -1)
	}

	// This comes last, because the steps above need the names and the seqs. The stream's last seq marks the moment, for
	// surveys and for readers with an older view of the table.
	f.state.perTopic.forget(ids, f.state.seq)
	f.topics.Forget(ids, f.state.seq)
}
