package mqtt

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/admission/budget"
	"chorale/node/mqtt/packet"
	"chorale/node/service"
	"chorale/node/service/servicetest"

	"github.com/hashicorp/go-hclog"
)

// rig is a node in memory. Its tests run in virtual time.
type rig struct {
	*servicetest.Node
	t       *testing.T
	service *service.Service
	root    *service.Caller
	broker  *Broker
	budget  *budget.Budget  // of the connections, or nil
	ctx     context.Context // of the connections
	tasks   sync.WaitGroup

	logMu sync.Mutex
	log   strings.Builder

	postponed sync.Map // by client ID
}

func run(t *testing.T, test func(*rig)) {
	runOn(t, solo, test)
}

func solo(t *testing.T) *servicetest.Node { return servicetest.Solo(t, true) }

func runOn(t *testing.T, start func(*testing.T) *servicetest.Node, test func(*rig)) {
	t.Parallel()
	runAlone(t, start, test)
}

func runAlone(t *testing.T, start func(*testing.T) *servicetest.Node, test func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{Node: start(t), t: t, ctx: t.Context()}
		r.DecodeWill = DecodeWill
		r.service = service.New(service.Options{
			Replica: r.Replica, Log: hclog.NewNullLogger(), ElectionTimeout: time.Second, Plaintext: true,
			Members: func() []*api.MemberStatus { return nil }, MQTTSessions: func() service.MQTTSessions { return r.broker },
		})
		r.root = must.Get(r.service.Authenticate(t.Context(), service.Credentials{}, service.GetStatus))
		broker := r.newBroker()
		r.broker = broker
		r.tasks.Go(func() { _ = broker.Run(t.Context()) })
		t.Cleanup(func() {
			r.tasks.Wait()
			r.service.End()
			time.Sleep(time.Minute) // for timers
		})
		test(r)
	})
}

// newBroker returns a broker that shares nothing but the cluster with the others.
func (r *rig) newBroker() *Broker {
	return New(Options{
		Service: r.service, Log: hclog.New(&hclog.LoggerOptions{Output: &r.log, Mutex: &r.logMu}),
		OnPostponed: func(client string) { r.postponed.Store(client, true) },
	})
}

// takeLog returns what the brokers have logged since its last call.
func (r *rig) takeLog() string {
	r.logMu.Lock()
	defer r.logMu.Unlock()
	defer r.log.Reset()
	return r.log.String()
}

// token returns the secret of a new token.
func (r *rig) token(name string, rights *api.Rights) []byte {
	q := &api.CreateTokenRequest{Name: name, Rights: rights}
	return []byte(must.Get(service.CreateToken.Do(r.t.Context(), r.root, q)).Secret)
}

// client is the other end of a connection.
type client struct {
	t       *testing.T
	socket  net.Conn
	version packet.Version
	packets chan packet.Packet // closed when the connection ends
	connack *packet.Connack
	lastID  uint16
}

func (r *rig) dial(v packet.Version) *client {
	near, far := net.Pipe()
	broker, ctx := r.broker, r.ctx
	serve := func(ctx context.Context, far net.Conn) { broker.Serve(ctx, far, service.Credentials{Address: "test"}) }
	if b := r.budget; b != nil {
		r.tasks.Go(func() { budget.Serve(ctx, b.Add(far), serve) })
	} else {
		r.tasks.Go(func() { serve(ctx, far) })
	}
	c := &client{t: r.t, socket: near, version: v, packets: make(chan packet.Packet, 10_000)}
	r.tasks.Go(func() {
		defer close(c.packets)
		for in := bufio.NewReader(near); ; {
			p, err := packet.Read(in, v, 1<<30)
			if err != nil {
				if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrClosedPipe) {
					r.t.Errorf("the broker sent: %v", err)
				}
				return
			}
			c.packets <- p
		}
	})
	return c
}

// try sends a CONNECT, of version 5 unless it has one, and waits for the CONNACK.
func (r *rig) try(p packet.Connect) *client {
	r.t.Helper()
	if p.Version == 0 {
		p.Version = packet.V5
	}
	c := r.dial(p.Version)
	c.send(&p)
	c.connack = next[*packet.Connack](c)
	return c
}

func (r *rig) connect(p packet.Connect) *client {
	r.t.Helper()
	c := r.try(p)
	if c.connack.Reason != packet.Success {
		r.t.Fatalf("refused: %v: %s", c.connack.Reason, c.connack.Properties.ReasonString)
	}
	return c
}

func clean(id string) packet.Connect { return packet.Connect{ClientID: id, CleanStart: true} }

func lasting(id string, seconds uint32) packet.Connect {
	return packet.Connect{ClientID: id, Properties: packet.Properties{SessionExpiry: packet.Some(seconds)}}
}

// send writes packets all at once.
func (c *client) send(packets ...packet.Packet) {
	var out []byte
	for _, p := range packets {
		out = must.Get(packet.Append(out, p, c.version))
	}
	_, _ = c.socket.Write(out) // the test notices a closed connection when it reads
}

// next returns the next packet, which must have the given type.
func next[P packet.Packet](c *client) P {
	c.t.Helper()
	select {
	case p := <-c.packets:
		wanted, ok := p.(P)
		if !ok {
			c.t.Fatalf("got %T %+v, want a %T", p, p, wanted)
		}
		return wanted
	case <-time.After(time.Minute):
		c.t.Fatalf("got nothing, want a %T", *new(P))
		panic("unreachable")
	}
}

func (c *client) expectAck(kind packet.Type, id uint16, reason packet.Reason) {
	c.t.Helper()
	if a := next[*packet.Ack](c); a.Kind != kind || a.ID != id || a.Reason != reason {
		c.t.Fatalf("got %v %d (%v), want %v %d (%v)", a.Kind, a.ID, a.Reason, kind, id, reason)
	}
}

// expectEnd checks that the broker closes the connection, in version 5 after a DISCONNECT with the reason.
func (c *client) expectEnd(reason packet.Reason) {
	c.t.Helper()
	if c.version == packet.V5 {
		if got := next[*packet.Disconnect](c); got.Reason != reason {
			c.t.Fatalf("disconnected with %v (%s), want %v", got.Reason, got.Properties.ReasonString, reason)
		}
	}
	c.expectClosed()
}

func (c *client) expectClosed() {
	c.t.Helper()
	select {
	case p, open := <-c.packets:
		if open {
			c.t.Fatalf("got %T %+v, want the end of the connection", p, p)
		}
	case <-time.After(time.Minute):
		c.t.Fatal("the connection stays open")
	}
}

func (c *client) disconnect() {
	c.t.Helper()
	c.send(&packet.Disconnect{})
	c.expectClosed()
}

// vanish closes the connection without a DISCONNECT, and lets the broker notice.
func (c *client) vanish() {
	c.socket.Close()
	time.Sleep(100 * time.Millisecond)
}

func (c *client) newID() uint16 {
	c.lastID++
	return c.lastID
}

// publish sends a message and completes its handshake. The client must not get messages meanwhile.
func (c *client) publish(p packet.Publish) {
	c.t.Helper()
	if p.QoS > 0 {
		p.ID = c.newID()
	}
	c.send(&p)
	switch p.QoS {
	case 0:
		c.send(&packet.Pingreq{})
		next[*packet.Pingresp](c)
	case 1:
		c.expectAck(packet.TypePuback, p.ID, packet.Success)
	case 2:
		c.expectAck(packet.TypePubrec, p.ID, packet.Success)
		c.send(&packet.Ack{Kind: packet.TypePubrel, ID: p.ID})
		c.expectAck(packet.TypePubcomp, p.ID, packet.Success)
	}
}

func plain(topic, payload string, qos byte) packet.Publish {
	return packet.Publish{Topic: topic, Payload: []byte(payload), QoS: qos}
}

func retained(topic, payload string) packet.Publish {
	return packet.Publish{Topic: topic, Payload: []byte(payload), QoS: 1, Retain: true}
}

// ask subscribes, and returns the answer for the filter.
func (c *client) ask(s packet.Subscription, ids ...uint32) packet.Reason {
	c.t.Helper()
	c.send(&packet.Subscribe{
		ID: c.newID(), Subscriptions: []packet.Subscription{s}, Properties: packet.Properties{SubscriptionIDs: ids},
	})
	return next[*packet.Suback](c).Reasons[0]
}

func (c *client) subscribe(filter string, qos byte) {
	c.t.Helper()
	if got := c.ask(packet.Subscription{Filter: filter, QoS: qos}); got != packet.Reason(qos) {
		c.t.Fatalf("%s: got %v, want QoS %d", filter, got, qos)
	}
}

func (c *client) unsubscribe(filter string) packet.Reason {
	c.t.Helper()
	c.send(&packet.Unsubscribe{ID: c.newID(), Filters: []string{filter}})
	return append(next[*packet.Unsuback](c).Reasons, packet.Success)[0]
}

// collect returns the messages that arrive until there is a pause. It can also complete their handshakes.
func (c *client) collect(acknowledge bool) (messages []*packet.Publish) {
	c.t.Helper()
	for {
		select {
		case p := <-c.packets:
			if m, ok := p.(*packet.Publish); ok {
				if messages = append(messages, m); acknowledge && m.QoS > 0 {
					c.send(arrival{qos: m.QoS, id: m.ID}.ack())
				}
			} else if a, ok := p.(*packet.Ack); ok && a.Kind == packet.TypePubrel && acknowledge {
				c.send(&packet.Ack{Kind: packet.TypePubcomp, ID: a.ID})
			} else {
				c.t.Fatalf("got %T %+v, want messages", p, p)
			}
		case <-time.After(300 * time.Millisecond):
			return messages
		}
	}
}

// show returns "TOPIC=PAYLOAD/QOS", followed by "r" for the retain flag and "d" for the DUP flag.
func show(messages []*packet.Publish) (lines []string) {
	for _, m := range messages {
		line := fmt.Sprintf("%s=%s/%d", m.Topic, m.Payload, m.QoS)
		if m.Retain {
			line += "r"
		}
		if m.Dup {
			line += "d"
		}
		lines = append(lines, line)
	}
	return lines
}

// expect checks and acknowledges the messages that arrive; see show.
func (c *client) expect(want ...string) []*packet.Publish {
	c.t.Helper()
	messages := c.collect(true)
	equal(c.t, show(messages), want)
	return messages
}

func equal(t *testing.T, got, want any) {
	t.Helper()
	if g, w := fmt.Sprintf("%+v", got), fmt.Sprintf("%+v", want); g != w {
		t.Fatalf("got  %.2000s\nwant %.2000s", g, w)
	}
}

// elapse lets virtual time pass.
func elapse(d time.Duration) { time.Sleep(d) }
