package devices

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"chorale/jepsen/history"
	"chorale/node/mqtt/packet"
)

// This file writes what the MQTT test clients do into the test history, for check.MQTT. A packet is recorded before it
// is sent, because the node may act on it even if no answer comes. "now" is the history's logical clock.

const (
	// patience is how long a client waits for a node, before it tries another one.
	patience = 3 * time.Second
	// keepAlive is the keep-alive of all clients, in seconds. They send a PINGREQ once per second.
	keepAlive = 2
	// sessionExpiry outlasts every run. It is in seconds.
	sessionExpiry = 24 * 60 * 60
)

// profile says how a client connects.
type profile struct {
	id         string
	version    packet.Version
	persistent bool
	willQoS    byte         // 0 for no will
	willDelay  uint32       // in seconds; it needs a persistent session and version 5
	window     uint16       // the Receive Maximum in version 5, or 0
	sleeper    *packet.Will // a will that is never due, and isn't recorded
}

// link is a connection that records what happens on it. Use it from one goroutine.
type link struct {
	conn    *Conn
	rec     *history.Recorder
	index   int  // in history.MQTT.Connections
	present bool // the CONNACK said that the session existed
	// packets has what the node sends. It is closed when the connection ends, or the node is silent for too long.
	packets chan packet.Packet
}

// connect makes one attempt to connect to a node. It returns nil if that fails.
func (f *Fleet) connect(ctx context.Context, node string, p profile) *link {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	raw, err := f.Dial(ctx, node)
	if err != nil {
		return nil
	}

	hello := &packet.Connect{Version: p.version, ClientID: p.id, CleanStart: !p.persistent, KeepAlive: keepAlive}
	hello.Properties.ReceiveMaximum = p.window
	hello.Will = p.sleeper
	if p.persistent {
		hello.Properties.SessionExpiry = packet.Some[uint32](sessionExpiry)
	}

	l := &link{rec: f.Recorder, packets: make(chan packet.Packet)}
	l.rec.MQTT(func(m *history.MQTT, now uint64) {
		l.index = len(m.Connections)
		m.Connections = append(m.Connections, history.Connection{Client: p.id, Node: node, Persistent: p.persistent})
		if p.willQoS == 0 {
			return
		}

		will := history.Publish{
			Topic: willTopics + p.id, Payload: fmt.Sprintf("will of %s in connection %d", p.id, l.index), QoS: p.willQoS,
			Will: true, Delayed: p.willDelay > 0, Sends: []history.Send{{Connection: l.index, At: now}},
		}
		m.Publishes = append(m.Publishes, will)
		hello.Will = &packet.Will{Topic: will.Topic, Payload: []byte(will.Payload), QoS: will.QoS}
		hello.Will.Properties.WillDelay = p.willDelay
	})

	conn, ack, err := Connect(ctx, raw, hello)
	if err != nil {
		l.failed(err)
		return nil
	}

	l.conn, l.present = conn, ack.SessionPresent
	l.record(func(c *history.Connection, now uint64) { c.Accepted, c.Present = now, l.present })
	go l.read()
	return l
}

func (l *link) record(change func(c *history.Connection, now uint64)) {
	l.rec.MQTT(func(m *history.MQTT, now uint64) { change(&m.Connections[l.index], now) })
}

// violation records that the node has broken the protocol.
func (l *link) violation(format string, args ...any) {
	l.record(func(c *history.Connection, _ uint64) { c.Violation = fmt.Sprintf(format, args...) })
}

// failed records an error if it is a violation. Faults explain all other errors.
func (l *link) failed(err error) {
	if errors.As(err, new(*packet.Error)) {
		l.violation("%v", err)
	}
}

func (l *link) read() {
	defer close(l.packets)
	for {
		_ = l.conn.SetReadDeadline(time.Now().Add(patience)) // it fails only if Receive does too
		p, err := l.conn.Receive()
		if err != nil {
			l.failed(err)
			return
		}
		l.packets <- p
	}
}

// send ignores errors, because they also end l.packets.
func (l *link) send(p packet.Packet) { _ = l.conn.Send(p) }

// close ends the connection without a DISCONNECT.
func (l *link) close() {
	l.conn.Close()
	for range l.packets {
	}
}

// disconnect ends the connection, and asks the node to discard the will.
func (l *link) disconnect() {
	l.record(func(c *history.Connection, _ uint64) { c.Disconnected = true })
	l.send(&packet.Disconnect{})
	l.close()
}

// outgoing is a message of a client.
type outgoing struct {
	packet.Publish
	index    int  // in history.MQTT.Publishes; valid if sent is true
	sent     bool // on any connection
	received bool // the node has sent a PUBREC
}

// publish sends a message for the first time, or again.
func (l *link) publish(o *outgoing) {
	l.rec.MQTT(func(m *history.MQTT, now uint64) {
		if !o.sent {
			o.index = len(m.Publishes)
			m.Publishes = append(m.Publishes, history.Publish{
				Topic: o.Topic, Payload: string(o.Payload), QoS: o.QoS, Retain: o.Retain,
			})
		}
		p := &m.Publishes[o.index]
		p.Sends = append(p.Sends, history.Send{Connection: l.index, At: now})
	})

	o.Dup = o.sent
	o.sent = true
	l.send(&o.Publish)
}

// acknowledged records the PUBACK or PUBREC of a message.
func (l *link) acknowledged(o *outgoing) {
	l.rec.MQTT(func(m *history.MQTT, now uint64) { m.Publishes[o.index].Return = now })
}

// subscribe subscribes to the subtrees with the given prefixes.
func (l *link) subscribe(qos byte, prefixes ...string) {
	request := &packet.Subscribe{ID: subscribeID}
	var filters []string
	for _, prefix := range prefixes {
		request.Subscriptions = append(request.Subscriptions, packet.Subscription{Filter: prefix + "#", QoS: qos})
		filters = append(filters, prefix+"**")
	}

	l.record(func(c *history.Connection, now uint64) {
		c.Subscription = history.Subscription{Filters: filters, QoS: qos, Invoke: now}
	})
	l.send(request)
}

// subscribeID is a packet ID that no message has.
const subscribeID = 1000

// subscribed records a SUBACK.
func (l *link) subscribed(ack *packet.Suback) {
	l.record(func(c *history.Connection, now uint64) {
		c.Subscription.Return = now
		for _, granted := range ack.Reasons {
			if byte(granted) != c.Subscription.QoS {
				c.Violation = strings.TrimSpace(fmt.Sprintf("a SUBACK says %v %s", granted, ack.Properties.ReasonString))
			}
		}
	})
}

// deliver records that the application got a message.
func (l *link) deliver(p *packet.Publish) {
	l.record(func(c *history.Connection, _ uint64) {
		c.Deliveries = append(c.Deliveries, history.Delivery{Topic: p.Topic, Payload: string(p.Payload), Retained: p.Retain})
	})
}
