package raftfsm

import (
	"errors"
	"fmt"
	"iter"

	"chorale/internal/retention"
	"chorale/internal/topic"
)

// ErrBadForget is returned if the IDs of a Forget aren't ascending.
var ErrBadForget = errors.New("bad list of topics")

// Forget is the command that removes topics whose messages have all expired or were deleted. Their IDs become free.
// If one of the names is used again, it counts as a new topic. docs/decisions/forgetting.md explains what readers see.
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

// forget removes the listed topics. It skips any topic that still has an unexpired message. Such a message may have
// arrived after the leader proposed the command.
//
// An expired topic leaves a tombstone, so that a slow reader can still learn that it has missed messages. f.spare makes
// the active compaction job ignore the change, because other nodes may have built its files already.
func (f *FSM) forget(_ uint64, c Forget) error {
	s := &f.state
	points := f.AllTrimPoints()

	var ids []uint32
	var newest uint64 // the last seq of any of these topics
	var expired []retention.Deleted
	for i, id := range c.Topics {
		if i > 0 && id <= c.Topics[i-1] {
			return fmt.Errorf("%w: ID %d follows ID %d", ErrBadForget, id, c.Topics[i-1])
		}
		name := f.topics.Name(id)
		if name == "" {
			continue
		}

		switch last := s.stats.At(id).LastSeq; {
		case s.statsOf(id).Deleted(): // it has a tombstone
			ids = append(ids, id)
			newest = max(newest, last)
		case f.expired(id, last):
			ids = append(ids, id)
			newest = max(newest, last)
			expired = append(expired, retention.Deleted{ID: id, Name: name, First: f.topics.View().First(id), Last: last})
		}
	}
	if len(ids) == 0 {
		return fmt.Errorf("%w: none of %d topics can be forgotten", ErrNotExpired, len(c.Topics))
	}

	// The IDs will be reused, and an ID must mean one topic within a segment. So end the open one if it has them.
	if err := f.history.CutIfOpen(newest); err != nil {
		return f.stop(err).Err
	}
	f.setDeletions(points.Deletions().WithExpired(expired, points)) // before readers can miss the topics in the table

	f.mu.Lock()
	f.spare(ids)
	for _, id := range ids {
		f.countTopic(f.topics.Name(id), -1)
		s.changedAt[id/blockLen] = s.seq + 1
		s.reserved.set(id, 0)
	}
	clearItems(&s.reserved.byTopic, ids)
	clearItems(&s.stats, ids)
	clearItems(&s.recreated, ids)
	s.topics -= uint32(len(ids))
	f.topics.Forget(ids, s.seq)
	f.mu.Unlock()

	// This comes after the change of the table, which takes the place of the trim points of deleted topics.
	f.setSubtrees(Subtrees{s.subtrees.Rules, s.subtrees.TrimPoints.Without(ids)})
	f.forgot()
	return nil
}

// Oldest returns the trim point of the whole stream. It takes no lock.
func (f *FSM) Oldest() uint64 {
	return max(f.oldestInFiles(), f.TrimPoints().Of(retention.WholeStream))
}

// oldestInFiles returns the seq at which the files begin.
func (f *FSM) oldestInFiles() uint64 {
	// A restore forgets topics before it replaces the manifest. In between, only f.restoredOldest tells readers that the
	// messages of these topics have expired.
	return max(f.history.Oldest(), f.restoredOldest.Load())
}

// AllTrimPoints returns the trim points of subtrees and of the whole stream. It takes no lock.
func (f *FSM) AllTrimPoints() *retention.TrimPoints { return f.TrimPoints().WithOldest(f.Oldest()) }

// Topics returns the current view of the topic table. It takes no lock.
func (f *FSM) Topics() *topic.View { return f.topics.View() }
