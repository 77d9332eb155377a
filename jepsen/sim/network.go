package sim

import (
	"context"
	"io"
	"time"

	"chorale/api"
	"chorale/internal/wait"
	"chorale/node/rpc"
	"chorale/node/service"
	"chorale/node/service/peers"
	"chorale/node/transport/handshake"
	"chorale/raftfsm"
	"chorale/raftfsm/members"
	"chorale/segments"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
)

// This file connects a node's real Raft transport, gRPC server and gRPC clients to the simulated network.
//
// A process is one start of a node on a machine. Faults swap the machines' addresses, so a lookup can lead to the wrong
// node, and the handshake (Hello) must notice that. An event (sawIf) is a situation that some runs must reach.

const (
	apiPort  = ":7070"
	raftPort = ":7072"
	// closeWait is how long clients have to receive their last responses when a node stops.
	closeWait = 2 * time.Second
)

// directory looks up the addresses of other nodes. Real nodes use gossip for this.
type directory struct {
	*machine
	self handshake.Node
}

func (d directory) find(id raft.ServerID) string {
	for _, m := range d.c.machines {
		if serverID(m.name) == id {
			return d.c.net.Find(d.index, m.index)
		}
	}
	return ""
}

// API implements peers.Directory.
func (d directory) API(id raft.ServerID) (string, bool) { return d.find(id) + apiPort, true }

// Hello implements peers.Directory. A node that is still joining uses the cluster ID of the node that it calls.
func (d directory) Hello(to raft.ServerID) handshake.Hello {
	h := d.self.Hello(to)
	if h.Cluster == (raftfsm.ClusterID{}) {
		records, _ := d.c.gossip.read()
		for _, r := range records {
			if r.from != nil && serverID(r.from.m.name) == to {
				h.Cluster = r.meta.Cluster
			}
		}
	}
	return h
}

// Others implements peers.Directory.
func (d directory) Others() (out []raft.ServerID) {
	for i := 1; i < len(d.c.machines); i++ {
		out = append(out, serverID(d.c.machines[(d.index+i)%len(d.c.machines)].name))
	}
	return out
}

// ServerAddr implements raft.ServerAddressProvider.
func (d directory) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	return handshake.Address(id, d.find(id)+raftPort), nil
}

// transport wraps Raft's transport to record an event when a snapshot was installed, and for a
// transferDrill.
type transport struct {
	*handshake.Transport
	c *cluster
}

// InstallSnapshot implements raft.Transport.
func (t transport) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, q *raft.InstallSnapshotRequest, a *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	step := func() { t.c.transferStep(snapshotTransfer, string(q.ID)) }
	err := t.Transport.InstallSnapshot(id, to, q, a, stepReader{data, step})
	t.c.sawIf(err == nil && a.Success, "a snapshot was sent")
	return err
}

// fetcher wraps peers.Peers to record an event when a data file was fetched, and for a transferDrill.
type fetcher struct {
	*peers.Peers
	c *cluster
}

// Fetch implements replica.Peers.
func (f fetcher) Fetch(
	ctx context.Context, from raft.ServerID, h segments.Hash, offset, length int64, w io.Writer,
) error {
	if delay := time.Duration(f.c.fetchDelay.Load()); delay > 0 && !wait.Sleep(ctx, delay) {
		return ctx.Err()
	}
	if f.c.withholdsFiles(string(from)) {
		return segments.ErrNotHere
	}

	step := func() { f.c.transferStep(fileTransfer, string(from)) }
	step()
	err := f.Peers.Fetch(ctx, from, h, offset, length, stepWriter{w, step})
	f.c.sawIf(err == nil, "a data file was fetched")
	return err
}

// connect sets up the Raft transport and the gRPC clients for other nodes, as package node does.
func (p *process) connect(log hclog.Logger) {
	m := p.m
	p.host = m.c.net.Attach(m.index, m.copied)
	p.self = handshake.Node{
		ID:        serverID(m.name),
		Recheck:   p.recheck.Notify,
		Cluster:   func() raftfsm.ClusterID { return p.Identity().Cluster },
		Directory: func() members.Directory { return p.Identity().Directory },
		Members: func() members.List {
			if r := p.opened.Load(); r != nil {
				return r.State().Members()
			}
			return nil
		},
	}

	known := directory{m, p.self}
	p.layer = &handshake.Layer{
		Listener:  p.host.Listen(raftPort),
		Advertise: p.host.Address() + raftPort,
		Connect:   p.host.Dial,
		Node:      p.self,
		Log:       log,
	}
	p.transport = handshake.NewTransport(p.layer, known)
	p.peers = peers.New(known, grpc.WithContextDialer(p.host.Dial))
}

// members returns the API address of each node, as far as this machine knows. An address can be outdated.
func (m *machine) members() (out []*api.MemberStatus) {
	for i, other := range m.c.machines {
		out = append(out, &api.MemberStatus{NodeId: other.name, ApiAddress: m.c.net.Find(m.index, i) + apiPort})
	}
	return out
}

// serve starts the server for clients and other nodes.
func (p *process) serve(log hclog.Logger) {
	p.service = service.New(service.Options{
		Replica: p.replica, Forward: rpc.Forwarder(p.peers.Forward), Log: log,
		Members: p.m.members, Drain: func() {}, Plaintext: true, FairShare: true,
	})

	p.server = rpc.New(rpc.Options{Service: p.service, Self: p.self})
	listener := p.host.Listen(apiPort)
	go func() { _ = p.server.Serve(listener) }() // Serve returns when the listener is closed

	ctx, stop := context.WithCancel(context.Background())
	p.stopService = stop
	go func() { _ = p.service.Run(ctx) }()
	go p.peers.WatchFormerLeaders(ctx, p.replica)
}

// disconnect ends the connections after the replica has stopped.
func (p *process) disconnect() {
	if p.server != nil {
		p.stopService()
		p.service.End()
		defer time.AfterFunc(closeWait, p.server.Stop).Stop()
		p.server.GracefulStop()
	}
	p.peers.Close()
	_ = p.transport.Close()
	p.host.Close(false)
}
