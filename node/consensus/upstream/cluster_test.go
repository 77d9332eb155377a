package upstream

import (
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// node is the plain library with its default settings, and with its own stores and transport in memory. A test can
// only delay calls, or let writes fail. A node lives in a synctest bubble, so all times are virtual.
type node struct {
	*raft.Raft
	t       *testing.T
	server  raft.Server
	state   *raft.MockFSM
	log     *logStore
	network *transport
}

// newNodes returns connected nodes that haven't started. A test can send any request in the name of one.
func newNodes(t *testing.T, count int) (nodes []*node) {
	for i := range count {
		address, network := raft.NewInmemTransport(raft.ServerAddress(fmt.Sprint("n", i)))
		for _, other := range nodes {
			network.Connect(other.server.Address, other.network.InmemTransport)
			other.network.Connect(address, network)
		}

		nodes = append(nodes, &node{
			t:       t,
			server:  raft.Server{ID: raft.ServerID(address), Address: address},
			state:   new(raft.MockFSM),
			log:     &logStore{InmemStore: raft.NewInmemStore()},
			network: &transport{InmemTransport: network},
		})
	}
	return nodes
}

func (n *node) start() {
	config := raft.DefaultConfig()
	config.LocalID, config.LogOutput = n.server.ID, io.Discard

	var err error
	n.Raft, err = raft.NewRaft(config, n.state, n.log, n.log, raft.NewInmemSnapshotStore(), n.network)
	check(n.t, err)
	n.t.Cleanup(func() { check(n.t, n.Shutdown().Error()) })
}

// startCluster starts voters, and makes the first one their leader.
func startCluster(t *testing.T, count int) []*node {
	nodes := newNodes(t, count)
	var voters raft.Configuration
	for _, n := range nodes {
		voters.Servers = append(voters.Servers, n.server)
	}
	for _, n := range nodes {
		n.start()
		check(t, n.BootstrapCluster(voters).Error())
	}

	nodes[0].elect()
	time.Sleep(time.Second) // until all nodes know the commit index
	synctest.Wait()
	return nodes
}

// startFollower starts one empty node. The test plays its leaders through the other one.
func startFollower(t *testing.T) (follower, leader *node) {
	nodes := newNodes(t, 2)
	nodes[0].start()
	return nodes[0], nodes[1]
}

// elect lets the node start an election at once, as a delayed request of a leadership transfer does.
func (n *node) elect() {
	_, sender := raft.NewInmemTransport("")
	sender.Connect(n.server.Address, n.network.InmemTransport)
	request := &raft.TimeoutNowRequest{RPCHeader: n.header()}
	check(n.t, sender.TimeoutNow(n.server.ID, n.server.Address, request, new(raft.TimeoutNowResponse)))

	synctest.Wait()
	if n.State() != raft.Leader {
		n.t.Fatalf("%s wasn't elected", n.server.ID)
	}
}

func (n *node) disconnect(others ...*node) {
	for _, other := range others {
		n.network.Disconnect(other.server.Address)
		other.network.Disconnect(n.server.Address)
	}
}

func (n *node) header() raft.RPCHeader {
	return raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.server.ID), Addr: []byte(n.server.Address),
	}
}

// sendEntries sends a request, and waits until the receiver has applied what it takes for committed.
func (n *node) sendEntries(to *node, q raft.AppendEntriesRequest) {
	q.RPCHeader = n.header()
	check(n.t, n.network.AppendEntries(to.server.ID, to.server.Address, &q, new(raft.AppendEntriesResponse)))
	synctest.Wait()
}

// sendSnapshot sends the snapshot of an empty state, as the leader of term 1.
func (n *node) sendSnapshot(to *node, index uint64) error {
	const emptyList = "\x90" // in MessagePack, which raft.MockFSM reads
	q := &raft.InstallSnapshotRequest{
		RPCHeader: n.header(), SnapshotVersion: raft.SnapshotVersionMax, Term: 1, LastLogIndex: index, LastLogTerm: 1,
		Configuration: raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{n.server, to.server}}),
		Size:          int64(len(emptyList)),
	}
	return n.network.InstallSnapshot(to.server.ID, to.server.Address, q, new(raft.InstallSnapshotResponse),
		strings.NewReader(emptyList))
}

// pause is a place in the code at which a test can delay goroutines.
type pause struct{ resumed atomic.Pointer[chan struct{}] }

func (p *pause) wait() {
	if resumed := p.resumed.Load(); resumed != nil {
		<-*resumed
	}
}

// during delays the goroutines that arrive during f, or as its direct result, until resume is called. Later ones pass.
func (p *pause) during(f func()) (resume func()) {
	resumed := make(chan struct{})
	p.resumed.Store(&resumed)
	f()
	synctest.Wait()
	p.resumed.Store(nil)

	return func() {
		close(resumed)
		synctest.Wait()
	}
}

type logStore struct {
	*raft.InmemStore
	beforeRead pause
	full       atomic.Bool
}

func (s *logStore) GetLog(index uint64, entry *raft.Log) error {
	s.beforeRead.wait()
	return s.InmemStore.GetLog(index, entry)
}

func (s *logStore) StoreLogs(entries []*raft.Log) error {
	if s.full.Load() {
		return syscall.ENOSPC
	}
	return s.InmemStore.StoreLogs(entries)
}

// transport has no pipelines, so that all entries and heartbeats go through AppendEntries.
type transport struct {
	*raft.InmemTransport
	beforeAnswer pause
}

func (t *transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (t *transport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) error {
	defer t.beforeAnswer.wait()
	return t.InmemTransport.AppendEntries(id, to, q, a)
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
