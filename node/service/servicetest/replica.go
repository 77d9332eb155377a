// Package servicetest has what the tests of package service and of its adapters share: a replica in memory, and the
// table of who may do what.
package servicetest

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"chorale/compactor"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/node/consensus"
	"chorale/node/groups"
	"chorale/node/replica"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/segments/objects"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Timeout is how long a test waits for something that must happen.
const Timeout = time.Minute

// Node is a replica in memory, which runs until the test ends. Its tip has 1 MiB, and its segments have 64 KiB.
type Node struct {
	*replica.Replica
	// ClockAhead is how far the node's clock is ahead of time.Now, in ns.
	ClockAhead atomic.Int64
	// BeforeReadiness, if set, is called whenever the node's readiness is checked.
	BeforeReadiness atomic.Pointer[func()]
	// Files is the node's disk.
	Files *disk.Mem
	// BeforeWrite, if set, is called before entries are added to the Raft log.
	BeforeWrite atomic.Pointer[func()]

	t testing.TB
}

// Solo starts a node with the ID "solo". If bootstrap is true, it forms a cluster of one and waits until that is ready.
func Solo(t testing.TB, bootstrap bool) *Node {
	t.Helper()
	if bootstrap {
		return startSolo(t, variant{})
	}
	_, transport := raft.NewInmemTransport("solo")
	return Start(t, transport, NoPeers{})
}

// Start starts a node whose ID is the address of its transport. If there are servers, it bootstraps
// a cluster with them.
func Start(t testing.TB, transport consensus.Transport, others replica.Peers, servers ...raft.Server) *Node {
	t.Helper()
	return start(t, transport, others, variant{}, servers...)
}

// Cold starts a cluster of one that moves each two segments to an object store, and waits until it is ready.
func Cold(t testing.TB, store objects.Store) *Node {
	t.Helper()
	return startSolo(t, variant{bucket: store})
}

// WithRegistersLimit starts a cluster of one whose registers are limited to some bytes, and waits until it is ready.
func WithRegistersLimit(t testing.TB, bytes int64) *Node {
	t.Helper()
	return startSolo(t, variant{registersLimit: bytes})
}

// WithSpace starts a cluster of one that asks a function for its disk space, and waits until it is ready.
func WithSpace(t testing.TB, space func() (disk.Space, error)) *Node {
	t.Helper()
	return startSolo(t, variant{space: space})
}

// WithFeatures starts a cluster of one whose node knows only an earlier feature level, and waits until it is ready.
func WithFeatures(t testing.TB, level raftfsm.FeatureLevel) *Node {
	t.Helper()
	return startSolo(t, variant{features: level})
}

// variant says how a node differs from the usual one.
type variant struct {
	bucket         objects.Store
	registersLimit int64
	features       raftfsm.FeatureLevel
	space          func() (disk.Space, error)
}

func startSolo(t testing.TB, v variant) *Node {
	t.Helper()
	_, transport := raft.NewInmemTransport("solo")
	n := start(t, transport, NoPeers{}, v, raft.Server{ID: "solo", Address: "solo"})

	// A new leader is ready a moment before it takes commands. The service waits for that, but AsLeader doesn't.
	n.Until("it is ready, and leads", func() bool { return n.Readiness().Ready() && n.Raft().CheckLeader() == nil })
	return n
}

func start(
	t testing.TB, transport consensus.Transport, others replica.Peers, v variant, servers ...raft.Server,
) *Node {
	t.Helper()
	config := consensus.DefaultConfig()
	config.HeartbeatTimeout = 50 * time.Millisecond
	config.ElectionTimeout = 50 * time.Millisecond
	config.LeaderLeaseTimeout = 50 * time.Millisecond

	settings := replica.Settings{
		ID:     raft.ServerID(transport.LocalAddr()),
		Tuning: replica.Tuning{TipBytes: 1 << 20, SegmentBytes: 64 << 10, SnapshotBytes: 1 << 30},
		Raft:   config,
	}
	settings.RegistersLimit = v.registersLimit
	settings.Features = v.features
	if v.bucket != nil {
		settings.Compact = true
		settings.LocalHistory.Bytes = 1
		settings.Compaction = compactor.Settings{
			FanOut: 2, RangeBytes: 2 * settings.SegmentBytes, StoreBytes: 1 << 20, MaxStores: 3, MaxBacklog: 100,
		}
	}

	n := &Node{t: t, Files: disk.NewMem(1)}
	store := raft.NewInmemStore()
	var err error
	n.Replica, err = replica.Open(settings, replica.Environment{
		Files: n.Files, Logs: memoryLog{store, n}, Stable: store,
		Snapshots: oneSnapshot{raft.NewInmemSnapshotStore()},
		Transport: transport, Peers: others, Log: hclog.NewNullLogger(),
		Objects: v.bucket, Site: "test", Consumers: groups.Consumers{}, Space: v.space,
		LogShortage: func() error {
			if f := n.BeforeReadiness.Load(); f != nil {
				(*f)()
			}
			return nil
		},
		Wall: func() time.Time { return time.Now().Add(time.Duration(n.ClockAhead.Load())) },
	})
	if err != nil {
		t.Fatal(err)
	}

	if len(servers) > 0 {
		if err := n.Raft().Bootstrap(raft.Configuration{Servers: servers}); err != nil {
			t.Fatal(err)
		}
	}

	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return n
}

// memoryLog and oneSnapshot let erasures finish. They have no old files to delete.
type (
	memoryLog struct {
		*raft.InmemStore
		node *Node
	}
	oneSnapshot struct{ raft.SnapshotStore }
)

// StoreLogs implements raft.LogStore.
func (l memoryLog) StoreLogs(logs []*raft.Log) error {
	if f := l.node.BeforeWrite.Load(); f != nil {
		(*f)()
	}
	return l.InmemStore.StoreLogs(logs)
}

// Rotate returns the last index.
func (l memoryLog) Rotate() (uint64, error) { return l.LastIndex() }

// DeleteBefore implements raftlog.Pruner.
func (oneSnapshot) DeleteBefore(uint64) error { return nil }

// Until waits for a condition, and fails the test after Timeout.
func (n *Node) Until(what string, ok func() bool) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), Timeout)
	defer cancel()
	if !wait.Until(ctx, 5*time.Millisecond, ok) {
		n.t.Fatalf("timeout: %s", what)
	}
}

// Publish stores Batch(payload, topics...), without going through the service.
func (n *Node) Publish(payload string, topics ...string) {
	n.t.Helper()
	done := make(chan error, 1)
	n.Submit(n.t.Context(), replica.Root, Batch(payload, topics...), func(_ []raftfsm.Outcome, err error) { done <- err })
	if err := <-done; err != nil {
		n.t.Fatal(err)
	}
}

// Batch encodes a message with the payload for each topic.
func Batch(payload string, topics ...string) []byte {
	var b message.Builder
	for _, t := range topics {
		b.Add(0, message.Entry{Topic: t, Draft: message.Draft{Payload: []byte(payload)}})
	}
	return b.Encode(nil, message.ProducerID{})
}

// NoPeers implements replica.Peers for a node that is alone. All calls fail.
type NoPeers struct{}

var errAlone = errors.New("there are no other nodes")

// Submit implements replica.Peers.
func (NoPeers) Submit(
	_ context.Context, _ raft.ServerID, _ replica.Publisher, _ []byte, done func([]raftfsm.Outcome, error),
) {
	done(nil, replica.ErrUnavailable)
}

// Others implements replica.Peers.
func (NoPeers) Others() []raft.ServerID { return nil }

// Fetch implements replica.Peers.
func (NoPeers) Fetch(context.Context, raft.ServerID, segments.Hash, int64, int64, io.Writer) error {
	return errAlone
}

// Health implements replica.Peers.
func (NoPeers) Health(context.Context, raft.ServerID, replica.HealthRequest) (voters.Health, error) {
	return voters.Health{}, errAlone
}

// LeaderEnd implements replica.Peers.
func (NoPeers) LeaderEnd(context.Context, raft.ServerID, replica.EndRequest) (uint64, uint64, uint64, error) {
	return 0, 0, 0, errAlone
}
