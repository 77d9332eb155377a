package consensus

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/jepsen/sim/wire"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// wiredHost connects Raft's real transport to a simulated network. The address of node i is "n" and its digit.
type wiredHost struct {
	net.Listener
	host *wire.Host
}

func hostNumber(id raft.ServerID) int { return int(id[1] - '0') }

func (h wiredHost) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return h.host.Dial(ctx, wire.Address(hostNumber(raft.ServerID(to)))+":1")
}

// adjustableLog is a log whose writes take as long as the test says.
type adjustableLog struct {
	raft.LogStore
	sync atomic.Int64
}

func (l *adjustableLog) StoreLogs(entries []*raft.Log) error {
	time.Sleep(time.Duration(l.sync.Load()))
	return l.LogStore.StoreLogs(entries)
}

// startWired starts three nodes with the given sync times, the leader first. The last has a longer round trip.
func startWired(t *testing.T, syncs [3]time.Duration, roundTrip time.Duration) []*testNode {
	network := wire.New(len(syncs), 1)
	t.Cleanup(func() { time.Sleep(time.Minute) }) // for the last packets
	nodes := startNodes(t, len(syncs), func(o *Options) {
		host := network.Attach(hostNumber(o.ID), false)
		t.Cleanup(func() { host.Close(false) })
		o.Logs = &adjustableLog{LogStore: o.Logs}
		o.SnapshotBytes = 1 << 30
		o.Transport = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream: wiredHost{host.Listen(":1"), host}, Logger: o.Log, MaxPool: 3, MaxRPCsInFlight: 16, Timeout: time.Minute,
		})
	})

	for i, n := range nodes {
		n.options.Logs.(*adjustableLog).sync.Store(int64(syncs[i]))
	}
	leader, last := hostNumber(nodes[0].id), hostNumber(nodes[2].id)
	network.Slow(leader, last, roundTrip/2)
	network.Slow(last, leader, roundTrip/2)
	return nodes
}

// keepProposing makes an entry at each interval until the test ends. It doesn't wait for the results.
func (n *testNode) keepProposing(every time.Duration) {
	var b message.Builder
	b.Add(0, message.Entry{Topic: "a"})
	entry := raftfsm.EncodePublish(n.options.Now(), [][]byte{b.Encode(nil, message.ProducerID{})})

	var proposing sync.WaitGroup
	n.t.Cleanup(proposing.Wait)
	proposing.Go(func() {
		for wait.Sleep(n.t.Context(), every) {
			n.running().Apply(entry, 0)
		}
	})
}

// TestFollowerLag measures how long an entry takes from the leader's log to a follower's, under a steady load.
func TestFollowerLag(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		name             string
		syncs            [3]time.Duration
		roundTrip, every time.Duration
		most             time.Duration
	}{
		{"a slightly slower disk", [3]time.Duration{5 * ms, 5 * ms, 8 * ms}, 0, 5 * ms, 3 * 8 * ms},
		{"a much slower disk", [3]time.Duration{ms, ms, 200 * ms}, 0, 10 * ms, 3 * 200 * ms},
		{"a much slower disk, and rare entries", [3]time.Duration{ms, ms, 700 * ms}, 0, 300 * ms, 3 * 700 * ms},
		{"two slower disks", [3]time.Duration{ms, 30 * ms, 30 * ms}, 0, 10 * ms, 3 * 30 * ms},
		{"a slower disk in another zone", [3]time.Duration{ms, ms, 50 * ms}, 10 * ms, 2 * ms, 3 * 50 * ms},
		{"a distant node", [3]time.Duration{ms, ms, ms}, 200 * ms, 30 * ms, 105 * ms},
		{"a distant node, and many entries", [3]time.Duration{ms, ms, ms}, 200 * ms, 2 * ms, 300 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			nodes := startWired(t, c.syncs, c.roundTrip)
			leader, follower := nodes[0], nodes[2]
			leader.keepProposing(c.every)
			time.Sleep(2 * time.Second)

			var lags []time.Duration
			for range 9 {
				time.Sleep(37 * ms)
				begin, index := time.Now(), leader.Progress().Last
				wait.Until(t.Context(), ms, func() bool { return follower.Progress().Last >= index })
				lags = append(lags, time.Since(begin))
			}

			slices.Sort(lags)
			if median := lags[len(lags)/2]; median > c.most {
				t.Errorf("%s: the follower is %v of virtual time behind, want at most %v", c.name, median, c.most)
			}
		})
	}
}

// TestTransferToSlowerFollower transfers the leadership while entries are held back for the successor.
func TestTransferToSlowerFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startWired(t, [3]time.Duration{0, 0, 30 * time.Millisecond}, 0)
		leader, follower := nodes[0], nodes[2]
		leader.keepProposing(5 * time.Millisecond)
		time.Sleep(time.Second)

		leader.must(leader.TransferLeadership(t.Context(), follower.id, follower.address))
		time.Sleep(time.Second)
		follower.must(follower.CheckLeader())
	})
}
