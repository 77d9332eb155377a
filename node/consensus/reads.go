package consensus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"chorale/internal/wait"
	"chorale/node/status/failure"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// This file lets the leader answer a current read without writing to the log. It is Raft's ReadIndex (Ongaro,
// "Consensus: Bridging Theory and Practice", section 6.4), and relies on no clock.
//
// The problem: a read must see every entry that was committed before it began. But a leader may have been replaced
// without knowing it, and a new leader doesn't know yet what its predecessor has committed.
//
// The rule: the leader of term T answers if both conditions hold.
//  1. It has applied an entry of term T, and all commands up to its commit index from after the read began.
//  2. Each of a majority of the voters was in no later term than T, at some moment after the read began. The leader
//     knows that of itself. Another voter shows it by accepting a heartbeat that was sent after the read began. The
//     follower that serves the read shows it in its request (a TermReport).
//
// Why that is enough: a node stores a term before it votes in it, and its term never falls. Two majorities share a
// voter. So by condition 2, no later leader was elected before the read began. What was committed by then was committed
// in term T or earlier, and condition 1 covers that.
//
// For example, A leads in term 5, and a read begins on B. Then B finds itself in term 5, and sends that with its
// request. A is still in term 5, too. C can't have won term 6 without one of them, so A answers at once. The read takes
// one round trip. With five voters, A also needs one heartbeat.
//
// The hard cases:
//   - Late answers. B accepts a heartbeat, and A is paused before the answer arrives. B and C elect C, which commits a
//     message. If a read on A counted that answer, it would miss the message. So a heartbeat only counts for the reads
//     that began before it was sent (confirmations). A TermReport only counts for its own request. Delays then do no
//     harm, and neither do repeats, because each voter counts once.
//   - A new term. A commits entry 9 and fails. B wins with entry 9 in its log, but with commit index 8. B's first entry
//     follows all that earlier leaders have committed, which is why condition 1 waits for it.
//   - Transfers. The successor doesn't wait for a timeout, which would break a lease. But it needs a majority's votes
//     in a later term, like any other candidate.
//   - Changes of the voters. The leader counts in its newest configuration, from after the read began. Raft changes one
//     voter at a time, and only after it has committed the previous change and an entry of the term. The next leader
//     has all committed entries. So it was elected in that configuration, or in one that differs by one voter. Their
//     majorities still share a voter. A leader that is giving up its vote doesn't count itself.
//   - Non-voters. An election doesn't need them, so their terms prove nothing. They never count.
//   - Reused IDs. B votes in term 6, and is replaced by an empty node with its ID. That node would accept a heartbeat
//     of term 5, as if B's term had fallen. So a node confirms nothing until it has the entry that added it (mayVote).
//     If a later leader wrote that entry, the node then has a later term. If A or an earlier leader wrote it, the old B
//     was removed first, and had no part in replacing A. But it may still run in term 5 while the new B votes in term
//     6. So a TermReport only counts if the member list has its start ID, which leader.Calls.End checks.
//   - Copies of a data directory. A copy has an old term, too. It confirms nothing for as long as it may not vote.
//
// Tests: reads_test.go has these cases, and the simulation checks loads on all nodes (jepsen/sim/loads.go).

var errTermEnded = errors.New("it has lost the leadership, or hasn't taken over yet")

// A TermReport says that a node was in a term after a read began. The zero value says nothing.
type TermReport struct {
	ID      raft.ServerID
	StartID members.StartID
	Term    uint64
}

// TermReport returns what this node can confirm to the leader. It is only valid for reads that began before the call.
func (n *Node) TermReport() TermReport {
	if !n.mayVote() {
		return TermReport{}
	}
	return TermReport{ID: n.options.ID, StartID: n.options.StartID, Term: n.running().CurrentTerm()}
}

// ConfirmRead returns nil if this node leads, and has applied everything that was committed before the call. The node
// can then answer for the cluster. It writes nothing, and doesn't wait for uncommitted proposals; see CommitBarrier.
// Errors wrap failure.ErrUnavailable.
func (n *Node) ConfirmRead(ctx context.Context) error { return n.ConfirmReadOf(ctx, TermReport{}) }

// ConfirmReadOf is ConfirmRead for the read of another node. It covers what was committed before that node made report.
// The caller must have checked report.StartID.
func (n *Node) ConfirmReadOf(ctx context.Context, report TermReport) error {
	if err := n.CheckLeader(); err != nil {
		return err
	}

	// Wait for committed entries even if they aren't acknowledged yet: a client may have read them from a follower.
	r := n.running()
	term := r.CurrentTerm()
	err := n.committer.awaitApplied(ctx, position{r.CommitIndex(), term})
	if err == nil {
		err = n.awaitMajority(ctx, term, report)
	}

	if err != nil {
		return fmt.Errorf("%w: this node could not confirm that it is the leader: %w", failure.ErrUnavailable, err)
	}
	return nil
}

// awaitApplied waits for condition 1. It fails if no entry of the term is applied.
func (c *committer) awaitApplied(ctx context.Context, commit position) error {
	for {
		c.mu.Lock()
		applied := c.applied
		pending := c.pending
		finished := c.finished
		c.mu.Unlock()

		switch {
		case applied.term != commit.term:
			return errTermEnded
		case applied.index >= commit.index:
			return nil
		case pending == 0:
			// All commands of the term pass the committer. So the rest are Raft's own entries, such as a change of voters.
			return nil
		case !wait.For(ctx, finished):
			return ctx.Err()
		}
	}
}

// hedgeAfter is how long a read waits for a bare majority, before it asks all voters.
const hedgeAfter = time.Millisecond

// awaitMajority waits for condition 2.
func (n *Node) awaitMajority(ctx context.Context, term uint64, report TermReport) error {
	heartbeats := &n.transport.confirmations
	read := heartbeats.beginRead()

	missing := slices.DeleteFunc(slices.Clone(n.Servers()), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
	minority := (len(missing) - 1) / 2
	hasConfirmed := func(s raft.Server) bool {
		hasReported := report.ID == s.ID && report.Term == term
		return s.ID == n.options.ID || hasReported || heartbeats.confirms(s.ID, read)
	}

	var hedge <-chan time.Time
	for askAll := false; ; {
		answered := heartbeats.nextAnswer()
		leaderChanged := n.leadership.nextChange()
		missing = slices.DeleteFunc(missing, hasConfirmed)

		// Check the term last. It also shows that the configuration and the heartbeats weren't those of a later term.
		if !n.IsElected() || n.running().CurrentTerm() != term {
			return errTermEnded
		}
		if len(missing) <= minority {
			return nil
		}

		// A majority is enough. Ask the voters that have answered last, and the others only if that takes long.
		asked := missing
		if !askAll {
			heartbeats.sortByPromise(missing)
			asked = missing[:len(missing)-minority]
			if hedge == nil {
				hedge = time.After(hedgeAfter)
			}
		}
		for _, voter := range asked {
			heartbeats.request(voter.ID, read, func() { n.sendHeartbeat(voter, term) })
		}
		select {
		case <-hedge:
			askAll = true
		case <-answered:
		case <-leaderChanged:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// sendHeartbeat sends a heartbeat like those of Raft. The transport records the result.
func (n *Node) sendHeartbeat(to raft.Server, term uint64) {
	t := n.transport
	header := raft.RPCHeader{
		ProtocolVersion: n.options.Config.ProtocolVersion,
		ID:              []byte(n.options.ID),
		Addr:            t.EncodePeer(n.options.ID, t.LocalAddr()),
	}
	q := &raft.AppendEntriesRequest{RPCHeader: header, Term: term}
	_ = t.AppendEntries(to.ID, to.Address, q, new(raft.AppendEntriesResponse))
}
