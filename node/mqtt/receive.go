package mqtt

import (
	"context"
	"encoding/binary"
	"slices"

	"chorale/internal/message"
	"chorale/node/mqtt/names"
	"chorale/node/mqtt/packet"
	"chorale/node/replica/registers"
	"chorale/node/service"
)

// This file stores the messages of a client. Those that arrive together form one atomic batch, and are acknowledged
// once that is stored.
//
// With QoS 2, a client repeats a PUBLISH until it gets the PUBREC, and then releases the packet's ID with a PUBREL.
// A persistent session stores the ID together with the message, so any node can recognize a repeat.
//
// A save rewrites the session's register. Each write of messages has that register's version (conn.stored) as its
// condition, so a save or a takeover fences all writes that are still on their way.

const (
	// receiveMaximum limits the messages with QoS 2 that a client has sent, but not released. A client of version 3.1.1
	// can't know the limit, so it gets as many as fit into the inbox.
	receiveMaximum, receiveMaximum311 = 1024, 60_000
	// maxAliases limits the topic aliases in each direction.
	maxAliases = 64
)

// inbox is the value of a session's second register, which each atomic batch of messages rewrites.
type inbox struct {
	// atomicBatches counts those that were stored. If a write gets no answer, the count shows whether it has succeeded.
	atomicBatches uint64
	// unreleased has the IDs of the stored messages with QoS 2 whose PUBREL hasn't come.
	unreleased map[uint16]struct{}
}

// decodeInbox reads 8 bytes for the atomic batches, and 2 for each ID. The value is empty if the register doesn't
// exist.
func decodeInbox(value []byte) (in inbox) {
	if len(value) >= 8 {
		in.atomicBatches = binary.LittleEndian.Uint64(value)
		for rest := value[8:]; len(rest) >= 2; rest = rest[2:] {
			in.add(binary.LittleEndian.Uint16(rest))
		}
	}
	return in
}

func (in *inbox) add(id uint16) {
	if in.unreleased == nil {
		in.unreleased = map[uint16]struct{}{}
	}
	in.unreleased[id] = struct{}{}
}

func (in *inbox) has(id uint16) bool {
	_, ok := in.unreleased[id]
	return ok
}

// receiver is the part of a connection's state that is about messages from the client.
type receiver struct {
	inbox inbox
	// inboxChanged says that the queued packets must not be sent before the inbox is stored.
	inboxChanged bool
	arrivals     []arrival // that aren't stored yet
	// drops, if not nil, must be in the audit log before the queued packets are sent.
	drops        *service.Drops
	theirAliases map[uint16]string
	noLocal      bool // a subscription doesn't want the client's own messages, so these must name their sender
}

// arrival is a message from the client.
type arrival struct {
	post  service.Post
	topic string // as the client wrote it
	bytes int    // of the payload
	qos   byte
	id    uint16
	dup   bool // the client has sent it before
}

func newArrival(p *packet.Publish, bytes int) arrival {
	return arrival{topic: p.Topic, bytes: bytes, qos: p.QoS, id: p.ID, dup: p.Dup}
}

// receive handles a PUBLISH.
func (c *conn) receive(ctx context.Context, p *packet.Publish) error {
	if len(p.Properties.SubscriptionIDs) > 0 {
		return packet.Errorf(packet.ProtocolError, "a PUBLISH from a client must not have a subscription identifier")
	}
	if err := c.resolveAlias(p); err != nil {
		return err
	}
	if p.QoS == 2 {
		if isNew, err := c.admitID(ctx, p.ID); !isNew || err != nil {
			return err
		}
	}

	a := newArrival(p, len(p.Payload))
	name, invalid := names.Topic(p.Topic)
	if invalid != nil {
		return c.rejectInOrder(ctx, a, invalid)
	}

	draft := message.Draft{Headers: headers(p.QoS, p.Retain, &p.Properties), Payload: p.Payload}
	if expiry := p.Properties.MessageExpiry; expiry.Set {
		draft.Headers = append(draft.Headers, expiryHeader(c.broker.backend.Now(), expiry.Value))
	}
	if c.noLocal || c.bridge {
		draft.Headers = append(draft.Headers, senderHeader(c.name, name))
	}

	a.post = service.Post{Topic: name, Draft: draft, Retain: p.Retain}
	c.arrivals = append(c.arrivals, a)
	return nil
}

// resolveAlias notes or looks up the topic alias of a packet (section 3.3.2.3.4).
func (c *conn) resolveAlias(p *packet.Publish) error {
	switch alias := p.Properties.TopicAlias; {
	case alias == 0:
	case alias > maxAliases:
		return packet.Errorf(packet.TopicAliasInvalid, "the topic alias %d is above the maximum of %d", alias, maxAliases)
	case p.Topic == "":
		p.Topic = c.theirAliases[alias]
		if p.Topic == "" {
			return packet.Errorf(packet.ProtocolError, "the topic alias %d was not set on this connection", alias)
		}
	default:
		if _, err := names.Topic(p.Topic); err != nil {
			return err
		}
		if c.theirAliases == nil {
			c.theirAliases = map[uint16]string{}
		}
		more := len(p.Topic) - len(c.theirAliases[alias])
		c.theirAliases[alias] = p.Topic
		return c.call.ChargeMemory(int64(more))
	}
	return nil
}

// admitID reports whether a message with QoS 2 is new. If it is stored already, admitID acknowledges it again.
func (c *conn) admitID(ctx context.Context, id uint16) (isNew bool, err error) {
	limit := receiveMaximum
	if c.version != packet.V5 {
		limit = receiveMaximum311
	}

	// The inbox only knows stored messages. So store those that wait, if they can affect the answer or its order.
	if c.inbox.has(id) || len(c.inbox.unreleased)+len(c.arrivals) >= limit ||
		slices.ContainsFunc(c.arrivals, func(a arrival) bool { return a.id == id }) {
		if err := c.storeArrivals(ctx); err != nil {
			return false, err
		}
	}

	switch {
	case c.inbox.has(id):
		c.send(&packet.Ack{Kind: packet.TypePubrec, ID: id})
		return false, nil
	case len(c.inbox.unreleased) >= limit:
		return false, packet.Errorf(packet.ReceiveMaximumExceeded,
			"more than %d messages with QoS 2 wait for their PUBREL", limit)
	}
	return true, nil
}

// complete handles a PUBREL. After the PUBCOMP, the client may use the ID for another message.
func (c *conn) complete(ctx context.Context, id uint16) error {
	if !c.inbox.has(id) { // the client may not have waited for the PUBREC
		if err := c.storeArrivals(ctx); err != nil {
			return err
		}
	}

	answer := &packet.Ack{Kind: packet.TypePubcomp, ID: id, Reason: packet.PacketIDNotFound}
	if c.inbox.has(id) {
		delete(c.inbox.unreleased, id)
		c.inboxChanged = c.inboxChanged || c.persistent()
		answer.Reason = packet.Success
	}
	c.send(answer)
	return nil
}

// storeArrivals stores and acknowledges the messages that have arrived.
func (c *conn) storeArrivals(ctx context.Context) error {
	arrivals := c.arrivals
	c.arrivals = nil
	return c.storeAll(ctx, arrivals)
}

// storeAll stores messages in one atomic batch. If that is refused, it tries each half, until it has found the reason.
func (c *conn) storeAll(ctx context.Context, arrivals []arrival) error {
	if len(arrivals) == 0 {
		return nil
	}

	switch err := c.store(ctx, arrivals); {
	case err == nil:
	case !refused(err) || kindOf(err) == service.Unauthenticated:
		return err
	case len(arrivals) == 1:
		return c.reject(arrivals[0], err)
	default:
		if err := c.storeAll(ctx, arrivals[:len(arrivals)/2]); err != nil {
			return err
		}
		return c.storeAll(ctx, arrivals[len(arrivals)/2:])
	}

	c.received.Add(uint64(len(arrivals)))
	for _, a := range arrivals {
		c.broker.counts.received[a.qos].Add(1)
		if a.qos == 2 {
			c.inbox.add(a.id)
		}
		if a.qos > 0 {
			c.send(a.ack())
		}
	}
	return nil
}

func (a arrival) ack() *packet.Ack {
	if a.qos == 2 {
		return &packet.Ack{Kind: packet.TypePubrec, ID: a.id}
	}
	return &packet.Ack{Kind: packet.TypePuback, ID: a.id}
}

// rejectInOrder first stores the messages that have arrived before, so that the acknowledgements keep their order.
func (c *conn) rejectInOrder(ctx context.Context, a arrival, why error) error {
	if err := c.storeArrivals(ctx); err != nil {
		return err
	}
	return c.reject(a, why)
}

// reject tells the client that a message was refused. If no acknowledgement can say so, and the message can't be
// dropped, it returns the error, which ends the connection. Otherwise the message would be lost silently.
//
// To drop a message is to record and acknowledge it without storing it. That is for bridges and older clients, which
// would repeat it forever. A notification is a bridge's report of its own state, without which it works, too.
func (c *conn) reject(a arrival, why error) error {
	switch cause := causeOf(why); {
	case c.isNotification(a.topic, why):
		c.report(ignoredNotification, a.topic, errNotification)
	case mayDrop(c.version, c.bridge, a.dup) && cause.permanent():
		c.report(droppedMessage, a.topic, why)
		c.drop(a, cause, why)
	case a.qos == 0 || c.version != packet.V5:
		return topicError{why, a.topic}
	default:
		c.report(refusedMessage, a.topic, why)
	}

	if a.qos > 0 {
		answer, e := a.ack(), explain(why, packet.TypePuback)
		answer.Reason = e.Reason
		c.sendExplained(answer, &answer.Properties, e.Text)
	}
	return nil
}

// store stores messages and the inbox exactly once, on the condition that the connection still owns its session.
func (c *conn) store(ctx context.Context, arrivals []arrival) error {
	ab := &service.AtomicBatch{Messages: make([]service.Post, len(arrivals)), Writes: []message.Write{
		{Key: registers.MQTTSessions + c.name, Expected: &c.stored, CheckOnly: true},
		{Key: registers.MQTTInboxes + c.name, Value: c.nextInbox(arrivals)},
	}}
	for i, a := range arrivals {
		ab.Messages[i] = a.post
	}

	for retry := (retries{}); ; {
		err := c.storeAsCaller(ctx, ab)
		if hasReason(err, service.ReasonConflict) {
			return errTakenOver
		}
		if err == nil {
			break
		}
		if !retry.await(ctx, err) {
			return err
		}
		if throttledFor(err) > 0 {
			continue
		}

		// The atomic batch may be stored, or still be on its way. After a save it can't be stored any more, and this node has
		// applied it if it was.
		if failure := c.save(ctx, nil); refused(failure) {
			return err // the caller must not take this for a refusal of the messages
		} else if failure != nil {
			return failure
		}

		r, _ := c.broker.backend.Register(registers.MQTTInboxes + c.name)
		if decodeInbox(r.Value).atomicBatches > c.inbox.atomicBatches {
			if err := c.checkOwner(); err != nil { // otherwise the inbox may be that of the next connection
				return err
			}
			break
		}
	}

	c.inbox.atomicBatches++
	c.inboxChanged = false
	return nil
}

// nextInbox returns the value of the inbox after the messages are stored; see decodeInbox.
func (c *conn) nextInbox(arrivals []arrival) []byte {
	value := binary.LittleEndian.AppendUint64(nil, c.inbox.atomicBatches+1)
	if !c.persistent() {
		return value
	}
	for id := range c.inbox.unreleased {
		value = binary.LittleEndian.AppendUint16(value, id)
	}
	for _, a := range arrivals {
		if a.qos == 2 {
			value = binary.LittleEndian.AppendUint16(value, a.id)
		}
	}
	return value
}
