package devices

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"chorale/internal/wait"
	"chorale/node/mqtt/packet"
)

const (
	// maxUnacknowledged limits the messages that a device has in flight.
	maxUnacknowledged = 4
	// longestStay is how long a device keeps a connection at most, while there are faults.
	longestStay = 6 * time.Second
	// stateCount is the number of topics with retained messages.
	stateCount = 3
)

// device is a client that publishes, and that subscribes if its session is persistent. It moves from node to node, and
// often drops its connection in the middle of an exchange. Use it from one goroutine.
//
// Its link (one connection) records all packets for the checkers. When the faults end, the fleet of test clients is
// calm. The device then publishes a last message. If it subscribes, the arrival of that message shows that it has
// caught up.
type device struct {
	profile
	fleet *Fleet
	rng   *rand.Rand
	qos   byte // of its subscription

	// These are the client's part of the session.
	subscribed bool
	inFlight   []*outgoing     // oldest first
	unreleased map[uint16]bool // the IDs of delivered QoS 2 messages

	count int    // of its messages
	last  string // the payload of its last message, once the faults have ended
	ended bool   // it has received that message
}

// run works until the faults end. It then continues until the device has caught up, or until ctx ends.
func (d *device) run(ctx context.Context) error {
	var old *link // a connection that the node may still take for the owner
	for ; ctx.Err() == nil; wait.Sleep(ctx, upTo(d.rng, 300*time.Millisecond)) {
		l := d.fleet.connect(ctx, pick(d.rng, d.fleet.Nodes...), d.profile)
		if l == nil {
			continue
		}

		if old != nil {
			d.haunt(old)
			old = nil
		}

		d.resume(l)
		d.serve(ctx, l)
		switch n := d.rng.IntN(4); {
		case d.done():
			l.close()
			return nil
		case n == 0:
			l.disconnect()
		case n == 1: // meanwhile, messages can be removed before the session gets them
			l.close()
			d.stayAway()
		default:
			old = l
		}
	}

	if old != nil {
		old.close()
	}
	return fmt.Errorf("%s has %d messages in flight; subscribed: %v; received its last message: %v",
		d.id, len(d.inFlight), d.subscribed, d.ended)
}

// stayAway waits for a while, or until the faults end.
func (d *device) stayAway() {
	select {
	case <-time.After(upTo(d.rng, longestStay)):
	case <-d.fleet.calmed:
	}
}

func (d *device) done() bool {
	return d.last != "" && len(d.inFlight) == 0 && (d.ended || !d.persistent)
}

// haunt publishes on a connection that was replaced. The cluster must not store that message.
func (d *device) haunt(old *link) {
	o := d.draw()
	o.ID = maxUnacknowledged + 1
	if len(o.Payload) > 0 { // the checker can't tell who has sent an empty message
		old.publish(o)
	}
	old.close()
}

// resume sends what the last connection has left unfinished.
func (d *device) resume(l *link) {
	if !l.present {
		d.subscribed = false
		d.inFlight = nil
		d.unreleased = map[uint16]bool{}
		d.last = ""
	}

	for _, o := range d.inFlight {
		if o.received {
			l.send(&packet.Ack{Kind: packet.TypePubrel, ID: o.ID})
		} else {
			l.publish(o)
		}
	}

	if d.persistent && !d.subscribed {
		l.subscribe(d.qos, dataTopics, willTopics)
	}
}

// serve uses a connection until it fails, or until the device is done or decides to leave.
func (d *device) serve(ctx context.Context, l *link) {
	leave, ping, next := time.After(upTo(d.rng, longestStay)), time.Tick(time.Second), time.After(0)
	for !d.done() {
		select {
		case p, ok := <-l.packets:
			if !ok || d.stumbles() || !d.handle(l, p) {
				return
			}
		case <-next:
			d.publish(l)
			next = time.After(pick(d.rng, 0, upTo(d.rng, 4*d.fleet.Pause)))
			if d.stumbles() {
				return
			}
		case <-ping:
			l.send(&packet.Pingreq{})
		case <-leave:
			if !d.fleet.calm() {
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// stumbles decides whether the device abandons its connection at this step.
func (d *device) stumbles() bool { return d.rng.IntN(150) == 0 && !d.fleet.calm() }

// publish sends a new message, if the device may. It takes the lowest free packet ID, so IDs are reused at once.
func (d *device) publish(l *link) {
	if len(d.inFlight) == maxUnacknowledged || d.last != "" {
		return
	}

	o := d.draw()
	if d.fleet.calm() {
		if d.persistent && !d.subscribed {
			return
		}
		o.Topic = dataTopics + d.id
		o.Payload = fmt.Appendf(nil, "%s#%d, the last", d.id, d.count)
		o.Retain = false
		d.last = string(o.Payload)
	}

	for o.ID = 1; d.find(o.ID) >= 0; {
		o.ID++
	}
	d.inFlight = append(d.inFlight, o)
	l.publish(o)
}

// draw returns a random message without a packet ID.
func (d *device) draw() *outgoing {
	d.count++
	p := packet.Publish{Topic: dataTopics + d.id, QoS: pick[byte](d.rng, 1, 2)}
	p.Payload = fmt.Appendf(nil, "%s#%d", d.id, d.count)
	if d.rng.IntN(3) == 0 {
		p.Topic = fmt.Sprint(stateTopics, d.rng.IntN(stateCount))
		p.Retain = d.rng.IntN(4) > 0
	}
	if p.Retain && d.rng.IntN(5) == 0 {
		p.Payload = nil
	}
	return &outgoing{Publish: p}
}

func (d *device) find(id uint16) int {
	return slices.IndexFunc(d.inFlight, func(o *outgoing) bool { return o.ID == id })
}

// handle handles a packet, and reports whether the connection can still be used.
func (d *device) handle(l *link, p packet.Packet) bool {
	switch p := p.(type) {
	case *packet.Publish:
		return d.receive(l, p)
	case *packet.Ack:
		return d.handleAck(l, p)
	case *packet.Suback:
		l.subscribed(p)
		d.subscribed = true
	case *packet.Pingresp:
	case *packet.Disconnect:
		return false
	default:
		l.violation("an unexpected %v", p.Type())
		return false
	}
	return true
}

// receive delivers a message. It returns false if the device abandons the connection before it acknowledges that.
func (d *device) receive(l *link, p *packet.Publish) bool {
	if p.QoS < 2 || !d.unreleased[p.ID] {
		l.deliver(p)
		isLast := d.last != "" && string(p.Payload) == d.last
		d.ended = d.ended || isLast
	}

	answer := &packet.Ack{Kind: packet.TypePuback, ID: p.ID}
	if p.QoS == 2 {
		d.unreleased[p.ID] = true
		answer.Kind = packet.TypePubrec
	}

	if d.stumbles() {
		return false
	}
	l.send(answer)
	return true
}

func (d *device) handleAck(l *link, ack *packet.Ack) bool {
	if ack.Kind == packet.TypePubrel {
		delete(d.unreleased, ack.ID)
		l.send(&packet.Ack{Kind: packet.TypePubcomp, ID: ack.ID})
		return true
	}

	i := d.find(ack.ID)
	// A PUBCOMP may say that the ID is unknown, because an earlier connection has released it.
	if i < 0 || ack.Kind != d.inFlight[i].awaits() || (ack.Reason.Failed() && ack.Kind != packet.TypePubcomp) {
		l.violation("an unexpected %v: %+v", ack.Kind, *ack)
		return false
	}

	o := d.inFlight[i]
	if ack.Kind != packet.TypePubcomp {
		l.acknowledged(o)
	}
	if ack.Kind == packet.TypePubrec {
		o.received = true
		l.send(&packet.Ack{Kind: packet.TypePubrel, ID: o.ID})
	} else {
		d.inFlight = slices.Delete(d.inFlight, i, i+1)
	}
	return true
}

// awaits returns the type of the node's next answer.
func (o *outgoing) awaits() packet.Type {
	switch {
	case o.QoS == 1:
		return packet.TypePuback
	case o.received:
		return packet.TypePubcomp
	}
	return packet.TypePubrec
}
