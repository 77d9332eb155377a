package consensus

import (
	"errors"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"chorale/node/consensus/raftlog"

	"github.com/hashicorp/raft"
)

// TestKnownLeader checks that a follower that knows its leader before it observes Raft doesn't wait for the next
// election.
func TestKnownLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3)
		if id, _ := nodes[1].Leader(); id != nodes[0].options.ID {
			t.Errorf("got leader %q, want %s", id, nodes[0].options.ID)
		}
	})
}

// TestRemovedDuringOutage checks that a leader stops waiting for a dead follower when that is removed.
func TestRemovedDuringOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3)
		leader, follower := nodes[0], nodes[1]
		waits := func() bool {
			p := &leader.transport.pulses
			p.mu.Lock()
			defer p.mu.Unlock()
			return p.awaited[follower.options.ID] != nil
		}
		follower.stop()
		leader.network.Disconnect(follower.network.LocalAddr())
		nodes[2].network.Disconnect(follower.network.LocalAddr())
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if !waits() {
			t.Fatal("the leader doesn't wait")
		}
		if err := leader.RemoveServer(t.Context(), follower.options.ID); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if waits() {
			t.Error("the leader still waits")
		}
	})
}

// TestQuietSnapshot checks that an idle node takes a snapshot early, unless there is very little to save.
func TestQuietSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNodes(t, 1)[0]

		// Idle, with too little to save.
		for range 5 {
			n.publish(1000)
		}
		time.Sleep(3 * quietChecks * snapshotCheck)
		if n.snapshotCount() > 0 {
			t.Errorf("got a snapshot of less than an eighth of %d bytes", testSnapshotBytes)
		}

		// Enough to save, but never idle for long.
		for range 20 {
			n.publish(1000)
			time.Sleep(quietChecks * snapshotCheck / 2)
		}
		if n.snapshotCount() > 0 {
			t.Error("got a snapshot while messages came")
		}

		// Idle, with enough to save.
		time.Sleep((quietChecks + 2) * snapshotCheck)
		if n.snapshotCount() != 1 {
			t.Errorf("%d snapshots of a quiet node, want 1", n.snapshotCount())
		}
		if bytes := n.fsm.bytes.Load(); bytes > 0 {
			t.Errorf("a start would replay %d bytes", bytes)
		}

		// Still idle, with nothing new.
		time.Sleep(3 * quietChecks * snapshotCheck)
		if n.snapshotCount() != 1 {
			t.Errorf("got %d snapshots without new messages, want 1", n.snapshotCount())
		}
	})
}

func TestLargeSnapshotWaitsForAsMuchLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNodes(t, 1)[0]
		n.options.State.(*lastIndex).topicBytes.Store(3 * testSnapshotBytes)
		for i, want := range []int{0, 0, 1} {
			n.publish(testSnapshotBytes)
			time.Sleep(3 * snapshotCheck)
			if got := n.snapshotCount(); got != want {
				t.Errorf("after %d entries: got %d snapshots, want %d", i+1, got, want)
			}
		}
	})
}

// TestRefusedSnapshotIsRenewed checks that an idle leader takes a snapshot if a follower has a newer one. A former
// leader can have sent it that snapshot, and the follower then accepts neither older entries nor an older snapshot.
func TestRefusedSnapshotIsRenewed(t *testing.T) {
	for refusal, want := range map[error]int{raftlog.ErrOldSnapshot: 1, syscall.ENOSPC: 0} {
		synctest.Test(t, func(t *testing.T) {
			leader := startNodes(t, 1)[0]
			leader.publish(1)
			address, follower := raft.NewInmemTransport("follower")
			leader.network.Connect(address, follower)
			go func() {
				q := <-follower.Consumer()
				q.Respond(nil, errors.New("failed to create snapshot: "+refusal.Error())) // only the text crosses the network
			}()
			q := &raft.InstallSnapshotRequest{Term: leader.Progress().Term}
			_ = leader.transport.InstallSnapshot("follower", address, q, new(raft.InstallSnapshotResponse), nil)
			time.Sleep(3 * snapshotCheck)
			if got := leader.snapshotCount(); got != want {
				t.Errorf("after %q: got %d snapshots, want %d", refusal, got, want)
			}
		})
	}
}

// TestNoSnapshotAheadOfRaft checks that a node takes no snapshot while it has applied more entries than Raft knows.
func TestNoSnapshotAheadOfRaft(t *testing.T) {
	m := New(Options{State: new(lastIndex)}).fsm
	entry := &raft.Log{Index: 1}
	m.applyEarly(entry, 0)
	if _, err := m.Snapshot(); err == nil {
		t.Fatal("the node takes a snapshot that is ahead of Raft")
	}
	m.Apply(entry)
	if _, err := m.Snapshot(); err != nil {
		t.Errorf("a snapshot after Raft has caught up: %v", err)
	}
}
