package leader

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/compactor"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/membership/voters"
	"chorale/node/recovery"
	"chorale/node/replica/compaction"
	"chorale/node/status/failure"
	"chorale/raftfsm"
	"chorale/raftfsm/members"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

const segmentBytes = 64 << 10

// cluster has the duties of the leader a, with a real state machine and history. It takes the place of Raft, of the
// other voters b and c, and of the non-voter d. All nodes answer, and a test sets what they report.
type cluster struct {
	*Duties
	voters.Raft // nil: a method that cluster doesn't implement panics

	t         *testing.T
	health    map[raft.ServerID]voters.Health
	index     uint64
	deposed   bool
	failures  int      // how many of the next proposals aren't committed
	committed []string // the type of each committed proposal
	transfers []raft.ServerID
	onHealth  func() // if not nil, is called before the leader measures its own health
}

// withCluster runs a test in virtual time. The cluster isn't bootstrapped yet.
func withCluster(t *testing.T, test func(*testing.T, *cluster)) {
	synctest.Test(t, func(t *testing.T) { test(t, newCluster(t)) })
}

func newCluster(t *testing.T) *cluster {
	log := hclog.NewNullLogger()
	topics, recent := topic.NewTable(), tip.New(tip.MinBytes)
	options := segments.Options{FS: disk.NewMem(1).Mount(), Dir: "data", Topics: topics, MaxSealed: 8}
	history := must.Get(segments.Open(options))
	state := raftfsm.New(raftfsm.Options{Topics: topics, Tip: recent, History: history})
	clock := voters.NewClock(time.Now, log)
	space := disk.NewSpaceMonitor(nil, nil, 0, log)

	planner := &compaction.Planner{Enabled: true, FSM: state, History: history, Space: space, Now: time.Now}
	planner.Settings = compactor.DefaultSettings()
	planner.Settings.FanOut = 2

	c := &cluster{t: t, health: map[raft.ServerID]voters.Health{}}
	c.Duties = &Duties{
		Proposer: c,
		ID:       "a",
		Genesis:  func() raftfsm.Genesis { return genesis(1) },
		LogSize:  func() raftfsm.LogSize { return raftfsm.LogSize{Entries: c.index, Bytes: state.LogBytes()} },
		State:    state,
		History:  history,
		Voters:   voters.New(voters.Options{Node: c, Raft: c, ID: "a", Clock: clock, Log: log}),
		Clock:    clock,
		Space:    space,
		Builds:   compaction.NewBuilds(),
		Planner:  planner,
		Pressure: new(compaction.Pressure),
		Source:   recovery.Source{History: history, Tip: recent, Topics: topics},
		Log:      log,

		TopicsPerEntry: 100,
	}
	planner.Members = c.Voters.Storage
	return c
}

func genesis(id byte) raftfsm.Genesis {
	settings := raftfsm.Settings{SegmentBytes: segmentBytes, PayloadLimit: 1 << 20}
	return raftfsm.Genesis{Cluster: raftfsm.ClusterID{id}, Settings: settings}
}

func (c *cluster) apply(entry []byte) error {
	c.index++
	return c.State.Apply(&raft.Log{Index: c.index, Data: entry}).(raftfsm.Result).Err
}

func (c *cluster) Propose(_ context.Context, command any) error {
	if c.failures > 0 {
		c.failures--
		return failure.ErrUnavailable
	}

	c.committed = append(c.committed, fmt.Sprintf("%T", command))
	if err := c.apply(raftfsm.Encode(command)); err != nil {
		return failure.Rejection{Err: err}
	}
	return nil
}

// These methods implement voters.Node and voters.Raft.

func (c *cluster) Members() (members.List, <-chan struct{}) { return nil, nil }
func (c *cluster) View() raftfsm.View                       { return c.State.View() }
func (c *cluster) ListFiles(context.Context, raft.ServerID) {}
func (c *cluster) CommitIndex() uint64                      { return c.index }
func (c *cluster) IsElected() bool                          { return !c.deposed }
func (c *cluster) CheckLeader() error                       { return nil }

func (c *cluster) Health() voters.Health {
	if c.onHealth != nil {
		c.onHealth()
	}
	return c.healthOf(c.ID)
}

func (c *cluster) Ask(_ context.Context, id raft.ServerID, _ raftfsm.Clock) (voters.Health, error) {
	return c.healthOf(id), nil
}

func (c *cluster) Servers() []raft.Server {
	return []raft.Server{{ID: "a"}, {ID: "b"}, {ID: "c"}, {ID: "d", Suffrage: raft.Nonvoter}}
}

func (c *cluster) TransferLeadership(_ context.Context, to raft.ServerID, _ raft.ServerAddress) error {
	c.transfers = append(c.transfers, to)
	return nil
}

func (c *cluster) healthOf(id raft.ServerID) voters.Health {
	h := c.health[id]
	h.Leader = c.ID
	h.Applied = c.index
	h.LogBytes = c.State.LogBytes()
	if id == c.ID {
		h.Disk = c.Space.Status()
	}
	h.Wall = time.Now().UnixNano()
	return h
}

// start runs a duty until stop is called.
func (c *cluster) start(duty func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	running.Go(func() { duty(ctx) })

	return func() {
		cancel()
		running.Wait()
	}
}

// pass lets some seconds pass. The leader collects the reports of all nodes before each.
func (c *cluster) pass(seconds int) {
	for range seconds {
		synctest.Wait()
		c.Voters.Running(c.t.Context())
		time.Sleep(time.Second)
	}
	synctest.Wait()
}

// term runs a duty for a short term of leadership.
func (c *cluster) term(duty func(context.Context)) {
	c.pass(1)
	defer c.start(duty)()
	c.pass(1)
}

// setFree sets the free space of the leader's disk. Its reserve is 100 MiB.
func (c *cluster) setFree(bytes int64) {
	measure := func() (disk.Space, error) { return disk.Space{Free: bytes, Total: 1000 << 20}, nil }
	c.Space = disk.NewSpaceMonitor(measure, c.History.Unwritten, 0, c.Log)
	c.Planner.Space = c.Space
}

// buildSegments bootstraps the cluster, and writes n segments of one message on the leader.
func (c *cluster) buildSegments(n int) (hashes []segments.Hash) {
	must.OK(c.t, c.apply(raftfsm.Encode(genesis(1))))
	for range n {
		var b message.Builder
		b.Add(0, message.Entry{Topic: "a", Draft: message.Draft{Payload: make([]byte, segmentBytes)}})
		batch := b.Encode(nil, message.ProducerID{})
		must.OK(c.t, c.apply(raftfsm.EncodePublish(raftfsm.Clock{Time: 1}, [][]byte{batch})))
		must.Get(c.History.BuildOne())
	}

	for _, f := range c.History.Proposals() {
		hashes = append(hashes, f.Hash)
	}
	return hashes
}

// mergeAll merges all ranges into one store.
func (c *cluster) mergeAll() {
	job := segments.Job{}
	for _, f := range c.History.Manifest().Files {
		job.Inputs = append(job.Inputs, f.Hash)
	}
	must.OK(c.t, c.Propose(c.t.Context(), job))

	active, _ := c.State.Job()
	work := compactor.Work{Pace: func(context.Context, int64) error { return nil }}
	stores := must.Get(compactor.Build(c.t.Context(), c.History, active.Index, job, active.TrimPoint(), work))
	must.OK(c.t, c.Propose(c.t.Context(), c.History.Manifest().Replace(active.Index, job.Inputs, stores)))
}
