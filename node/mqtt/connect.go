package mqtt

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"math"
	"time"

	"chorale/internal/wait"
	"chorale/node/mqtt/names"
	"chorale/node/mqtt/packet"
	"chorale/node/replica/registers"
	"chorale/node/service"
)

// This file has the beginning and the end of a connection. The node authenticates the CONNECT, takes over the session
// from any earlier connection, and runs the loop. At the end, it releases the session. That publishes the will, the
// message that a client leaves for the case that it vanishes, unless the will has a delay.

const (
	// An unauthenticated caller has connectWait to send a CONNECT of at most maxConnectBytes. The node then has as long to
	// answer.
	connectWait     = 10 * time.Second
	maxConnectBytes = 64 << 10
	// These limits keep a session within the size of a register.
	maxClientIDBytes = 1 << 10
	maxWillBytes     = 16 << 10
	// releaseWait limits how long a connection tries to release its session. After that, Broker.sweep does it.
	releaseWait = 5 * time.Second
	// handoverWait is how long a new connection waits before it takes a session from another one.
	handoverWait = 250 * time.Millisecond
)

// serve runs a connection from its CONNECT to its end, and returns why it has ended.
func (c *conn) serve(parent context.Context, credentials service.Credentials) error {
	ctx, stop := context.WithCancelCause(context.WithoutCancel(parent))
	c.stop = stop
	c.address = credentials.Address
	defer stop(nil)
	defer context.AfterFunc(parent, func() { stop(errShuttingDown) })()
	defer context.AfterFunc(ctx, c.hurry)()

	p, err := c.authenticate(ctx, credentials)
	if err != nil {
		return c.refuse(err)
	}

	// Attach surrounds the whole connection, and ends its context when the caller's token becomes invalid.
	attached := false
	failure := service.Attach.Do(ctx, c.caller, func(ctx context.Context, _ func() error) error {
		attached = true
		defer context.AfterFunc(ctx, func() { stop(errTokenInvalid) })()
		err = c.attend(ctx, p)
		return nil
	})
	if !attached {
		return c.refuse(failure)
	}
	return cmp.Or(failure, err)
}

var errTokenInvalid = packet.Errorf(packet.NotAuthorized,
	"the token has expired, or was revoked or rotated, or the certificate was revoked")

// authenticate reads the CONNECT, and identifies the caller.
func (c *conn) authenticate(ctx context.Context, credentials service.Credentials) (*packet.Connect, error) {
	_ = c.socket.SetReadDeadline(time.Now().Add(connectWait)) // the read reports a closed connection
	h, err := packet.ReadHeader(c.in.buffer)
	if err != nil {
		return nil, err
	}
	if h.Type != packet.TypeConnect {
		return nil, packet.Errorf(packet.ProtocolError, "the first packet is a %v instead of a CONNECT", h.Type)
	}

	first, err := packet.ReadBody(c.in.buffer, h, 0, maxConnectBytes)
	if err != nil {
		if e, ok := errors.AsType[*packet.Error](err); ok && e.Reason == packet.UnsupportedVersion {
			c.version = packet.V311 // all versions understand this CONNACK
		}
		return nil, err
	}

	p := first.(*packet.Connect)
	c.version = p.Version
	c.bridge = p.Bridge
	c.session.ClientID = p.ClientID
	c.maxPacket = int(min(cmp.Or(p.Properties.MaximumPacketSize, math.MaxInt32), math.MaxInt32))
	c.wantsReasons = p.Properties.RequestProblemInfo.Or(true)
	if p.Properties.AuthMethod != "" {
		return nil, packet.Errorf(packet.BadAuthMethod,
			"authentication methods are not supported: send a token as the password, or use a client certificate")
	}

	credentials.Protocol, credentials.Password = "mqtt", string(p.Password)
	ctx, cancel := context.WithTimeout(ctx, connectWait)
	defer cancel()
	c.caller, err = c.broker.service.Authenticate(ctx, credentials, service.Attach)
	if kindOf(err) == service.Unauthenticated && len(p.Password) == 0 && credentials.TLS == nil {
		err = packet.Errorf(packet.NotAuthorized, "this cluster requires a token: send it as the password")
	}
	return p, err
}

// refuse answers a CONNECT with an error, which it returns. It sends nothing if the client's version is unknown.
func (c *conn) refuse(err error) error {
	c.reportEnd(refusedConnection, err)
	if e := explain(err, packet.TypeConnack); e != nil && c.version != 0 {
		answer := &packet.Connack{Reason: e.Reason}
		if e == errTakenOver || e == errShuttingDown { // a CONNACK can't have these reasons
			answer.Reason = packet.ServerUnavailable
		}
		c.sendExplained(answer, &answer.Properties, e.Text)
		_ = c.write() // the connection ends anyway
	}
	return err
}

// attend serves an authenticated client.
func (c *conn) attend(ctx context.Context, p *packet.Connect) error {
	if err := c.prepare(ctx, p); err != nil {
		return c.refuse(err)
	}

	b := c.broker
	previous := b.add(c)
	defer b.remove(c)
	defer c.closeWatcher()
	if err := c.open(ctx, p, previous); err != nil {
		return c.refuse(err) // if the takeover is stored after all, Broker.sweep releases it
	}

	b.counts.connects.Add(1)
	b.counts.connections.Add(1)
	defer b.counts.connections.Add(-1)
	c.describe(Client{
		ID: c.session.ClientID, Version: c.version.String(), Address: c.address, Who: c.identity.Who,
		Identity: c.identity.Owner, Connected: time.Now(), Persistent: c.persistent(),
	})

	*p = packet.Connect{} // the budget no longer counts it, but the callers still refer to it
	err := c.run(ctx)
	c.close(err)
	return err
}

// prepare checks a CONNECT, and builds the session that it asks for.
func (c *conn) prepare(ctx context.Context, p *packet.Connect) (err error) {
	c.identity, err = service.GetIdentity.Do(ctx, c.caller, nil)
	if err != nil {
		return err
	}
	if err := c.broker.backend.CheckHistory(); err != nil {
		return err
	}

	s := &c.session
	s.Connection = c.id
	s.Node = c.broker.node
	s.Caller = c.identity.Credential
	s.Floor = c.broker.backend.Floor()                // shows later whether the session is from before a restore
	s.ClientID = cmp.Or(p.ClientID, rand.Text()[:23]) // all servers accept 23 characters
	s.Expiry = p.Properties.SessionExpiry.Or(0)
	switch {
	case len(p.ClientID) > maxClientIDBytes:
		return packet.Errorf(packet.ClientIDInvalid, "the client ID has more than %d bytes", maxClientIDBytes)
	case c.version != packet.V5 && !p.CleanStart && p.ClientID == "":
		return packet.Errorf(packet.ClientIDInvalid, "a persistent session needs a client ID")
	case c.version != packet.V5 && !p.CleanStart:
		s.Expiry = never
	}

	c.name = digest(c.identity.Owner, s.ClientID) // so another caller with the same client ID can't take over the session
	c.window = min(int(cmp.Or(p.Properties.ReceiveMaximum, maxWindow)), maxWindow)
	c.maxAliases = min(int(p.Properties.TopicAliasMaximum), maxAliases)
	c.in.patience = time.Duration(p.KeepAlive) * time.Second * 3 / 2
	c.in.maxPacket = packetLimit(c.broker.backend)
	c.in.bridge = c.bridge

	if p.Will == nil {
		return nil
	}
	s.Will, err = c.checkWill(ctx, p.Will)
	if c.isNotification(p.Will.Topic, err) { // a Mosquitto bridge may connect without the right to its default will
		c.report(ignoredNotification, p.Will.Topic, errNotification)
	} else if err != nil {
		return topicError{err, p.Will.Topic}
	}
	return nil
}

// checkWill converts a will, and checks now that it may be published. When it is due, no client is left to tell.
func (c *conn) checkWill(ctx context.Context, p *packet.Will) (*will, error) {
	name, err := names.Topic(p.Topic)
	if err != nil {
		return nil, err
	}

	w := &will{
		Topic: name, Headers: headers(p.QoS, p.Retain, &p.Properties), Payload: p.Payload, Retain: p.Retain,
		Delay: p.Properties.WillDelay, Since: c.broker.backend.End() + 1, Certificate: c.identity.Certificate,
	}
	if p.Properties.MessageExpiry.Set {
		w.Expiry = new(p.Properties.MessageExpiry.Value)
	}

	intent := &service.Intent{Publish: new(w.post(c.broker.backend.Now()))}
	if _, err := service.CheckIntent.Do(ctx, c.caller, intent); err != nil {
		return nil, err
	}

	bytes := len(registers.Encode(w))
	if bytes > maxWillBytes*4/3 { // JSON has bytes in base64
		return nil, packet.Errorf(packet.PacketTooLarge, "the will is too large: about %d bytes are allowed", maxWillBytes)
	}
	return w, c.call.ChargeMemory(int64(bytes))
}

// open takes over the session, and queues the CONNACK.
func (c *conn) open(ctx context.Context, p *packet.Connect, previous *conn) error {
	ctx, cancel := context.WithTimeout(ctx, connectWait)
	defer cancel()

	c.awaitRelease(ctx, previous)
	resumed, err := c.takeSession(ctx, c.storeAsCaller, p.CleanStart)
	if err != nil {
		return err
	}

	answer := &packet.Connack{SessionPresent: resumed, Properties: packet.Properties{
		ReceiveMaximum: receiveMaximum, TopicAliasMaximum: maxAliases, MaximumPacketSize: uint32(c.in.maxPacket),
	}}
	if limit := c.broker.now().maxExpiry; c.session.Expiry > limit {
		answer.Properties.SessionExpiry = packet.Some(limit)
	}
	if p.ClientID == "" {
		answer.Properties.AssignedClientID = c.session.ClientID
	}

	c.send(answer)
	c.resume()
	return nil
}

// awaitRelease gives the session's last connection time to end by itself. The client may have closed it without waiting
// for its last packets to be handled, and one of them may be the DISCONNECT that cancels its will.
func (c *conn) awaitRelease(ctx context.Context, previous *conn) {
	briefly, cancel := context.WithTimeout(ctx, handoverWait)
	defer cancel()
	if previous != nil {
		if !wait.For(briefly, previous.removed) && !previous.in.closed() {
			previous.stop(errTakenOver)
		}
		longer, cancel := context.WithTimeout(ctx, releaseWait)
		defer cancel()
		wait.For(longer, previous.removed)
		return
	}

	// If the last connection is on another node, only the register shows its end.
	for {
		r, changed := c.broker.backend.Register(registers.MQTTSessions + c.name)
		s, _ := decodeSession(r) // the takeover reports an error
		if s == nil || s.Connection == "" || s.Node == c.broker.node || !wait.For(briefly, changed) {
			return
		}
	}
}

// close tells the client why its connection ends, and releases the session.
func (c *conn) close(why error) {
	c.stop(why)
	c.described.Store(nil)
	c.reportEnd(closedConnection, why)

	// The queued packets must not confirm what was never stored.
	if c.mustSave || c.inboxChanged || c.drops != nil {
		c.discard()
	}
	e := explain(why, packet.TypeDisconnect)
	if e != nil && c.version == packet.V5 {
		last := &packet.Disconnect{Reason: e.Reason}
		c.sendExplained(last, &last.Properties, e.Text)
	}
	_ = c.write() // the connection ends anyway
	if e == errTakenOver {
		c.broker.counts.takeovers.Add(1)
	}

	ctx, cancel := context.WithTimeout(context.Background(), releaseWait)
	defer cancel()
	if err := c.release(ctx); err != nil {
		c.broker.log.Debug("an MQTT session was not released", "client", c.session.ClientID, "error", err)
	}
	_ = c.recordDrops(ctx) // they weren't acknowledged, but the bridge won't repeat those with QoS 0

	if e != nil && c.version == packet.V5 && blamesClient(e.Reason) {
		c.linger()
	}
	c.socket.Close()
	c.tasks.Wait()
}

// blamesClient reports whether a reason for a DISCONNECT is about what the client has sent. More may be on its way.
func blamesClient(r packet.Reason) bool {
	return r != packet.SessionTakenOver && r != packet.ServerShuttingDown && r != packet.KeepAliveTimeout
}

// linger lets the client close first, unless conn.hurry does. Closing a socket with unread bytes resets the connection,
// and the client would see that instead of the reason.
func (c *conn) linger() {
	c.tasks.Wait()
	_, _ = io.Copy(io.Discard, c.socket) // the connection ends anyway
}

// disconnect handles a DISCONNECT. It always returns an error.
func (c *conn) disconnect(p *packet.Disconnect) error {
	expiry := p.Properties.SessionExpiry.Or(c.session.Expiry)
	if expiry != 0 && !c.persistent() {
		return packet.Errorf(packet.ProtocolError, "a DISCONNECT can't set an expiry interval if the CONNECT had none")
	}
	c.session.Expiry = expiry
	if p.Reason == packet.Success {
		c.session.Will = nil
	}
	return errDisconnected
}
