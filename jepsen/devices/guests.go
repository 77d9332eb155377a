package devices

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/history"
	"chorale/node/mqtt/packet"
)

// This file has the MQTT clients that connect only once. Visitors leave wills, observers read the retained messages,
// and confidants store a text that an erasure must remove later.
// A Fleet is all MQTT clients of a test run, and a link is a connection that records its packets for the checkers.

// visit starts one client after the other until the faults end. Each has a will, and never returns after its first
// connection. So if its node dies, only the cluster can publish the will.
func (f *Fleet) visit(ctx context.Context, name string, rng *rand.Rand) error {
	for i := 1; !f.calm(); i++ {
		p := profile{id: fmt.Sprint(name, "-", i), version: pickVersion(rng), willQoS: pick[byte](rng, 1, 2)}
		if p.version == packet.V5 && rng.IntN(2) == 0 {
			p.persistent, p.willDelay = true, 1
		}

		var l *link
		if !wait.Until(ctx, retryEvery, func() bool {
			l = f.connect(ctx, pick(rng, f.Nodes...), p)
			return l != nil
		}) {
			return fmt.Errorf("%s can't connect", p.id)
		}

		f.idle(l, upTo(rng, longestStay))
		l.close()
	}
	return nil
}

// idle keeps a connection alive until it fails, the time has passed, or the faults end.
func (f *Fleet) idle(l *link, most time.Duration) {
	leave, ping := time.After(most), time.Tick(time.Second)
	for {
		select {
		case _, ok := <-l.packets:
			if !ok {
				return
			}
		case <-ping:
			l.send(&packet.Pingreq{})
		case <-leave:
			return
		case <-f.calmed:
			return
		}
	}
}

// observe asks random nodes for the retained messages, until the faults end.
func (f *Fleet) observe(ctx context.Context, rng *rand.Rand) {
	for wait.Sleep(ctx, upTo(rng, 8*f.Pause)) && !f.calm() {
		f.look(ctx, pick(rng, f.Nodes...), pickVersion(rng))
	}
}

// retainedPatience is how long a node tries to read retained messages, before it lets live ones go first.
const retainedPatience = 3 * time.Second

// look gets the retained messages from a node, and reports whether it got all of them.
func (f *Fleet) look(ctx context.Context, node string, version packet.Version) bool {
	id := fmt.Sprint("observer-", f.looks.Add(1))
	l := f.connect(ctx, node, profile{id: id, version: version})
	if l == nil {
		return false
	}
	defer l.disconnect()
	defer context.AfterFunc(ctx, func() { l.conn.Close() })()

	// MQTT doesn't say where the retained messages end. So the client publishes a marker, and reads until that arrives.
	marker := &outgoing{Publish: packet.Publish{
		Topic: stateTopics + "marker", QoS: 1, ID: 1, Payload: fmt.Append(nil, "marker ", l.index),
	}}
	begin := time.Now()
	l.subscribe(1, stateTopics)
	for p := range l.packets {
		switch p := p.(type) {
		case *packet.Suback:
			l.subscribed(p)
			l.publish(marker)
		case *packet.Publish:
			l.deliver(p)
			if string(p.Payload) == string(marker.Payload) {
				// After retainedPatience, the marker may have overtaken retained messages. The checker must then not require
				// them.
				horizon, late := f.Horizon(), time.Since(begin) >= retainedPatience
				postponed := late && (f.Postponed == nil || f.Postponed(id))
				l.record(func(c *history.Connection, _ uint64) {
					c.Marker, c.Horizon, c.Postponed = string(p.Payload), horizon, postponed
				})
				return true
			}
			l.send(&packet.Ack{Kind: packet.TypePuback, ID: p.ID})
		}
	}
	return false
}

// Confide stores a text in a topic as a retained message, and as a will that is delayed beyond the end of the run. It
// reports whether the node has confirmed both. The topic must be below history.MQTTRoot.
func (f *Fleet) Confide(ctx context.Context, node, topic, text string) bool {
	will := &packet.Will{Topic: topic, Payload: []byte("will " + text), QoS: 1}
	will.Properties.WillDelay = sessionExpiry
	id := fmt.Sprint("confidant-", f.looks.Add(1))
	l := f.connect(ctx, node, profile{id: id, version: packet.V5, persistent: true, sleeper: will})
	if l == nil {
		return false
	}
	defer l.close()

	o := &outgoing{Publish: packet.Publish{Topic: topic, QoS: 1, ID: 1, Retain: true, Payload: []byte(text)}}
	l.publish(o)
	ack, ok := (<-l.packets).(*packet.Ack)
	if !ok || ack.Reason.Failed() {
		return false
	}
	l.acknowledged(o)
	return true
}
