package mqtt

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
	"chorale/node/admission/budget"
	"chorale/node/mqtt/packet"
	"chorale/node/service"
)

const (
	// saveEvery is how often a persistent session is saved while it gets messages. After a crash, the client gets the
	// messages of that time again, unless they have QoS 2.
	saveEvery = 5 * time.Second
	// A client must read writeBytes within writeWait, or within lastWriteWait once its connection is ending.
	writeBytes    = 64 << 10
	writeWait     = time.Minute
	lastWriteWait = time.Second
)

// conn is the connection of one client. One goroutine, the loop in conn.run, owns its state and does all writes to the
// socket and to the cluster. Other goroutines read packets and messages, and pass them to the loop.
//
// The messages come in batches from the feed, which is the connection's read of the stream, or from a shared
// subscription. The session is in a register, so a connection on any node can take it over. This one then ends.
type conn struct {
	broker  *Broker
	socket  net.Conn
	call    *budget.Call // counts the connection's memory in the node's budget
	id      string       // unique in the cluster
	address string       // of the client
	name    string       // of the session

	// stop ends the connection. Any goroutine may call it.
	stop    context.CancelCauseFunc
	removed chan struct{} // closed by Broker.remove
	tasks   sync.WaitGroup
	in      *input

	// These come from the CONNECT.
	caller       *service.Caller
	identity     *service.Identity
	version      packet.Version
	bridge       bool // the client is another broker
	maxPacket    int  // that the client accepts, in bytes
	wantsReasons bool

	session session
	index   subscriptionIndex // of session.Subscriptions
	// stored is the version of the session's register. The channel is closed when that may have changed.
	stored  uint64
	changed <-chan struct{}
	// mustSave says that the queued packets must not be sent before the session is saved.
	mustSave bool
	saveDue  <-chan time.Time // nil unless the session has changes that can wait

	receiver
	sender

	out     *[]byte // queued packets, or nil
	charged int64   // the bytes of a large conn.out
	broken  bool    // a write has failed

	// These are for Broker.Clients.
	described      atomic.Pointer[Client]
	received, sent atomic.Uint64
	inFlight       atomic.Int64
	// landed counts the messages to the client that no longer wait for an acknowledgement.
	landed atomic.Uint64
}

func newConn(ctx context.Context, b *Broker, socket net.Conn) *conn {
	c := &conn{broker: b, socket: socket, call: budget.From(ctx), id: rand.Text(), removed: make(chan struct{})}
	c.in = newInput(socket, c.call, b.backend)
	c.batches = make(chan *batch)
	return c
}

func (c *conn) persistent() bool { return c.session.Expiry != 0 }

// describe updates what Broker.Clients says about the connection.
func (c *conn) describe(client Client) {
	client.Filters = nil
	for _, s := range c.session.Subscriptions {
		client.Filters = append(client.Filters, s.Text)
	}
	c.described.Store(&client)
}

// spawn runs a task in a goroutine. If it fails or panics, the connection ends.
func (c *conn) spawn(task func() error) {
	c.tasks.Go(func() {
		if err := c.broker.service.Guard("MQTT", task); err != nil {
			c.stop(err)
		}
	})
}

// run is the loop of an accepted connection. It returns why the connection must end.
func (c *conn) run(ctx context.Context) error {
	defer c.stop(nil) // in case of a panic
	c.spawn(func() error { return c.in.run(ctx, c.version) })
	for _, s := range c.session.Subscriptions {
		if s.Share != nil {
			c.startShare(ctx, s)
		}
	}

	for {
		if err := c.step(ctx); err != nil {
			if ctx.Err() != nil {
				return c.cause(ctx)
			}
			return err
		}
	}
}

// cause returns why ctx has ended. The service gives no cause if it ends the context.
func (c *conn) cause(ctx context.Context) error {
	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		return err
	}
	return errTokenInvalid
}

// step sends what can be sent, and then waits for one event and handles it.
func (c *conn) step(ctx context.Context) error {
	if wait.Closed(c.changed) {
		if err := c.checkOwner(); err != nil {
			return err
		}
	}

	if err := c.deliver(ctx); err != nil {
		return err
	}
	if err := c.flush(ctx); err != nil {
		return err
	}

	// Backpressure: the readers of the stream block until the loop has finished its current batch.
	batches := c.batches
	if c.batch != nil || c.broken {
		batches = nil
	}
	select {
	case <-c.in.arrived:
		return c.handleInput(ctx)
	case c.batch = <-batches:
		return c.call.ChargeMemory(c.batch.bytes)
	case <-c.woken(): // an idle connection has no feed, and a message may have arrived
		c.needsFeed = true
	case <-c.stalled(): // retained messages hang in the object store, so the live ones go first
		c.postpone()
	case <-c.retryDue:
		c.retryPostponed()
	case <-c.changed:
	case <-c.saveDue:
		return c.save(ctx, nil)
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

// handleInput handles all packets that have arrived. Messages that follow each other are stored together.
func (c *conn) handleInput(ctx context.Context) error {
	packets, bytes, ended := c.in.take()
	defer c.call.Release(bytes)
	for _, p := range packets {
		if err := c.handle(ctx, p); err != nil {
			if _, broke := errors.AsType[*packet.Error](err); broke { // the messages before a bad packet count
				_ = c.storeArrivals(ctx)
			}
			return err
		}
	}

	if err := c.storeArrivals(ctx); err != nil {
		return err
	}
	return ended
}

func (c *conn) handle(ctx context.Context, p packet.Packet) error {
	switch p := p.(type) {
	case *packet.Publish:
		return c.receive(ctx, p)
	case oversized:
		return c.rejectInOrder(ctx, newArrival(p.Publish, p.bytes), p.why)
	case *packet.Ack:
		if p.Kind == packet.TypePubrel {
			return c.complete(ctx, p.ID)
		}
		c.acknowledged(p)
		return nil
	}

	// The remaining packets must take effect after the messages that came before them.
	if err := c.storeArrivals(ctx); err != nil {
		return err
	}
	switch p := p.(type) {
	case *packet.Subscribe:
		return c.subscribe(ctx, p)
	case *packet.Unsubscribe:
		return c.unsubscribe(ctx, p)
	case *packet.Pingreq:
		c.send(&packet.Pingresp{})
		return nil
	case *packet.Disconnect:
		return c.disconnect(p)
	}
	return packet.Errorf(packet.ProtocolError, "a connected client must not send a %v", p.Type())
}

// outputs has the buffers for conn.out, so that an idle connection holds none.
var outputs = sync.Pool{New: func() any { return new([]byte) }}

// send queues a packet. It returns false, and queues nothing, if the packet is too large for the client.
func (c *conn) send(p packet.Packet) bool {
	if c.out == nil {
		c.out = outputs.Get().(*[]byte)
	}

	longer, err := packet.Append(*c.out, p, c.version)
	if err != nil || (c.maxPacket != 0 && len(longer)-len(*c.out) > c.maxPacket) {
		return false
	}

	*c.out = longer
	if cap(longer) > writeBytes { // the socket counts one write
		_ = c.call.Resize(&c.charged, int64(cap(longer))) // if the connection is closed, its next read fails
	}
	return true
}

// sendExplained queues a packet with a reason string, if the client can take one. The properties are those of p.
func (c *conn) sendExplained(p packet.Packet, properties *packet.Properties, text string) {
	always := p.Type() == packet.TypeConnack || p.Type() == packet.TypeDisconnect
	if (always || c.wantsReasons) && packet.ValidString(text) {
		properties.ReasonString = text
	}
	if !c.send(p) {
		properties.ReasonString = ""
		c.send(p)
	}
}

// flush sends the queued packets. It first stores the changes that they tell the client about.
// Otherwise the client could resume on a node that doesn't know what this one has confirmed.
func (c *conn) flush(ctx context.Context) error {
	if err := c.recordDrops(ctx); err != nil {
		return err
	}
	if c.inboxChanged {
		if err := c.store(ctx, nil); err != nil {
			return err
		}
	}
	if c.mustSave {
		if err := c.save(ctx, nil); err != nil {
			return err
		}
	}

	// After most errors, the socket still has packets that the client sent before it left, such as a DISCONNECT.
	if err := c.write(); errors.Is(err, os.ErrDeadlineExceeded) {
		return errNotReading
	} else if err != nil {
		time.AfterFunc(lastWriteWait, func() { c.socket.Close() })
	}
	return nil
}

// write writes the queued packets to the socket, unless a write has failed before.
func (c *conn) write() error {
	if c.out == nil {
		return nil
	}
	defer c.discard()
	for part := range slices.Chunk(*c.out, writeBytes) {
		if c.broken {
			break
		}
		_ = c.socket.SetWriteDeadline(time.Now().Add(writeWait)) // the write reports a closed connection
		if _, err := c.socket.Write(part); err != nil {
			c.broken = true
			return err
		}
	}
	return nil
}

// discard drops the queued packets.
func (c *conn) discard() {
	if c.out != nil && cap(*c.out) <= 4*writeBytes {
		*c.out = (*c.out)[:0]
		outputs.Put(c.out)
	}
	c.out = nil
	_ = c.call.Resize(&c.charged, 0)
}

// hurry keeps a client that doesn't read, or doesn't send its CONNECT, from holding up the end of its connection.
func (c *conn) hurry() {
	select {
	case <-time.After(lastWriteWait):
		c.socket.Close()
	case <-c.removed:
	}
}
