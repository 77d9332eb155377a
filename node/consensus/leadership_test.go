package consensus

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"chorale/node/status/failure"

	"github.com/hashicorp/raft"
)

// TestDeposedLeaderIsNotConfirmed delays the answers to a leader's heartbeats until another node has been elected and
// has committed an entry. raft.VerifyLeader would count those answers.
func TestDeposedLeaderIsNotConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3, withFaultyTransport)
		old, next := nodes[0], nodes[1]
		old.must(old.ConfirmRead(t.Context()))

		timeout := DefaultConfig().HeartbeatTimeout
		arrival := time.Now().Add(timeout / 2)
		old.intercept(func(_ raft.ServerID, _ *raft.AppendEntriesRequest, send func() error) error {
			err := send()
			time.Sleep(time.Until(arrival))
			return err
		})
		time.Sleep(timeout / 3) // now each follower has answered a heartbeat

		for _, n := range nodes[1:] {
			n.network.Disconnect(old.address)
		}
		elect := &raft.TimeoutNowRequest{RPCHeader: old.header()}
		old.must(old.network.TimeoutNow(next.id, next.address, elect, new(raft.TimeoutNowResponse)))
		old.network.DisconnectAll()
		synctest.Wait()
		next.publish(1)

		old.must(old.CheckLeader()) // it hasn't noticed
		if err := old.ConfirmRead(t.Context()); !errors.Is(err, failure.ErrUnavailable) {
			t.Errorf("confirming the deposed leader: got %v, want %v", err, failure.ErrUnavailable)
		}
	})
}

// TestLeaderThatCannotCommitStepsDown drops a leader's entries but not its heartbeats, as a wrong MTU does.
func TestLeaderThatCannotCommitStepsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3, withFaultyTransport)
		leader := nodes[0]
		leader.intercept(func(_ raft.ServerID, q *raft.AppendEntriesRequest, send func() error) error {
			if len(q.Entries) > 0 {
				return syscall.ETIMEDOUT
			}
			return send()
		})
		go leader.commit(t.Context(), proposal{})

		time.Sleep(stepDownAfter / 2)
		leader.must(leader.CheckLeader())

		time.Sleep(stepDownAfter)
		if !slices.ContainsFunc(nodes[1:], (*testNode).IsElected) {
			t.Error("no other node has taken over")
		}
	})
}

// TestStuckTransferStopsTheNode offers the leadership twice to a follower whose replication hangs. Raft reports a
// timeout both times, but never ends the second transfer.
func TestStuckTransferStopsTheNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		failed, fail := context.WithCancelCause(t.Context())
		defer fail(nil)
		nodes := startNodes(t, 3, withFaultyTransport, func(o *Options) { o.Fail = fail })
		leader, follower := nodes[0], nodes[1]

		repaired := make(chan struct{})
		leader.intercept(func(to raft.ServerID, q *raft.AppendEntriesRequest, send func() error) error {
			if to == follower.id && len(q.Entries) > 0 {
				<-repaired
			}
			return send()
		})
		leader.publish(1)
		for range 2 {
			synctest.Wait()
			if leader.TransferLeadership(t.Context(), follower.id, follower.address) == nil {
				t.Error("a transfer has succeeded")
			}
		}

		for start := time.Now(); time.Since(start) < 2*transferWait; time.Sleep(time.Second) {
			if _, err := leader.commit(t.Context(), proposal{}); !errors.Is(err, raft.ErrLeadershipTransferInProgress) {
				t.Errorf("got %v: if Raft now ends such a transfer, delete checkTransfer", err)
			}
		}
		if err := context.Cause(failed); !errors.Is(err, ErrTransferStuck) {
			t.Errorf("the node's failure is %v, want %v", err, ErrTransferStuck)
		}

		close(repaired) // let Raft's goroutines end
		time.Sleep(time.Second)
	})
}
