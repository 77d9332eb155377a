package mqtt

import (
	"context"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/mqtt/names"
	"chorale/node/mqtt/packet"
	"chorale/node/service"
)

// This file sends messages to the client. They come in batches from the feed, which is the connection's read of the
// stream, or from a shared subscription. Only the loop of the connection calls these functions.
//
// A message with QoS 1 is a flight until its PUBACK arrives. One with QoS 2 goes through PUBREC, PUBREL and PUBCOMP.
// The window limits the flights. While it is full, the batch waits, and that backpressure stops the read.
//
// A feed reads one of three things: a flight to resend (feed.flight), the retained messages of one subscription
// (feed.retained), or the messages of all subscriptions. A copy is a retained message as it is stored in
// _retained/TOPIC. The leader stores a copy again, with a new seq, before it would expire. A replay is a subscription
// that starts in the past ($from/...).

// These limit the flights of a connection, so that they fit into the session's register. See flight.bytes.
const maxWindow, maxWindowBytes = 256, 40 << 10

// flight says how a message is sent. If its QoS isn't 0, the session keeps it until the client has acknowledged it.
type flight struct {
	ID  uint16 `json:"id"`
	Seq uint64 `json:"seq"`
	QoS byte   `json:"qos"`
	// Filter is that of a subscription that wants the message. The topic isn't stored, so an erasure needn't remove it.
	Filter string `json:"filter"`
	// Copy says that the message is the copy of a retained one, and is sent under the name of its original.
	Copy            bool     `json:"copy,omitzero"`
	Retain          bool     `json:"retain,omitzero"`
	Replay          bool     `json:"replay,omitzero"`
	SubscriptionIDs []uint32 `json:"ids,omitempty"`
	// Released says that the PUBREC has come. The PUBLISH must never be sent again.
	Released bool `json:"released,omitzero"`

	sent bool // on this connection
	// A message of a shared subscription has a lease. Its group keeps track of it, not the session.
	lease *lease
}

// bytes returns about the size of the flight in a register.
func (f *flight) bytes() int { return 100 + encodedBytes(f.Filter) + 10*len(f.SubscriptionIDs) }

// lost reports whether the flight has no message, and only frees its ID; see conn.releaseLost.
func (f *flight) lost() bool { return f.Seq == 0 }

// add lets a flight serve a subscription. A message that matches several is sent once (section 3.3.4).
func (f *flight) add(s *subscription, e *envelope) {
	f.Filter = s.Filter
	f.QoS = max(f.QoS, min(s.QoS, e.qos))
	f.Retain = f.Retain || (s.RetainAsPublished && e.retain)
	f.Replay = f.Replay || s.replays()
	if s.ID != 0 {
		f.SubscriptionIDs = append(f.SubscriptionIDs, s.ID)
	}
}

// sender is the part of a connection's state that is about messages to the client.
type sender struct {
	feed      *feed // or nil
	needsFeed bool
	feedRetry retries
	postponement
	batches chan *batch
	batch   *batch // that the loop is working on, or nil

	// watcher is nil, or has the filters of all subscriptions that aren't shared. They are at watchedAfter, or beyond it.
	watcher      service.Watcher
	watchedAfter uint64
	lastBusy     time.Time // when the feed of these subscriptions last had messages

	// offlineUntil is the last seq from before the connection. Older messages with QoS 0 aren't sent.
	offlineUntil uint64
	missed       bool // the next message must tell the client about a gap

	window, windowBytes int       // the limit for conn.inFlight, and the bytes of these flights
	lastID              [3]uint16 // by QoS
	releasedLost        bool      // see conn.releaseLost
	maxAliases          int
	ourAliases          map[string]uint16
}

// resume continues where the session's last connection has ended (section 4.4).
func (c *conn) resume() {
	c.offlineUntil = c.broker.backend.End()
	for _, s := range c.session.Subscriptions {
		_ = c.call.ChargeMemory(s.chargedBytes()) // if the connection is closed, its next read fails
		if s.QoS == 0 && !s.replays() {
			s.After = max(s.After, c.offlineUntil)
		}
	}

	for _, f := range c.session.Flights {
		c.lastID[f.QoS] = f.ID
		if f.Released {
			c.releaseFlight(f)
		}
	}
	c.subscriptionsChanged()
}

// releaseLost sends a PUBREL for each ID that a message with QoS 2 can have, if the session is from an earlier cluster.
// That one may have sent messages that the session doesn't show. If the client still held one of their IDs, it would
// take the next message with that ID for a repeat. Not all clients know PUBREL, so this waits for a subscription with
// QoS 2.
//
// An earlier cluster is the one before a restore or a quorum recovery. Its sessions have another Floor.
func (c *conn) releaseLost() {
	if c.releasedLost || c.session.Floor == c.broker.backend.Floor() ||
		!slices.ContainsFunc(c.session.Subscriptions, func(s *subscription) bool { return s.QoS == 2 }) {
		return
	}

	c.releasedLost = true
	for id := uint16(1); id <= maxWindow; id++ {
		if c.findFlight(id) < 0 {
			f := &flight{ID: id, QoS: 2, Released: true}
			c.session.Flights = append(c.session.Flights, f)
			c.releaseFlight(f)
		}
	}
}

// deliver sends the messages of the current batch, until the window is full.
func (c *conn) deliver(ctx context.Context) error {
	if b := c.batch; b != nil && b.lease != nil && (b.lease.subscription.Share.stop == nil || b.lease.lost.Load()) {
		c.dropBatch() // another member gets the rest
	}

	if b := c.batch; b != nil {
		c.noteGaps(b.gaps)
		b.gaps = nil
		for ; b.next < len(b.messages); b.next++ {
			if err := c.pace(ctx); err != nil || !c.offer(b) {
				return err
			}
		}
		c.dropBatch()
		if b.lease == nil {
			if err := c.endBatch(ctx, b); err != nil {
				return err
			}
		}
	}

	if c.needsFeed && c.feed == nil {
		c.startFeed(ctx, 0)
	}
	return nil
}

// pace bounds what a batch takes from the node. With long names and many subscriptions, its packets can be a thousand
// times larger than its records.
func (c *conn) pace(ctx context.Context) error {
	if c.out != nil && len(*c.out) >= 2*writeBytes {
		return c.flush(ctx)
	}
	return nil
}

// endBatch notes that the loop has handled a batch of the feed.
func (c *conn) endBatch(ctx context.Context, b *batch) error {
	f := c.feed
	if !b.last {
		c.feedRetry, f.stalled = retries{}, nil
		if f.flight == nil && f.retained == nil {
			f.advance(b.scanned)
			if len(b.messages) > 0 {
				c.lastBusy = time.Now()
			}
		}
		return nil
	}

	if b.err != nil && !refused(b.err) && throttledFor(b.err) == 0 && c.canPostpone() {
		c.retryOrPostpone(ctx)
		return nil
	}
	if b.err == nil && c.canPostpone() {
		c.failingSince = time.Time{}
	}

	c.stopFeed()
	switch {
	case b.err != nil:
		pause := c.feedRetry.pause(b.err)
		if pause == 0 {
			return b.err
		}
		c.startFeed(ctx, pause)
		return nil
	case f.retained != nil:
		f.retained.RetainedAt, f.retained.RetainedAfter = 0, 0
	case f.flight != nil && !f.flight.sent && slices.Contains(c.session.Flights, f.flight): // its message was deleted
		c.noteGap()
		c.abandon(f.flight)
		c.findCopyAgain(f.flight)
	}
	c.feedRetry = retries{}
	return nil
}

// noteGaps looks for deleted messages that the client should have got.
func (c *conn) noteGaps(gaps []verify.Gap) {
	if len(gaps) == 0 || c.feed.flight != nil || c.feed.retained != nil {
		return
	}

	for _, g := range gaps {
		concerns := func(s *subscription) bool {
			return g.Last > max(s.After, s.Since) && topic.Overlap(s.Filter, g.Topic) && !names.Hidden(s.Filter, g.Topic)
		}
		if g.Cause != verify.CauseReplaced && slices.ContainsFunc(c.session.Subscriptions, concerns) {
			c.noteGap()
			return
		}
	}
}

func (c *conn) noteGap() {
	c.broker.counts.gaps.Add(1)
	c.missed = true
}

// offer handles the next message of a batch. It returns false if the message must wait for an acknowledgement.
func (c *conn) offer(b *batch) bool {
	m := &b.messages[b.next]
	e := m.open()
	if b.lease == nil && c.feed.flight != nil {
		return c.resend(c.feed.flight, m, &e)
	}

	f := flight{Seq: m.seq, lease: b.lease}
	wanted := c.route(&f, m, &e)
	if wanted && f.QoS > 0 && c.windowFull() {
		return false
	}

	switch {
	case b.lease != nil:
	case c.feed.retained != nil:
		if s := c.feed.retained; m.seq <= s.RetainedAt { // the next feed must look at later copies again
			s.RetainedAfter, c.failingSince = m.seq, time.Time{}
		}
	default:
		wanted = c.feed.advance(m.seq) && wanted
	}

	sent := wanted && c.start(f, m, &e)
	if b.lease != nil {
		b.lease.advance(m.seq, b.positions[b.next], sent && f.QoS > 0)
	}
	return true
}

// route adds the subscriptions that want a message to its flight, and reports whether there are any.
func (c *conn) route(f *flight, m *stored, e *envelope) (wanted bool) {
	if f.lease != nil {
		f.add(f.lease.subscription, e)
		return m.topic != "" && f.lease.subscription.matches(m.topic)
	}

	if s := c.feed.retained; s != nil { // an empty payload has cleared the retained message
		f.add(s, e)
		f.Copy, f.Retain = true, true
		// A later copy counts if the leader has stored it again. If a client has stored it, its original follows anyway.
		current := m.seq <= s.RetainedAt || (m.succeeds && !e.retain)
		// A bridge subscribes at each connect. Its own copy would echo, and could replace a newer value on its side.
		original, _ := topic.Original(m.topic)
		echo := c.bridge && e.sentBy(c.name, original)
		return current && !echo && len(m.payload) > 0 && s.matches(original)
	}

	own := c.noLocal && e.sentBy(c.name, m.topic)
	for _, list := range [][]*subscription{c.feed.exact[m.topic], c.feed.wild} {
		for _, s := range list {
			if m.seq > s.After && s.matches(m.topic) && !(s.NoLocal && own) {
				f.add(s, e)
				wanted = true
			}
		}
	}
	return wanted && (f.QoS > 0 || f.Replay || m.seq > c.offlineUntil)
}

func (c *conn) windowFull() bool {
	return int(c.inFlight.Load()) >= c.window || c.windowBytes >= maxWindowBytes
}

// start sends a message for the first time. It returns false if the message has expired or is too large.
func (c *conn) start(f flight, m *stored, e *envelope) bool {
	if f.QoS > 0 {
		f.ID = c.freeID(f.QoS)
	}

	expired := e.expires != 0 && e.secondsLeft(c.broker.backend.Now()) == 0
	if expired || !c.publish(&f, m, e, false) {
		c.broker.counts.skipped.Add(1)
		return false
	}

	if f.QoS > 0 {
		kept := new(f)
		c.session.Flights = append(c.session.Flights, kept)
		c.markSent(kept)
	}
	switch {
	case f.lease != nil:
	case f.QoS == 2: // the next connection must use the same ID
		c.saveFirst()
	case f.QoS == 1, f.Replay, f.Copy:
		c.saveSoon()
	}
	return true
}

// resend sends a flight of an earlier connection again. It returns false if the window is full.
func (c *conn) resend(f *flight, m *stored, e *envelope) bool {
	switch {
	case m.seq != f.Seq || f.sent || !slices.Contains(c.session.Flights, f):
	case c.windowFull():
		return false
	case c.publish(f, m, e, true):
		c.markSent(f)
	default:
		c.broker.counts.skipped.Add(1)
		c.abandon(f)
	}
	return true
}

// abandon ends a flight whose message can't be sent again. With QoS 2, the client may still hold its ID.
func (c *conn) abandon(f *flight) {
	if f.QoS == 2 {
		c.releaseFlight(f)
	} else {
		c.endFlight(slices.Index(c.session.Flights, f))
	}
}

// freeID returns an ID that no flight has. QoS 2 has a few IDs of its own, so that conn.releaseLost can free them all.
func (c *conn) freeID(qos byte) uint16 {
	lowest, highest := uint16(maxWindow+1), uint16(math.MaxUint16)
	if qos == 2 {
		lowest, highest = 1, uint16(max(maxWindow, len(c.session.Flights)+1))
	}

	for {
		c.lastID[qos] = max(c.lastID[qos]%highest+1, lowest)
		if c.findFlight(c.lastID[qos]) < 0 {
			return c.lastID[qos]
		}
	}
}

// findFlight returns the index of a flight, or -1.
func (c *conn) findFlight(id uint16) int {
	return slices.IndexFunc(c.session.Flights, func(f *flight) bool { return f.ID == id })
}

func (c *conn) markSent(f *flight) {
	if !f.sent {
		f.sent = true
		c.inFlight.Add(1)
		c.windowBytes += f.bytes()
	}
}

// publish queues a PUBLISH. It returns false if that is too large for the client.
func (c *conn) publish(f *flight, m *stored, e *envelope, again bool) bool {
	name := m.topic
	if f.Copy {
		name = strings.TrimPrefix(name, topic.RetainedPrefix)
	}
	p := &packet.Publish{
		Dup: again, QoS: f.QoS, Retain: f.Retain, Topic: names.MQTT(name), ID: f.ID, Properties: e.properties,
		Payload: m.payload,
	}

	with := &p.Properties
	with.SubscriptionIDs = f.SubscriptionIDs
	if e.expires != 0 {
		with.MessageExpiry = packet.Some(e.secondsLeft(c.broker.backend.Now()))
	}

	disown(with.User, "missed")
	if f.Replay {
		disown(with.User, "seq")
		disown(with.User, "prev")
		with.User = append(with.User, packet.UserProperty{Key: "seq", Value: strconv.FormatUint(m.seq, 10)},
			packet.UserProperty{Key: "prev", Value: strconv.FormatUint(m.prev, 10)})
	}
	if c.missed {
		with.User = append(with.User, packet.UserProperty{Key: "missed", Value: "true"})
	}

	if !c.sendWithAlias(p) {
		c.report(skippedMessage, names.MQTT(name),
			packet.Errorf(packet.PacketTooLarge, "the message exceeds the client's Maximum Packet Size"))
		return false
	}

	c.missed = false
	c.sent.Add(1)
	c.broker.counts.sent[f.QoS].Add(1)
	return true
}

// disown renames the publisher's user properties with a key that only the node may use. A client would take the first.
func disown(properties []packet.UserProperty, key string) {
	for i, p := range properties {
		if strings.EqualFold(p.Key, key) {
			properties[i].Key = "claimed-" + key
		}
	}
}

// sendWithAlias is like send. The first topics of a connection get the aliases that the client allows.
func (c *conn) sendWithAlias(p *packet.Publish) bool {
	if alias := c.ourAliases[p.Topic]; alias != 0 {
		p.Topic, p.Properties.TopicAlias = "", alias
		return c.send(p)
	}

	if len(c.ourAliases) < c.maxAliases {
		p.Properties.TopicAlias = uint16(len(c.ourAliases) + 1)
		if c.send(p) {
			if c.ourAliases == nil {
				c.ourAliases = map[string]uint16{}
			}
			c.ourAliases[p.Topic] = p.Properties.TopicAlias
			_ = c.call.ChargeMemory(int64(len(p.Topic))) // if the connection is closed, its next read fails
			return true
		}
		p.Properties.TopicAlias = 0
	}
	return c.send(p)
}

// acknowledged handles a PUBACK, a PUBREC or a PUBCOMP. After a crash, a client can acknowledge a flight that wasn't
// saved, so an unknown ID is no error.
func (c *conn) acknowledged(p *packet.Ack) {
	at := c.findFlight(p.ID)
	if at < 0 {
		if p.Kind == packet.TypePubrec && !p.Reason.Failed() {
			c.send(&packet.Ack{Kind: packet.TypePubrel, ID: p.ID, Reason: packet.PacketIDNotFound})
		}
		return
	}

	switch f := c.session.Flights[at]; {
	case p.Kind == packet.TypePuback && f.QoS == 1, p.Kind == packet.TypePubcomp && f.Released:
		c.endFlight(at)
	case p.Kind != packet.TypePubrec || f.QoS != 2: // it doesn't fit the flight's state, and is ignored
	case p.Reason.Failed():
		c.endFlight(at)
	default:
		c.releaseFlight(f)
	}
}

// releaseFlight queues a PUBREL. After that, the client would take a repeated PUBLISH for a new message.
func (c *conn) releaseFlight(f *flight) {
	if !f.Released {
		f.Released = true
		c.saveFirst()
	}
	c.markSent(f)
	c.send(&packet.Ack{Kind: packet.TypePubrel, ID: f.ID})
}

func (c *conn) endFlight(at int) {
	f := c.session.Flights[at]
	c.session.Flights = slices.Delete(c.session.Flights, at, at+1)
	if f.sent {
		c.inFlight.Add(-1)
		c.windowBytes -= f.bytes()
	}

	c.landed.Add(1)
	if f.lease != nil {
		f.lease.acknowledged(f.Seq)
	} else {
		c.saveSoon()
	}
}
