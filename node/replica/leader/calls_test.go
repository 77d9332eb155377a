package leader

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/node/consensus"
	"chorale/node/status/failure"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// startPair starts two voters with real Raft, in a synctest bubble. It returns their calls, and a function that
// disconnects them.
func startPair(t *testing.T) (leader, follower *Calls, disconnect func()) {
	_, a := raft.NewInmemTransport("a")
	_, b := raft.NewInmemTransport("b")
	a.Connect("b", b)
	b.Connect("a", a)

	leader, follower = startVoter(t, a, 1), startVoter(t, b, 2)
	must.Eventually(t, "a leader", func() bool {
		leader, follower = follower, leader
		return leader.raft.CheckLeader() == nil
	})
	return leader, follower, func() {
		a.DisconnectAll()
		b.DisconnectAll()
	}
}

func startVoter(t *testing.T, network consensus.Transport, startID members.StartID) *Calls {
	d, logs := newCluster(t).Duties, raft.NewInmemStore()
	node := consensus.New(consensus.Options{
		ID:            raft.ServerID(network.LocalAddr()),
		StartID:       startID,
		Config:        consensus.DefaultConfig(),
		Logs:          logs,
		Stable:        logs,
		Snapshots:     raft.NewInmemSnapshotStore(),
		Transport:     network,
		State:         d.State,
		StateBytes:    func() int64 { return 0 },
		SnapshotBytes: 1 << 30,
		Space:         d.Space.Status,
		CheckDisks:    d.CheckDisks,
		Now:           d.Clock.Now,
		Fail:          func(err error) { t.Error(err) },
		Log:           d.Log,
	})
	d.Proposer = node

	servers := []raft.Server{{ID: "a", Address: "a"}, {ID: "b", Address: "b"}}
	must.OK(t, node.Bootstrap(raft.Configuration{Servers: servers}))
	must.OK(t, node.Start())
	go node.Run(t.Context(), consensus.Term{TakeOver: d.TakeOver, Lead: func(context.Context) {}})
	t.Cleanup(func() {
		node.Drain(false)
		node.Shutdown()
		time.Sleep(time.Minute) // for the timeouts of the transport
	})
	return NewCalls(node, d)
}

func errorOf[V any](_ V, err error) error { return err }

// reads has the calls that answer from the leader's own state.
var reads = map[string]func(context.Context, *Calls) error{
	"End":       func(ctx context.Context, c *Calls) error { return errorOf(c.End(ctx, EndRequest{})) },
	"Retention": func(ctx context.Context, c *Calls) error { return errorOf(c.Retention(ctx)) },
	"Producer":  func(ctx context.Context, c *Calls) error { return errorOf(c.Producer(ctx, message.ProducerID{1})) },
	"Preview":   func(ctx context.Context, c *Calls) error { return errorOf(c.Preview(ctx, retention.Rule{Filter: "a"})) },
	"PreviewDeletion": func(ctx context.Context, c *Calls) error {
		return errorOf(c.PreviewDeletion(ctx, raftfsm.Delete{Filter: "a"}))
	},
}

// TestDisconnectedLeaderAnswersNoRead asks a leader that hasn't noticed yet that it has lost its majority. Another node
// could have been elected, so its state may be stale.
func TestDisconnectedLeaderAnswersNoRead(t *testing.T) {
	for name, read := range reads {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				leader, follower, disconnect := startPair(t)
				must.OK(t, read(t.Context(), leader))
				must.Fail(t, read(t.Context(), follower), failure.ErrNotLeader)

				synctest.Wait()
				disconnect()
				must.OK(t, leader.raft.CheckLeader())
				must.Fail(t, read(t.Context(), leader), failure.ErrUnavailable)
			})
		})
	}
}

func TestChangeSettings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower, _ := startPair(t)
		change := func(ctx context.Context, c *Calls, bytes int64) error {
			return errorOf(c.ChangeSettings(ctx, raftfsm.Settings{SegmentBytes: bytes}))
		}
		must.OK(t, change(t.Context(), leader, 1<<20))

		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		if change(canceled, leader, 2<<20) == nil {
			t.Error("a change succeeded after its caller had given up")
		}
		must.Fail(t, change(t.Context(), leader, -1), failure.ErrInvalid)
		must.Fail(t, change(t.Context(), follower, 2<<20), failure.ErrNotLeader)
		must.Equal(t, leader.state.Settings().SegmentBytes, 1<<20)
	})
}

func TestOpenProducerFencesLowerInstances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, _, _ := startPair(t)
		open := func(instance uint64) error {
			var tenant access.ID
			return errorOf(leader.OpenProducer(t.Context(), message.ProducerID{1}, tenant, instance))
		}

		must.OK(t, open(1))
		must.OK(t, open(2))
		must.OK(t, open(2)) // a retry
		must.Fail(t, open(1), raftfsm.ErrFenced)
	})
}

// TestOperatorActsOnFullDisks checks that full disks block neither a deletion nor its audit record.
func TestOperatorActsOnFullDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, _, _ := startPair(t)
		c := leader.duties.Voters.Node.(*cluster)
		c.setFree(1 << 20)
		c.pass(1)
		must.Fail(t, leader.Audit(t.Context(), []byte("{}"), raftfsm.ForMessages), consensus.ErrDisksFull)

		must.OK(t, leader.Audit(t.Context(), []byte("{}"), raftfsm.ForEmergencyAudit))
		must.OK(t, errorOf(leader.Delete(t.Context(), raftfsm.Delete{Filter: "a", Announce: true})))
		must.Equal(t, must.Get(leader.End(t.Context(), EndRequest{})), 2)
	})
}
