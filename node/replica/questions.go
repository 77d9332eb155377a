package replica

import (
	"context"
	"sync"
	"time"

	"chorale/internal/wait"

	"github.com/hashicorp/raft"
)

// questionDelay limits how long a question waits for the answer to the previous one. Otherwise one lost answer would
// use up the time of later reads, too.
const questionDelay = 50 * time.Millisecond

// leaderEnd is the result of Peers.LeaderEnd.
type leaderEnd struct{ end, lastDeletion, index uint64 }

// questions lets the concurrent reads of a follower share their calls of Peers.LeaderEnd. It is safe for concurrent
// use.
//
// A read only joins a question that hasn't been sent yet. Suppose that the answer "7" is on its way, and the leader
// acknowledges message 8. A read that begins now must see that message, so it needs the next question.
type questions struct {
	life  context.Context // of the calls, so that no single read can cancel one
	peers Peers

	mu     sync.Mutex
	newest *question
}

// question is one call of Peers.LeaderEnd.
type question struct {
	leader raft.ServerID
	sent   bool // guarded by questions.mu

	done   chan struct{} // closed when answer and err are set
	answer leaderEnd
	err    error
}

// ask returns the leader's answer to a question that was sent after the call began.
func (qs *questions) ask(ctx context.Context, leader raft.ServerID) (leaderEnd, error) {
	q := qs.join(leader)
	if !wait.For(ctx, q.done) {
		return leaderEnd{}, ctx.Err()
	}
	return q.answer, q.err
}

// join returns a question to the leader that hasn't been sent yet.
func (qs *questions) join(leader raft.ServerID) *question {
	qs.mu.Lock()
	defer qs.mu.Unlock()

	previous := qs.newest
	if previous != nil && previous.leader == leader && !previous.sent {
		return previous
	}

	qs.newest = &question{leader: leader, done: make(chan struct{})}
	go qs.send(qs.newest, previous)
	return qs.newest
}

// send lets reads join q while the previous question, if any, awaits its answer. Then it calls the leader.
func (qs *questions) send(q, previous *question) {
	defer close(q.done)

	if previous != nil {
		select {
		case <-previous.done:
		case <-time.After(questionDelay):
		}
	}

	qs.mu.Lock()
	q.sent = true
	qs.mu.Unlock()

	ctx, cancel := context.WithTimeout(qs.life, endWait)
	defer cancel()
	q.answer.end, q.answer.lastDeletion, q.answer.index, q.err = qs.peers.LeaderEnd(ctx, q.leader)
}
