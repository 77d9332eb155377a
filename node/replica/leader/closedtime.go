package leader

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/node/consensus"
	"chorale/node/status/failure"
)

// This file makes the answer about a time final. CockroachDB calls that a closed timestamp, and Spanner safe time.
//
// The problem: a message gets its time before it is committed. Suppose that message 8 gets 12:00:00.000, and is
// committed 2 ms later. In between, a read until 12:00:00.001 ends at seq 7. The next read starts after that time, so
// neither has message 8. The same happens if the client's clock is fast, or if the next leader's clock is slow.
//
// The rule: a read at the time t goes on when t is closed, which means that no further message can get an earlier time.
//  1. The replicated state has the time of the last publish entry, and gives no message an earlier one, whoever leads.
//     If that has reached t, nothing is left to do. On a busy stream, this covers all but the last milliseconds.
//  2. If t is more than maxSetBack ago, no leader's clock will show it again. Only an entry that is already on its way
//     can have an earlier time, so the leader waits for those. It writes nothing.
//  3. Otherwise the leader waits until its clock has reached t, and commits an entry. Then the first case applies.
//     Full disks refuse that entry, so the read fails until the second case applies.
//
// So the rule fails only if the cluster's time goes back by more than maxSetBack, which takes a wrong clock that a
// majority doesn't outvote. raftfsm/DESIGN.md has the reasons.

// maxSetBack is how far the clock of a later leader can be behind that of this one. Each is within Tolerance of the
// clocks of a majority, and two majorities share a voter. The third Tolerance allows for delays: that of a comparison
// of the clocks, and that of a follower's request, whose term report only rules out the leaders from before it was
// sent.
const maxSetBack = 3 * voters.Tolerance

// closeTime is like ConfirmReadOf, but the state then also has all messages that will ever have a time before t.
func (c *Calls) closeTime(ctx context.Context, t int64, report consensus.TermReport) error {
	if err := c.raft.CheckLeader(); err != nil {
		return err
	}

	committed := false // an entry from after the request has shown that this node leads
	for {
		now := c.duties.Clock.Now()
		age := time.Duration(now.Time - t)

		switch closed := c.state.IsClosed(t, now); {
		case closed && committed:
			return nil
		case closed:
			return c.raft.ConfirmReadOf(ctx, report)
		case age > maxSetBack:
			if err := c.raft.AwaitProposals(ctx); err != nil {
				return notClosed(err)
			}
			return c.raft.ConfirmReadOf(ctx, report)
		case age < 0:
			if !wait.Sleep(ctx, -age) {
				return notClosed(fmt.Errorf("its clock is %v behind that time", -age.Round(time.Millisecond)))
			}
		default:
			if err := c.raft.CloseTime(ctx); err != nil {
				return notClosed(err)
			}
			committed = true // but the clock may have been adjusted meanwhile, so check again
		}
	}
}

// notClosed doesn't wrap its cause, which can be failure.ErrUnknown: it is always safe to repeat a read.
func notClosed(cause error) error {
	if errors.Is(cause, consensus.ErrDisksFull) {
		return fmt.Errorf("%w: a read that starts or ends at a time in the last %v needs a write to the disks: "+
			"use an earlier time or a seq, or read up to the newest message (--until-tip). The write was refused: %v",
			failure.ErrUnavailable, maxSetBack, cause)
	}
	return fmt.Errorf("%w: the leader could not guarantee that the read is complete up to its end time: %v",
		failure.ErrUnavailable, cause)
}
