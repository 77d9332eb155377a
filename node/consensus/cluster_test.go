package consensus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// lastIndex is a state that only knows its newest entry. It takes one batch per entry.
type lastIndex struct {
	index    atomic.Uint64
	restores atomic.Int64

	// Tests set these.
	seq        atomic.Uint64
	topicBytes atomic.Int64
	delay      atomic.Int64 // a time.Duration; see testNode.slowDown
}

func (s *lastIndex) work() { time.Sleep(time.Duration(s.delay.Load())) }

func (s *lastIndex) Apply(l *raft.Log) any {
	s.work()
	s.index.Store(l.Index)
	return raftfsm.Result{Outcomes: make([][]raftfsm.Outcome, 1)}
}

func (s *lastIndex) Restore(io.ReadCloser) error {
	s.work()
	s.restores.Add(1)
	return nil
}

func (s *lastIndex) Persist(raft.SnapshotSink) error {
	s.work()
	return nil
}

func (s *lastIndex) Snapshot() (raft.FSMSnapshot, error) { return s, nil }
func (s *lastIndex) Release()                            {}
func (s *lastIndex) Epochs() raftfsm.Epochs              { return nil }
func (s *lastIndex) LogBytes() int64                     { return 0 }

func (s *lastIndex) View() raftfsm.View {
	return raftfsm.View{Index: s.index.Load(), LastSeq: s.seq.Load(), TopicBytes: s.topicBytes.Load()}
}

// testNode is a Node in memory, without a replica around it. It lives in a synctest bubble, so all times are virtual.
type testNode struct {
	*Node
	t         *testing.T
	id        raft.ServerID
	address   raft.ServerAddress
	state     *lastIndex
	network   *raft.InmemTransport
	snapshots *raft.InmemSnapshotStore
	stop      func()
}

const testSnapshotBytes = 64 << 10

// newNodes returns connected nodes that haven't started. A test can use the transport of one to send any request.
func newNodes(t *testing.T, count int, adjust ...func(*Options)) (nodes []*testNode) {
	for i := range count {
		id := raft.ServerID(fmt.Sprint("n", i))
		n := &testNode{t: t, id: id, state: new(lastIndex), snapshots: raft.NewInmemSnapshotStore()}
		n.address, n.network = raft.NewInmemTransport(raft.ServerAddress(id))
		for _, other := range nodes {
			n.network.Connect(other.address, other.network)
			other.network.Connect(n.address, n.network)
		}

		logs := raft.NewInmemStore()
		o := Options{
			ID: id, Config: DefaultConfig(), Logs: logs, Stable: logs, Snapshots: n.snapshots, Transport: n.network,
			State: n.state, StateBytes: func() int64 { return 0 }, SnapshotBytes: testSnapshotBytes,
			StartID:    members.StartID(i + 1),
			Space:      func() disk.SpaceStatus { return disk.SpaceStatus{} },
			CheckDisks: func(raftfsm.LogSize) error { return nil },
			Now:        func() raftfsm.Clock { return raftfsm.Clock{Time: time.Now().UnixNano()} },
			Fail:       func(err error) { t.Error(err) }, Log: hclog.NewNullLogger(),
		}
		for _, f := range adjust {
			f(&o)
		}

		n.Node = New(o)
		nodes = append(nodes, n)
	}
	return nodes
}

func configurationOf(voters ...*testNode) (c raft.Configuration) {
	for _, n := range voters {
		c.Servers = append(c.Servers, raft.Server{ID: n.id, Address: n.address})
	}
	return c
}

// startNodes starts a cluster, and waits until it has a leader. It returns the leader first.
// The nodes only begin to watch Raft after the election.
func startNodes(t *testing.T, count int, adjust ...func(*Options)) []*testNode {
	nodes := newNodes(t, count, adjust...)
	for _, n := range nodes {
		if err := errors.Join(n.Bootstrap(configurationOf(nodes...)), n.Start()); err != nil {
			t.Fatal(err)
		}
	}
	time.Sleep(10 * time.Second)
	for _, n := range nodes {
		n.run()
	}
	time.Sleep(time.Second)
	synctest.Wait()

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
	batch := b.Encode(nil, message.ProducerID{})
	n.Submit(batch, raftfsm.ForMessages, func(_ []raftfsm.Outcome, err error) { result <- err })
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

// start starts and runs a node from newNodes.
func (n *testNode) start() {
	n.t.Helper()
	n.must(n.Start())
	n.run()
}

func (n *testNode) must(err error) {
	n.t.Helper()
	must.OK(n.t, err)
}

// slowDown sets how long the state takes to apply an entry, and to write or restore a snapshot.
func (n *testNode) slowDown(d time.Duration) { n.state.delay.Store(int64(d)) }

func (n *testNode) header() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.id), Addr: []byte(n.address)}
}

// sendEntries sends a request as the leader of term 1.
func (n *testNode) sendEntries(to *testNode, q raft.AppendEntriesRequest) error {
	q.RPCHeader = n.header()
	q.Term = 1
	return n.transport.AppendEntries(to.id, to.address, &q, new(raft.AppendEntriesResponse))
}

// sendSnapshot sends an empty snapshot as the leader of term 1.
func (n *testNode) sendSnapshot(to *testNode, index uint64) error {
	q := &raft.InstallSnapshotRequest{
		RPCHeader: n.header(), SnapshotVersion: raft.SnapshotVersionMax, Term: 1, LastLogIndex: index, LastLogTerm: 1,
		Configuration: raft.EncodeConfiguration(configurationOf(n)),
	}
	return n.transport.InstallSnapshot(to.id, to.address, q, new(raft.InstallSnapshotResponse), strings.NewReader(""))
}

// An interceptor runs in place of a call with entries or a heartbeat. It can call send to make the real call.
type interceptor func(to raft.ServerID, q *raft.AppendEntriesRequest, send func() error) error

// faultyTransport has no pipelines, so that its interceptor sees all entries.
type faultyTransport struct {
	Transport
	interceptor atomic.Pointer[interceptor]
}

func withFaultyTransport(o *Options) { o.Transport = &faultyTransport{Transport: o.Transport} }

// intercept sets the interceptor of a node that was made withFaultyTransport.
func (n *testNode) intercept(f interceptor) {
	n.options.Transport.(*faultyTransport).interceptor.Store(&f)
}

func (t *faultyTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (t *faultyTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) error {
	send := func() error { return t.Transport.AppendEntries(id, to, q, a) }
	if f := t.interceptor.Load(); f != nil {
		return (*f)(id, q, send)
	}
	return send()
}

const syncTime = 10 * time.Millisecond

// slowLog is a log whose writes take syncTime.
type slowLog struct{ raft.LogStore }

func withSlowLog(o *Options) { o.Logs = slowLog{o.Logs} }

func (l slowLog) StoreLogs(entries []*raft.Log) error {
	time.Sleep(syncTime)
	return l.LogStore.StoreLogs(entries)
}
