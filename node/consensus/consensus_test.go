package consensus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/node/consensus/raftlog"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// lastIndex is a state that only knows its newest entry. It takes one batch per entry.
type lastIndex struct {
	raft.FSM
	index      atomic.Uint64
	topicBytes atomic.Int64
}

func (s *lastIndex) Apply(l *raft.Log) any {
	s.index.Store(l.Index)
	return raftfsm.Result{Outcomes: make([][]raftfsm.Outcome, 1)}
}

func (s *lastIndex) Snapshot() (raft.FSMSnapshot, error) { return state{}, nil }
func (s *lastIndex) Epochs() raftfsm.Epochs              { return nil }
func (s *lastIndex) View() raftfsm.View {
	return raftfsm.View{Index: s.index.Load(), TopicBytes: s.topicBytes.Load()}
}

// testNode is a Node in memory, without a replica around it.
type testNode struct {
	*Node
	t         *testing.T
	network   *raft.InmemTransport
	snapshots *raft.InmemSnapshotStore
	stop      func()
}

const testSnapshotBytes = 64 << 10

// startNodes starts a cluster in a synctest bubble, and waits until it has a leader. It returns the leader first.
// The nodes only begin to watch Raft after the election.
func startNodes(t *testing.T, count int) []*testNode {
	var nodes []*testNode
	var servers []raft.Server
	for i := range count {
		id := raft.ServerID(fmt.Sprint("n", i))
		address, network := raft.NewInmemTransport(raft.ServerAddress(id))
		for _, other := range nodes {
			network.Connect(other.network.LocalAddr(), other.network)
			other.network.Connect(address, network)
		}
		logs := raft.NewInmemStore()
		n := &testNode{t: t, network: network, snapshots: raft.NewInmemSnapshotStore()}
		n.Node = New(Options{
			ID: id, Config: DefaultConfig(), Logs: logs, Stable: logs, Snapshots: n.snapshots, Transport: network,
			State: new(lastIndex), StateBytes: func() int64 { return 0 }, SnapshotBytes: testSnapshotBytes,
			Run:   members.Run(i + 1),
			Space: func() disk.SpaceStatus { return disk.SpaceStatus{} },
			Now:   func() raftfsm.Clock { return raftfsm.Clock{Time: time.Now().UnixNano()} },
			Fail:  func(err error) { t.Error(err) }, Log: hclog.NewNullLogger(),
		})
		nodes = append(nodes, n)
		servers = append(servers, raft.Server{ID: id, Address: address})
	}
	for _, n := range nodes {
		if err := errors.Join(n.Bootstrap(raft.Configuration{Servers: servers}), n.Start()); err != nil {
			t.Fatal(err)
		}
	}
	time.Sleep(10 * time.Second)
	for _, n := range nodes {
		n.run()
	}
	time.Sleep(time.Second)
	leader := slices.IndexFunc(nodes, func(n *testNode) bool { return n.CheckLeader() == nil })
	if leader < 0 {
		t.Fatal("no leader")
	}
	nodes[0], nodes[leader] = nodes[leader], nodes[0]
	return nodes
}

// run runs the node until n.stop is called or the test ends.
func (n *testNode) run() {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		n.Run(ctx, Term{TakeOver: func(context.Context) bool { return true }, Lead: func(context.Context) {}})
	})
	n.stop = sync.OnceFunc(func() {
		cancel()
		n.Drain(false)
		n.Shutdown()
		running.Wait()
	})
	n.t.Cleanup(n.stop)
}

func (n *testNode) publish(payloadBytes int) {
	n.t.Helper()
	var b message.Builder
	b.Add(0, message.Entry{Topic: "a/b/c", Draft: message.Draft{Payload: make([]byte, payloadBytes)}})
	result := make(chan error, 1)
	n.Submit(b.Encode(nil, message.ProducerID{}), func(_ []raftfsm.Outcome, err error) { result <- err })
	if err := <-result; err != nil {
		n.t.Fatal(err)
	}
}

func (n *testNode) snapshotCount() int {
	list, err := n.snapshots.List()
	if err != nil {
		n.t.Fatal(err)
	}
	return len(list)
}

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
		for range 5 {
			n.publish(1000)
		}
		time.Sleep(3 * quietChecks * snapshotCheck)
		if n.snapshotCount() > 0 {
			t.Errorf("got a snapshot of less than an eighth of %d bytes", testSnapshotBytes)
		}
		for range 20 {
			n.publish(1000)
			time.Sleep(quietChecks * snapshotCheck / 2)
		}
		if n.snapshotCount() > 0 {
			t.Error("got a snapshot while messages came")
		}
		time.Sleep((quietChecks + 2) * snapshotCheck)
		if n.snapshotCount() != 1 {
			t.Errorf("%d snapshots of a quiet node, want 1", n.snapshotCount())
		}
		if bytes := n.fsm.bytes.Load(); bytes > 0 {
			t.Errorf("a start would replay %d bytes", bytes)
		}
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
