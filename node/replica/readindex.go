package replica

import (
	"context"
	"sync"
	"time"

	"chorale/internal/wait"
	"chorale/node/consensus"

	"github.com/hashicorp/raft"
)

// A follower may lag. Before it serves a read that must see all acknowledged messages, it asks the leader where the
// stream ends. Raft calls that a read index request. Each costs a round trip, so concurrent reads share one.

// readIndexDelay limits how long a request waits for the answer to the previous one. Otherwise one lost answer would
// use up the time of later reads, too.
const readIndexDelay = 50 * time.Millisecond

// leaderEnd is the leader's answer: its last seq, the seq of its newest deletion, and the index of its last command.
// A deletion hides earlier messages, so a follower must apply the newest one even before it reads old messages.
type leaderEnd struct{ end, lastDeletion, index uint64 }

// readIndexRequests lets the concurrent reads of a follower share their calls of Peers.LeaderEnd. It is safe for
// concurrent use.
//
// A read only joins a request that hasn't been sent yet. Suppose that the answer "7" is on its way, and the leader
// acknowledges message 8. A read that begins now must see that message, so it needs the next request.
type readIndexRequests struct {
	life       context.Context // of the calls, so that no single read can cancel one
	peers      Peers
	termReport func() consensus.TermReport

	mu         sync.Mutex
	newest     *readIndexRequest
	highestEnd uint64 // of all answers
}

// readIndexRequest is one call of Peers.LeaderEnd.
type readIndexRequest struct {
	leader raft.ServerID

	// readIndexRequests.mu guards these fields.
	sent      bool
	closeTime int64 // the latest of those that its reads need

	done   chan struct{} // closed when answer and err are set
	answer leaderEnd
	err    error
}

// ask returns the leader's answer to a request that was sent after the call began. For closeTime, see EndRequest.
func (rs *readIndexRequests) ask(ctx context.Context, leader raft.ServerID, closeTime int64) (leaderEnd, error) {
	q := rs.join(leader, closeTime)
	if !wait.For(ctx, q.done) {
		return leaderEnd{}, ctx.Err()
	}
	return q.answer, q.err
}

// join returns a request to the leader that hasn't been sent yet.
func (rs *readIndexRequests) join(leader raft.ServerID, closeTime int64) *readIndexRequest {
	rs.mu.Lock()
	defer rs.mu.Unlock()

	previous := rs.newest
	if previous != nil && previous.leader == leader && !previous.sent {
		previous.closeTime = max(previous.closeTime, closeTime)
		return previous
	}

	rs.newest = &readIndexRequest{leader: leader, closeTime: closeTime, done: make(chan struct{})}
	go rs.send(rs.newest, previous)
	return rs.newest
}

// send lets reads join q while the previous request, if any, awaits its answer. Then it calls the leader.
func (rs *readIndexRequests) send(q, previous *readIndexRequest) {
	defer close(q.done)

	if previous != nil {
		select {
		case <-previous.done:
		case <-time.After(readIndexDelay):
		}
	}

	rs.mu.Lock()
	q.sent = true
	rs.mu.Unlock()

	// No more reads can join, so the term report is valid for all of them.
	request := EndRequest{TermReport: rs.termReport(), CloseTime: q.closeTime}
	ctx, cancel := context.WithTimeout(rs.life, endWait)
	defer cancel()
	q.answer.end, q.answer.lastDeletion, q.answer.index, q.err = rs.peers.LeaderEnd(ctx, q.leader, request)

	if q.err == nil {
		rs.mu.Lock()
		defer rs.mu.Unlock()
		rs.highestEnd = max(rs.highestEnd, q.answer.end)
	}
}

// knowsCommitted reports whether an earlier answer has shown that the stream reaches a seq.
func (rs *readIndexRequests) knowsCommitted(seq uint64) bool {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return seq <= rs.highestEnd
}
