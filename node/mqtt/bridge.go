package mqtt

import (
	"context"
	"errors"
	"time"

	"chorale/node/mqtt/packet"
	"chorale/node/service"
)

// A bridge is a broker that passes on the messages of its own clients; see packet.Connect.Bridge. Its subscriptions
// have the options No Local and Retain As Published, so that its own messages don't return to it in a loop, and
// retained ones stay retained on its side.

// mayDrop reports whether a message is recorded, acknowledged and dropped if it can never be stored. Before version 5,
// only a closed connection can refuse a message. A client that repeats it then would do so forever, and all later ones
// would wait. A bridge isn't even refused once: its messages aren't its own, and it sends the retained ones anew at
// each connect.
func mayDrop(v packet.Version, bridge, repeated bool) bool {
	return bridge || (repeated && v != packet.V5)
}

// drop notes a message that conn.flush must record before it sends the acknowledgement.
func (c *conn) drop(a arrival, cause Cause, why error) {
	if c.drops == nil {
		c.drops = &service.Drops{Client: c.session.ClientID, Error: why.Error()}
	}
	c.drops.Add(a.topic, cause.String(), a.bytes)
}

// recordDrops waits until the audit log has the dropped messages, if there are any.
func (c *conn) recordDrops(ctx context.Context) error {
	for retry := (retries{}); c.drops != nil; {
		if _, err := service.RecordDrops.Do(ctx, c.caller, c.drops); err == nil {
			c.broker.counts.dropped.Add(c.drops.Messages())
			c.broker.counts.lastDrop.Store(new(time.Now()))
			c.drops = nil
		} else if !retry.await(ctx, err) {
			return err
		}
	}
	return nil
}

var errNotification = errors.New("the token may not publish the state of this bridge, which works without it: " +
	"grant the right, or set notifications_local_only in Mosquitto")

// isNotification reports whether an error is the lack of the right to the topic in which Mosquitto reports the state of
// a bridge. By default, it has a will there, and publishes there at each connect. Tenants choose their own client IDs,
// so they can't get that right for free.
func (c *conn) isNotification(topic string, why error) bool {
	return kindOf(why) == service.Denied && topic == "$SYS/broker/connection/"+c.session.ClientID+"/state"
}
