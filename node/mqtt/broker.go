// Package mqtt serves MQTT 3.1, 3.1.1 and 5 on top of package service. Messages are ordinary messages of the stream,
// and a session is a register, so a client can resume on any node. DESIGN.md explains how.
//
// Section numbers refer to the OASIS specification of MQTT 5.0.
package mqtt

import (
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
	"chorale/node/service"

	"github.com/hashicorp/go-hclog"
)

// cutOffWait is how long connections stay open while the node isn't ready. An election takes less.
const cutOffWait = 3 * time.Second

// Options configure a Broker.
type Options struct {
	Service *service.Service
	Log     hclog.Logger
	// OnPostponed, if not nil, is called when the broker puts off a client's retained messages, as when reading them
	// keeps failing, and lets live messages overtake them. No packet says so, and the simulation must tell that from a
	// loss. It must be safe for concurrent use.
	OnPostponed func(clientID string)
}

// Broker serves the MQTT clients of one node. It is safe for concurrent use.
type Broker struct {
	service *service.Service
	backend service.Backend
	node    string // its ID
	log     hclog.Logger
	counts  counters
	logged  logLimit

	onPostponed func(clientID string) // see Options

	mu    sync.Mutex
	conns map[string]*conn // by conn.id, from before the takeover of the session until after its release
	// newest has the last connection that has asked for each session, by conn.name.
	newest map[string]*conn
}

// New returns the broker of a node.
func New(o Options) *Broker {
	return &Broker{
		service: o.Service, backend: o.Service.Backend(), node: o.Service.Backend().Node(), log: o.Log,
		conns: map[string]*conn{}, newest: map[string]*conn{}, onPostponed: o.OnPostponed,
	}
}

// Run does the background work until ctx ends, and returns nil. It publishes the wills of clients whose node has died,
// and ends sessions that have expired. The leader does most of that, so each node must call Run, even if it serves no
// clients.
func (b *Broker) Run(ctx context.Context) error {
	var watching sync.WaitGroup
	defer watching.Wait()

	watching.Go(func() { b.watchReadiness(ctx) })
	watching.Go(func() { // a tenant can leave many shared subscriptions, and wills must not wait for them
		for wait.Sleep(ctx, sweepSharesEvery) {
			if b.backend.Leads() {
				b.sweepShares(ctx)
			}
		}
	})

	b.sweep(ctx)
	return nil
}

// watchReadiness sends the clients to other nodes if this one is cut off.
func (b *Broker) watchReadiness(ctx context.Context) {
	for lastReady := time.Now(); wait.Sleep(ctx, sweepEvery); {
		conns := b.connections()
		if len(conns) == 0 {
			lastReady = time.Now()
		} else if err := b.backend.Ready(); err == nil {
			lastReady = time.Now()
		} else if time.Since(lastReady) > cutOffWait {
			for _, c := range conns {
				c.stop(err)
			}
		}
	}
}

// Serve serves one client until its connection ends, and closes the connection. It takes the token from the client's
// password. If ctx ends, Serve tells the client that the node is shutting down. Serve saves the session before it
// returns, so the replica should still run.
func (b *Broker) Serve(ctx context.Context, socket net.Conn, credentials service.Credentials) {
	defer socket.Close()
	err := b.service.Guard("MQTT", func() error { return newConn(ctx, b, socket).serve(ctx, credentials) })
	b.log.Debug("an MQTT connection has ended", "address", credentials.Address, "reason", err)
}

// add registers a connection, and returns the one that has asked for the same session before, or nil.
// The new connection waits for that one to end, because it may still have to handle a DISCONNECT that cancels its will.
func (b *Broker) add(c *conn) (previous *conn) {
	b.mu.Lock()
	defer b.mu.Unlock()
	previous = b.newest[c.name]
	b.conns[c.id], b.newest[c.name] = c, c
	return previous
}

func (b *Broker) remove(c *conn) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.conns, c.id)
	if b.newest[c.name] == c {
		delete(b.newest, c.name)
	}
	close(c.removed)
}

// serves reports whether a connection still exists. The sweep releases this node's sessions whose connection doesn't.
func (b *Broker) serves(id string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.conns[id] != nil
}

func (b *Broker) connections() []*conn {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Values(b.conns))
}

// Stats are the figures of one node. All but the first two count since its start.
type Stats struct {
	Connections int64 // that were accepted, and are open
	Sessions    int64 // of the whole cluster, with or without a connection; up to a second old

	Connects  uint64 // accepted
	Takeovers uint64 // connections that were closed because their client ID connected again
	Wills     uint64 // published
	Expired   uint64 // sessions
	Gaps      uint64 // times that messages were deleted before a subscriber got them
	Skipped   uint64 // messages that had expired, or were too large for their subscriber
	Dropped   uint64 // messages that could never be stored, and are recorded in the audit log
	// Refused counts connections, messages and subscriptions, by Cause.
	Refused [causes]uint64
	// Received and Sent count messages by their QoS. Received counts only those that were stored.
	Received, Sent [3]uint64
}

type counters struct {
	connections, sessions                                       atomic.Int64
	connects, takeovers, wills, expired, gaps, skipped, dropped atomic.Uint64
	refused                                                     [causes]atomic.Uint64
	received, sent                                              [3]atomic.Uint64
	lastDrop                                                    atomic.Pointer[time.Time]
}

// LastDrop returns when this node last dropped a message, or nil.
func (b *Broker) LastDrop() *time.Time { return b.counts.lastDrop.Load() }

// Stats returns the current figures.
func (b *Broker) Stats() Stats {
	n := &b.counts
	s := Stats{
		Connections: n.connections.Load(), Sessions: n.sessions.Load(), Connects: n.connects.Load(),
		Takeovers: n.takeovers.Load(), Dropped: n.dropped.Load(),
		Wills: n.wills.Load(), Expired: n.expired.Load(), Gaps: n.gaps.Load(), Skipped: n.skipped.Load(),
	}

	for cause := range s.Refused {
		s.Refused[cause] = n.refused[cause].Load()
	}
	for qos := range s.Sent {
		s.Received[qos], s.Sent[qos] = n.received[qos].Load(), n.sent[qos].Load()
	}
	return s
}

// Client describes a connection.
type Client struct {
	ID, Version, Address string
	Who                  string // the caller, such as "token sensors"
	Identity             string // see access.Token.Identity
	Connected            time.Time
	Persistent           bool     // the session outlives the connection
	Filters              []string // as the client wrote them; must not be changed
	Received, Sent       uint64   // messages from and to the client
	InFlight             int      // messages that the client hasn't acknowledged
}

// Clients returns the accepted connections of this node, in any order.
func (b *Broker) Clients() (clients []Client) {
	for _, c := range b.connections() {
		if described := c.described.Load(); described != nil {
			client := *described
			client.Received, client.Sent, client.InFlight = c.received.Load(), c.sent.Load(), int(c.inFlight.Load())
			clients = append(clients, client)
		}
	}
	return clients
}
