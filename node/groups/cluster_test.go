package groups

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/internal/wait"
	"chorale/node/replica/registers"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/raft"
)

const (
	name = "shop/billing"
	// followerLag is how much later than the leader the follower applies each entry.
	followerLag = 30 * time.Millisecond
)

var filters = []string{"orders/**"}

// cluster has the state machines of a leader and of a follower, without Raft. It needs a synctest bubble.
type cluster struct {
	t                *testing.T
	leader, follower *Groups
	jump             atomic.Int64  // of the clocks, in ns
	unhandled        atomic.Bool   // all slots have unhandled messages
	unreadable       atomic.Bool   // the nodes can't find that out
	stalled          atomic.Bool   // barriers fail, but reads succeed
	end              atomic.Uint64 // of the stream

	mu       sync.Mutex
	state    *raftfsm.FSM // the leader's
	entries  uint64
	replicas chan func()
	behind   *raftfsm.FSM
}

func inCluster(t *testing.T, slots int, test func(c *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{t: t, state: newFSM(t), behind: newFSM(t), replicas: make(chan func(), 10_000)}
		go func() {
			for apply := range c.replicas {
				apply()
			}
		}()
		t.Cleanup(func() {
			close(c.replicas)
			time.Sleep(time.Second)
		})
		c.apply(raftfsm.Encode(raftfsm.Genesis{
			Cluster: raftfsm.ClusterID{1}, Settings: raftfsm.Settings{SegmentBytes: 1 << 20, PayloadLimit: 1 << 20},
			ProducerRetention: 1000,
		}))
		c.leader, c.follower = c.node("leader", c.state), c.node("follower", c.behind)
		c.create(slots)
		test(c)
	})
}

func newFSM(t *testing.T) *raftfsm.FSM {
	topics := topic.NewTable()
	history, err := segments.Open(segments.Options{FS: disk.NewMem(1), Dir: "data", Topics: topics, MaxSealed: 2})
	if err != nil {
		t.Fatal(err)
	}
	return raftfsm.New(raftfsm.Options{Topics: topics, Tip: tip.New(1 << 20), History: history})
}

func (c *cluster) node(id string, state *raftfsm.FSM) *Groups {
	return New(Options{
		Node: id, Write: c.write, Barrier: c.barrier, Deletions: state,
		Now:    func() time.Time { return time.Now().Add(time.Duration(c.jump.Load())) },
		Uptime: func() time.Duration { return 0 },
		Registers: registers.Table{
			Source:        state,
			LeaderVersion: func(context.Context) (uint64, error) { return c.state.Registers().Version(), nil },
		},
	})
}

func (c *cluster) apply(data []byte) raftfsm.Result {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries++
	entry, due := &raft.Log{Index: c.entries, Data: data}, time.Now().Add(followerLag)
	c.replicas <- func() {
		time.Sleep(time.Until(due))
		c.behind.Apply(entry)
	}
	return c.state.Apply(entry).(raftfsm.Result)
}

func (c *cluster) write(_ context.Context, entries []message.Entry) (raftfsm.Outcome, error) {
	var b message.Builder
	b.Add(0, entries...)
	r := c.apply(raftfsm.EncodePublish(raftfsm.Clock{Time: 1, Uptime: 1}, [][]byte{b.Encode(nil, message.ProducerID{})}))
	if r.Err != nil {
		return raftfsm.Outcome{}, r.Err
	}
	return r.Outcomes[0][0], nil
}

func (c *cluster) barrier(context.Context) error {
	if c.stalled.Load() {
		return context.DeadlineExceeded
	}
	return nil
}

func anybody(Group) error { return nil }

func position(seq uint64) verify.Position {
	return verify.Position{Cluster: "c", Seq: seq, Filters: filters}
}

func (c *cluster) must(err error) {
	c.t.Helper()
	must.OK(c.t, err)
}

func (c *cluster) create(slots int) {
	config := Config{Name: name, Layout: Layout{Filters: filters, Slots: slots}}
	c.must(c.leader.Ensure(c.t.Context(), c.write, anybody, config,
		func() (verify.Position, error) { return position(0), nil }))
}

// client is a member whose events a test reads.
type client struct {
	*Membership
	c      *cluster
	leases map[int]uint64
	stop   context.CancelFunc
	ended  chan error
}

func (c *cluster) join(at *Groups, id string, leases map[int]uint64) *client {
	c.t.Helper()
	return c.joinWith(at, Join{ID: id, Leases: leases})
}

func (c *cluster) joinWith(at *Groups, j Join) *client {
	c.t.Helper()
	j.Group, j.Timeout = name, DefaultTimeout
	j.FindStart = func([]string) (verify.Position, error) { return verify.Position{Seq: c.end.Load()}, nil } // the tip
	j.AwaitMessage = func(ctx context.Context, _ Group, _ int, _ verify.Position) error {
		if c.unreadable.Load() {
			return errors.New("unreadable")
		}
		wait.Until(ctx, 100*time.Millisecond, c.unhandled.Load)
		return ctx.Err()
	}
	m, err := at.Join(c.t.Context(), c.write, anybody, j)
	c.must(err)
	ctx, stop := context.WithCancel(c.t.Context())
	k := &client{Membership: m, c: c, leases: map[int]uint64{}, stop: stop, ended: make(chan error, 1)}
	done := make(chan struct{})
	go func() {
		defer close(done)
		k.ended <- m.Run(ctx)
	}()
	c.t.Cleanup(func() { <-done })
	return k
}

// expect lets time pass, and compares the member's events by slot, such as "0:Leased@7 1:Lost".
func (k *client) expect(after time.Duration, want string) {
	k.c.t.Helper()
	time.Sleep(after)
	synctest.Wait()
	bySlot := make([]string, topic.MaxSlots)
	for e, ok := k.NextEvent(); ok; e, ok = k.NextEvent() {
		kind := []string{"", "Leased", "Release", "Renew", "Lost"}[e.Kind]
		bySlot[e.Slot.Number] += fmt.Sprintf(" %d:%s", e.Slot.Number, kind)
		if e.Kind == Leased {
			k.leases[e.Slot.Number] = e.Lease
			bySlot[e.Slot.Number] += fmt.Sprint("@", e.Slot.Position.Seq)
		}
	}
	if got := strings.TrimSpace(strings.Join(bySlot, "")); got != want {
		k.c.t.Fatalf("member %s got the events %q, want %q", k.ID, got, want)
	}
}

// commit moves a slot from one seq to another, with one output.
func (k *client) commit(at *Groups, slot int, from, to uint64, release bool) (Committed, error) {
	return at.Commit(k.c.t.Context(), k.c.write, anybody, Commit{
		Group: name, Slot: slot, Lease: k.leases[slot], Position: new(position(to)), After: &from,
		Messages: []message.Entry{{Topic: "out"}}, Release: release,
	})
}

// hangUp ends the member's call.
func (k *client) hangUp(leave bool) {
	k.stop()
	<-k.ended
	k.Close(k.c.t.Context(), leave)
}
