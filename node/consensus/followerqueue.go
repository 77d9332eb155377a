package consensus

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file gives a slow follower larger requests instead of a longer queue.
//
// The problem: a follower handles one request at a time, and syncs each. If the leader writes an entry every 5 ms, and
// the follower needs 8 ms, requests pile up until the transport's window of 16 is full. Each entry then waits for 16
// syncs, and so does each read on that node. But a distant follower needs that window, because its requests spend
// their time in the network.
//
// The rule: a request that is unanswered after a round trip of the network is at the follower. Heartbeats measure that
// round trip, because they don't wait for the disk. While maxQueued requests with entries are at the follower, the
// pipeline holds new entries back. When an answer arrives, it sends them in one request.
//
// So the follower of the example gets one or two entries per sync, and is at most three syncs behind. A follower with a
// fast disk answers after one round trip, however long that is, and gets each entry at once.
//
// TCP Vegas tells a queue from a distance in the same way (Brakmo and Peterson, 1995).
//
// Test: TestFollowerLag.

// maxQueued has room for the request that the follower is syncing, and for the next, so that its disk is never idle.
const maxQueued = 2

// followerQueue estimates how many requests wait for a follower's disk. It is safe for concurrent use.
type followerQueue struct {
	mu         sync.Mutex
	roundTrip  time.Duration // of the latest heartbeat
	unanswered []time.Time   // when each unanswered request with entries was sent, oldest first
}

func (q *followerQueue) setRoundTrip(d time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.roundTrip = d
}

// push adds a request that is about to be sent.
func (q *followerQueue) push() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.unanswered = append(q.unanswered, time.Now())
}

// pop removes the oldest request, which was answered. It reports whether the queue may have been full.
func (q *followerQueue) pop() (mayHaveBeenFull bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	mayHaveBeenFull = len(q.unanswered) >= maxQueued
	q.unanswered = q.unanswered[1:]
	return mayHaveBeenFull
}

// full reports whether another request would only wait at the follower.
func (q *followerQueue) full() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.unanswered) < maxQueued {
		return false
	}

	// If the disk takes longer than the network, a request that is still on its way will have to wait, too.
	haveArrived := time.Since(q.unanswered[maxQueued-1]) > q.roundTrip
	diskIsSlower := time.Since(q.unanswered[0]) > 2*q.roundTrip
	return haveArrived || diskIsSlower
}

// setRoundTrip tells a follower's pipeline how long a heartbeat has taken.
func (t *raftTransport) setRoundTrip(follower raft.ServerID, d time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for p := range t.pipelines {
		if p.follower == follower {
			p.queue.setRoundTrip(d)
		}
	}
}

// hold adds the entries of Raft's next request to p.held. They follow those that are already there. If they don't fit,
// hold first sends the others, because waiting can't make that request any larger. The caller holds p.sending.
func (p *pipeline) hold(q *raft.AppendEntriesRequest) error {
	if p.held != nil && len(p.held.Entries)+len(q.Entries) > p.transport.maxEntries {
		if err := p.sendHeld(); err != nil {
			return err
		}
	}

	if p.held == nil {
		p.held = new(*q)
		p.held.Entries = nil
	}
	p.held.Entries = append(p.held.Entries, q.Entries...)
	p.held.LeaderCommitIndex = q.LeaderCommitIndex
	return nil
}

// sendHeld sends p.held. After an error, the entries stay there. The caller holds p.sending.
func (p *pipeline) sendHeld() error {
	if err := p.send(p.transport.withNewestCommit(*p.held)); err != nil {
		return err
	}
	p.held = nil
	return nil
}
