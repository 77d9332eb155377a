// Package peers calls other nodes over gRPC: it forwards batches and calls to the leader, and fetches data files.
package peers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/node/replica"
	"chorale/node/transport/handshake"
	"chorale/segments"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
)

// Directory provides the addresses of the other nodes. It is safe for concurrent use.
type Directory interface {
	// API returns the API address of a node, or false if it isn't known. It can list several, separated by commas.
	// The first one that accepts a connection is used. If another node answers there, the next connection tries it last.
	API(id raft.ServerID) (address string, ok bool)
	// Hello returns the handshake for calls to a node.
	Hello(to raft.ServerID) handshake.Hello
	// Others returns the nodes that may have data files, the likeliest first.
	Others() []raft.ServerID
}

// dialBackoff makes sure that a node which comes back is noticed soon. gRPC's default waits up to two minutes.
var dialBackoff = grpc.ConnectParams{
	Backoff: backoff.Config{
		BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second,
	},
	MinConnectTimeout: 2 * time.Second,
}

// dialKeepalive detects a node that disappears without closing its connections. The timeout also limits how long TCP
// waits for the acknowledgement of sent bytes.
var dialKeepalive = keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 3 * time.Second}

// Peers implements replica.Peers. Safe for concurrent use.
type Peers struct {
	directory Directory
	options   []grpc.DialOption

	life    context.Context
	end     context.CancelFunc
	running sync.WaitGroup // receivers, and connections that are closing

	mu    sync.Mutex // guards the maps
	peers map[raft.ServerID]*peer
	turns map[raft.ServerID]int // how far a node's addresses are rotated
}

// peer is the connection to one node.
type peer struct {
	address string
	conn    *grpc.ClientConn

	life context.Context // ends as soon as the connection is dropped
	end  context.CancelFunc

	// sending is a lock that guards stream, and is held while a batch is forwarded. It keeps batches in order, and puts
	// backpressure on the senders if the other node stops reading.
	sending *semaphore.Weighted
	stream  *forwardStream // nil before the first batch and after a failure
}

// New returns Peers that connect lazily. The options are applied after the defaults.
func New(d Directory, o ...grpc.DialOption) *Peers {
	p := &Peers{directory: d, options: o, peers: make(map[raft.ServerID]*peer), turns: make(map[raft.ServerID]int)}
	p.life, p.end = context.WithCancel(context.Background())
	return p
}

// Close closes all connections. Batches without a result end with ErrUnknown before Close returns.
func (p *Peers) Close() {
	p.end()
	p.mu.Lock()
	for _, n := range p.peers {
		p.drop(n)
	}
	p.peers = nil
	p.mu.Unlock()
	p.running.Wait()
}

// drop closes a connection in the background: closing takes seconds if the other node is silent. The caller holds p.mu.
func (p *Peers) drop(n *peer) {
	n.end()
	p.running.Go(func() { n.conn.Close() })
}

// peer returns the connection to a node. It creates a new one if the node's address has changed.
func (p *Peers) peer(id raft.ServerID) (*peer, error) {
	address, ok := p.directory.API(id)
	if !ok {
		return nil, fmt.Errorf("%w: the address of node %s is unknown", replica.ErrUnavailable, id)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.life.Err() != nil {
		return nil, fmt.Errorf("%w: shutting down", replica.ErrUnavailable)
	}
	if old := p.peers[id]; old != nil {
		if old.address == address {
			return old, nil
		}
		p.drop(old)
	}

	options := append(handshake.DialOptions(id, p.directory.Hello), api.DialOptions()...)
	options = append(options, grpc.WithConnectParams(dialBackoff), grpc.WithKeepaliveParams(dialKeepalive),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	options = append(options, p.options...)

	addresses := strings.Split(address, ",")
	first := p.turns[id] % len(addresses)
	conn, err := dial(slices.Concat(addresses[first:], addresses[:first]), options)
	if err != nil {
		return nil, fmt.Errorf("%w: node %s at %s: %w", replica.ErrUnavailable, id, address, err)
	}

	n := &peer{address: address, conn: conn, sending: semaphore.NewWeighted(1)}
	n.life, n.end = context.WithCancel(p.life)
	p.peers[id] = n
	return n, nil
}

// dial returns a connection that tries the addresses in order. gRPC doesn't wait long for one before it tries the next.
func dial(addresses []string, options []grpc.DialOption) (*grpc.ClientConn, error) {
	var state resolver.State
	for _, a := range addresses {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: a})
	}
	fixed := manual.NewBuilderWithScheme("node")
	fixed.InitialState(state)
	return grpc.NewClient("node:///"+addresses[0], append(options, grpc.WithResolvers(fixed))...)
}

// tryNext closes a connection, so that the next call opens a new one, and begins with the next address.
func (p *Peers) tryNext(id raft.ServerID, n *peer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.peers[id] == n {
		p.turns[id]++
		p.drop(n)
		delete(p.peers, id)
	}
}

// Restarted tells p that a node has started again. If the connection to that node is down, the next call opens a new
// one. It would otherwise fail until gRPC's next attempt.
func (p *Peers) Restarted(id raft.ServerID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := p.peers[id]; n != nil && n.conn.GetState() == connectivity.TransientFailure {
		p.drop(n)
		delete(p.peers, id)
	}
}

// formerLeaderWait is how long a node that has lost the leadership may take to show that it still runs.
const formerLeaderWait = time.Second

// WatchFormerLeaders ends the calls to a leader that was replaced and doesn't answer, until ctx ends. A frozen node
// keeps its connections open. So publishes that were forwarded to it would wait 13 s for gRPC's keepalive, although the
// election takes one. A node that has only handed over its leadership answers, and its calls keep their results.
func (p *Peers) WatchFormerLeaders(ctx context.Context, r *replica.Replica) {
	var last raft.ServerID
	for {
		changed := r.Raft().LeaderChanged()
		// Don't wait for a successor. A node that is cut off never learns of one, and its clients stay while it answers.
		leader, _ := r.Raft().Leader()
		if leader != last && last != "" && last != r.ID() {
			p.DropIfSilent(ctx, last, formerLeaderWait)
		}
		if leader != "" {
			last = leader
		}

		if !wait.For(ctx, changed) {
			return
		}
	}
}

// DropIfSilent calls a node, and closes the connection if no answer comes within the timeout. That ends all calls that
// wait for the node, as a broken connection would.
func (p *Peers) DropIfSilent(ctx context.Context, id raft.ServerID, timeout time.Duration) {
	n, err := p.peer(id)
	if err != nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if _, err := p.Health(ctx, id, replica.HealthRequest{}); status.Code(err) == codes.DeadlineExceeded {
		p.tryNext(id, n)
	}
}

// markForwarded marks a call, so that the other node doesn't forward it again.
func markForwarded(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, api.ForwardedKey, "1")
}

// Forward forwards a unary call to the leader, and decodes the response into answer.
func (p *Peers) Forward(ctx context.Context, leader raft.ServerID, method string, request, answer any) error {
	n, err := p.peer(leader)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.life, cancel)()

	err = n.conn.Invoke(markForwarded(ctx), method, request, answer)
	if dropped := status.Code(err) == codes.Canceled && n.life.Err() != nil; dropped {
		// The client hasn't cancelled anything, and must see an error after which it can retry.
		return status.Errorf(codes.Unavailable, "the connection to node %s was closed", leader)
	}
	return err
}

// AskJoin sends this node's join request to the given node, which forwards it to the leader. cluster is this node's
// cluster ID, or "" if it has none yet.
func (p *Peers) AskJoin(
	ctx context.Context, id raft.ServerID, cluster string, q voters.JoinRequest,
) (*api.JoinResponse, error) {
	n, err := p.peer(id)
	if err != nil {
		return nil, err
	}
	request, err := json.Marshal(q)
	if err != nil {
		return nil, err
	}
	return api.NewPeerClient(n.conn).Join(ctx, &api.JoinRequest{ClusterId: cluster, Request: request})
}

// Health implements replica.Peers.
func (p *Peers) Health(
	ctx context.Context, id raft.ServerID, leader replica.HealthRequest,
) (h voters.Health, err error) {
	n, err := p.peer(id)
	if err != nil {
		return h, err
	}
	clock, err := json.Marshal(leader)
	if err != nil {
		return h, err
	}

	var trailer metadata.MD
	r, err := api.NewPeerClient(n.conn).GetHealth(ctx, &api.GetHealthRequest{Clock: clock}, grpc.Trailer(&trailer))
	if handshake.Refused(trailer) && strings.Contains(n.address, ",") {
		p.tryNext(id, n) // a wrong address may have led to another node
	}
	if err == nil {
		err = json.Unmarshal(r.Health, &h)
	}
	if err != nil {
		return h, fmt.Errorf("node %s: %w", id, err)
	}
	return h, nil
}

// LeaderEnd implements replica.Peers.
func (p *Peers) LeaderEnd(
	ctx context.Context, leader raft.ServerID, q replica.EndRequest,
) (end, deletion, index uint64, err error) {
	n, err := p.peer(leader)
	if err != nil {
		return 0, 0, 0, err
	}

	r, err := api.NewPeerClient(n.conn).GetEnd(ctx, EncodeEndRequest(q))
	return r.GetSeq(), r.GetLastDeletion(), r.GetIndex(), err
}

// Others implements files.Peers.
func (p *Peers) Others() []raft.ServerID { return p.directory.Others() }

// Fetch implements files.Peers.
func (p *Peers) Fetch(
	ctx context.Context, from raft.ServerID, h segments.Hash, offset, length int64, w io.Writer,
) error {
	n, err := p.peer(from)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := api.NewPeerClient(n.conn).FetchFile(ctx,
		&api.FetchFileRequest{Hash: h[:], Offset: uint64(offset), Length: uint64(length)})
	if err != nil {
		return err
	}

	for written := int64(0); ; {
		r, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF) && written < length:
			return fmt.Errorf("%w: the other node's copy is too short: %w", segments.ErrCorrupt, io.ErrUnexpectedEOF)
		case errors.Is(err, io.EOF):
			return nil
		case status.Code(err) == codes.NotFound:
			return segments.ErrNotHere
		case status.Code(err) == codes.DataLoss:
			return fmt.Errorf("%w: %w", segments.ErrCorrupt, err)
		case err != nil:
			return err
		}

		got, err := w.Write(r.Data)
		written += int64(got)
		if err != nil {
			return err
		}
	}
}
