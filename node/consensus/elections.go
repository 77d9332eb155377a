package consensus

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"chorale/internal/wait"

	"github.com/hashicorp/raft"
)

// This file makes a failover take little more than one election timeout.
//
// A busy leader needs a long timeout, and its publishers need a short failover. With hashicorp/raft 1.8.0 alone, a
// failover takes up to five timeouts. A follower looks at the time of its last contact only every one to two timeouts,
// so it notices a dead leader after one to three. If it is the first to notice, the other follower refuses its
// pre-vote, and it waits for one to two more. With a timeout of 500 ms, we measured 1.4 to 2.0 s.
//
// Raft still decides whether to begin an election, and who wins it.

// A follower begins an election up to 1/jitterShare of a timeout late. Followers that begin together split the vote.
const jitterShare = 5

// watchContact makes Raft look at the time of its last contact as soon as the timeout has passed.
func (n *Node) watchContact(ctx context.Context) {
	timeout := n.options.Config.HeartbeatTimeout
	contact := time.Now()

	for wait.Sleep(ctx, time.Until(contact.Add(timeout+rand.N(timeout/jitterShare)))) {
		if last := n.running().LastContact(); last.After(contact) {
			contact = last
			continue
		}

		if n.running().State() == raft.Follower {
			if err := n.fireHeartbeatTimer(); err != nil {
				n.log.Warn("an election may begin late", "error", err)
			}
		}
		contact = time.Now()
	}
}

// fireHeartbeatTimer leaves Raft's settings as they are. Raft fires that timer whenever the timeout gets shorter.
func (n *Node) fireHeartbeatTimer() error {
	n.reconfiguring.Lock()
	defer n.reconfiguring.Unlock()

	usual := n.running().ReloadableConfig()
	if usual.HeartbeatTimeout == never {
		// This node must not start elections; see allowElections. If it hasn't heard from a leader yet, its last contact
		// is the zero time, and Raft would find that even this timeout has passed.
		return nil
	}

	longer := usual
	longer.HeartbeatTimeout++
	longer.ElectionTimeout++
	return errors.Join(n.running().ReloadConfig(longer), n.running().ReloadConfig(usual))
}

// preVoteRetry returns when a refused pre-vote is worth repeating. By then, the other followers have noticed a dead
// leader too. Their last heartbeats are up to a fifth of a timeout apart, and the jitter adds to that.
func preVoteRetry(timeout time.Duration) time.Duration { return timeout/5 + timeout/jitterShare }

// RequestPreVote implements raft.WithPreVote. It repeats a refused request once. A pre-vote asks whether a node would
// vote for this one, without raising the term. A muted node doesn't ask, because it wants another node to lead.
func (t *raftTransport) RequestPreVote(
	id raft.ServerID, to raft.ServerAddress, q *raft.RequestPreVoteRequest, a *raft.RequestPreVoteResponse,
) error {
	ask := func() error {
		if err := t.muted(); err != nil {
			return err
		}
		return t.Transport.RequestPreVote(id, to, q, a)
	}
	if err := ask(); err != nil || a.Granted || a.Term > q.Term {
		return err
	}

	select {
	case <-time.After(t.preVoteRetry):
		return ask()
	case <-t.closed:
		return nil
	}
}
