package mqtt

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/node/replica/registers"
	"chorale/node/service"
)

// A session is what MQTT remembers of a client: its subscriptions, its will, and its flights (the messages that it has
// yet to acknowledge). It is a register, so the client can resume on any node.
//
// One connection owns the session. All its writes have the register's version as their condition. A new connection
// takes over by rewriting the register, so the old one can store nothing more, even if its node hasn't noticed.

// never is the expiry interval of a client that wants its session to last for ever.
const never = math.MaxUint32

// session is the value of a session's register, as JSON. A session without an expiry interval can't be resumed, so it
// stores only what other nodes need.
type session struct {
	// Connection is the ID of the connection that owns the session, or "". It must be the first field; see conn.owns.
	Connection string            `json:"connection,omitzero"`
	Node       string            `json:"node,omitzero"` // that serves the connection
	ClientID   string            `json:"client_id"`
	Caller     access.Credential `json:"caller,omitzero"`

	// Writes counts the takeovers and saves, so that a writer can recognize its own value.
	Writes        uint64          `json:"writes"`
	Expiry        uint32          `json:"expiry,omitzero"` // in seconds
	Left          int64           `json:"left,omitzero"`   // the cluster's uptime at the last connection's end, in ms
	Will          *will           `json:"will,omitzero"`
	Subscriptions []*subscription `json:"subscriptions,omitempty"`
	Flights       []*flight       `json:"flights,omitempty"` // in the order in which they were first sent
	// Floor differs from Backend.Floor after a restore or a lost quorum. The client may then know packet IDs that Flights
	// lacks. It is updated once conn.releaseLost has freed them all.
	Floor uint64 `json:"floor,omitzero"`
}

// will is the message that the cluster publishes for a client whose connection ends without a normal DISCONNECT.
type will struct {
	Topic   string           `json:"topic"`
	Headers []message.Header `json:"headers,omitempty"`
	Payload []byte           `json:"payload,omitempty"`
	Retain  bool             `json:"retain,omitzero"`
	Delay   uint32           `json:"delay,omitzero"`  // in seconds
	Expiry  *uint32          `json:"expiry,omitzero"` // of the message, in seconds
	// Since is the seq that was next at the CONNECT. The will is erased like a message with that seq.
	Since uint64 `json:"since"`
	// Certificate is the fingerprint of the client's certificate, or "". Its revocation cancels the will.
	Certificate string `json:"certificate,omitzero"`
}

func (w *will) post(now time.Time) service.Post {
	draft := message.Draft{Headers: slices.Clip(w.Headers), Payload: w.Payload}
	if w.Expiry != nil {
		draft.Headers = append(draft.Headers, expiryHeader(now, *w.Expiry))
	}
	return service.Post{Topic: w.Topic, Draft: draft, Retain: w.Retain}
}

// erased reports whether there is a will, and an erasure covers it.
func (b *Broker) erased(w *will) bool { return w != nil && b.backend.Erased(w.Topic, w.Since) }

// DecodeWill returns the topic of the will in the value of a session's register, or "" if it has none. The will is
// erased like a message with the returned seq. After an error, the caller must assume that there may be a will.
func DecodeWill(value []byte) (topic string, seq uint64, err error) {
	var s session
	if err := registers.Decode(value, &s); err != nil || s.Will == nil {
		return "", 0, err
	}
	return s.Will.Topic, s.Will.Since, nil
}

// encodedBytes returns at least the size of a topic or a filter in JSON, which escapes a few characters.
func encodedBytes(s string) int {
	return len(s) + strings.Count(s, `"`) + strings.Count(s, `\`) + 3*strings.Count(s, "\xE2")
}

// decodeSession returns nil if the register doesn't exist.
func decodeSession(r service.Register) (s *session, err error) {
	if err := decode(r, &s); err != nil {
		return nil, err
	}
	return s, nil
}

// decode is like registers.Decode, but does nothing if the register doesn't exist. Its error ends a connection, so that
// the client tries another node.
func decode(r service.Register, into any) error {
	if r.Version == 0 {
		return nil
	}
	if err := registers.Decode(r.Value, into); err != nil {
		return &service.Error{Kind: service.Unavailable, Message: "this node can't read the session: " + err.Error()}
	}
	return nil
}

// digest returns a short name for two strings of any length. It is a valid level of a topic.
func digest(a, b string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %s%s", len(a), a, b))
	return base64.RawURLEncoding.EncodeToString(sum[:16])
}

// moment has what decides whether a session or a will is due.
type moment struct {
	// uptime is that of the cluster, in ms. So a wrong clock neither ends sessions nor holds back wills.
	uptime int64
	// maxExpiry is the cluster's limit for session.Expiry, in seconds. A session stores what its client has asked for,
	// so a new limit applies to existing sessions.
	maxExpiry uint32
}

func (b *Broker) now() moment {
	return moment{b.backend.Uptime().Milliseconds(), uint32(b.backend.SessionExpiry() / time.Second)}
}

// waited reports whether a session has been without a connection for some seconds.
func (s *session) waited(seconds uint32, now moment) bool {
	return s.Connection == "" && now.uptime >= s.Left+1000*int64(seconds)
}

func (s *session) expired(now moment) bool { return s.waited(min(s.Expiry, now.maxExpiry), now) }

// change is the next state of a session, with what must be stored in the same atomic batch.
type change struct {
	next  *session // nil ends the session
	will  *will    // to publish
	fresh bool     // next doesn't continue the old session
	also  []message.Write
}

// leave returns the change for the end of a session's connection. It changes s.
func (s *session) leave(now moment) *change {
	s.Connection, s.Node, s.Left = "", "", now.uptime
	return s.age(now)
}

// age returns a change that publishes the will and ends the session, if these are due. It changes s.
func (s *session) age(now moment) *change {
	if s.Expiry == 0 || s.expired(now) {
		return &change{will: s.Will}
	}

	c := &change{next: s}
	if s.Will != nil && s.waited(s.Will.Delay, now) {
		c.will, s.Will = s.Will, nil
	}
	return c
}

// storeFunc decides whose rights and quotas apply to an atomic batch.
type storeFunc func(context.Context, *service.AtomicBatch) error

// update changes a session, on the condition that its register is still the one that decide has seen. If decide returns
// no change, update returns its error. Otherwise update returns nil once this node has applied the change.
//
// After a failure, update asks decide again. The register may then have the value of the failed attempt.
func (b *Broker) update(
	ctx context.Context, name string, store storeFunc, decide func(service.Register) (*change, error),
) error {
	var retry retries
	for willRefused := false; ; {
		r, _ := b.backend.Register(registers.MQTTSessions + name)
		c, err := decide(r)
		if c == nil {
			return err
		}

		ab := c.atomicBatch(name, r.Version)
		if bytes.Equal(ab.Writes[0].Value, r.Value) {
			return nil
		}

		known := b.backend.End() // an erasure of the will that this node hasn't applied yet causes a conflict
		if c.will != nil && !willRefused && !b.erased(c.will) && !b.backend.CertificateRevoked(c.will.Certificate) {
			post := c.will.post(b.backend.Now())
			if c.next != nil && c.next.hasNoLocal() {
				post.Draft.Headers = append(post.Draft.Headers, senderHeader(name, post.Topic))
			}
			ab.Messages = []service.Post{post}
			check := message.Write{Key: ab.Writes[0].Key, CheckOnly: true}
			ab.Writes = append(ab.Writes, check.UnlessDeleted(known).AsDeferred())
		}

		switch err := store(ctx, ab); {
		case err == nil:
			b.counts.wills.Add(uint64(len(ab.Messages)))
			return b.backend.AwaitWrite(ctx, ab.Writes[0])
		case hasReason(err, service.ReasonConflict):
		case refused(err) && len(ab.Messages) > 0:
			b.reportWill(r, c.will, err)
			willRefused = true
		case !retry.await(ctx, err):
			return err
		}
	}
}

// atomicBatch returns the writes of a change. The first one is that of the session.
func (c *change) atomicBatch(name string, version uint64) *service.AtomicBatch {
	writes := []message.Write{{Key: registers.MQTTSessions + name, Expected: &version}}
	if c.next != nil {
		writes[0].Value = registers.Encode(c.next)
	}
	if version != 0 && (c.next == nil || c.fresh) {
		writes = append(writes, message.Write{Key: registers.MQTTInboxes + name})
	}
	return &service.AtomicBatch{Writes: append(writes, c.also...)}
}

// storeAsCaller is the storeFunc of a connected client.
func (c *conn) storeAsCaller(ctx context.Context, ab *service.AtomicBatch) error {
	_, err := service.Store.Do(ctx, c.caller, ab)
	return err
}

// storeFor returns the storeFunc of a client that has left.
func (b *Broker) storeFor(caller access.Credential) storeFunc {
	return func(ctx context.Context, ab *service.AtomicBatch) error { return b.backend.StoreFor(ctx, caller, ab) }
}

// owns reports whether a session's register names this connection. It doesn't need to decode the session.
func (c *conn) owns(r service.Register) bool {
	return bytes.HasPrefix(r.Value, []byte(`{"connection":"`+c.id+`"`))
}

// checkOwner returns an error if the connection has lost its session.
func (c *conn) checkOwner() error {
	r, changed := c.broker.backend.Register(registers.MQTTSessions + c.name)
	if !c.owns(r) {
		if c.broker.erased(c.session.Will) {
			return errWillErased
		}
		if r.Version == 0 {
			return errEnded
		}
		return errTakenOver
	}

	c.stored, c.changed = r.Version, changed
	return nil
}

// takeSession makes the connection the owner of its session, and loads the session. From then on, the cluster refuses
// all writes of earlier connections.
func (c *conn) takeSession(ctx context.Context, store storeFunc, clean bool) (resumed bool, err error) {
	b := c.broker
	// A takeover must be stored at most once. Otherwise another connection could take over in between, and the will would
	// be published twice.
	once := func(ctx context.Context, ab *service.AtomicBatch) error {
		err := store(ctx, ab)
		if kindOf(err) == service.Unknown {
			return errUnsureTakeover
		}
		return err
	}

	err = b.update(ctx, c.name, once, func(r service.Register) (*change, error) {
		old, err := decodeSession(r)
		if err != nil {
			return nil, err
		}
		if c.persistent() && (old == nil || old.Expiry == 0) {
			if _, err := service.CheckIntent.Do(ctx, c.caller, &service.Intent{Persist: true}); err != nil {
				return nil, err
			}
		}
		return takeOver(old, c.session, clean, b.now()), nil
	})
	if err != nil {
		return false, err
	}

	inbox, _ := b.backend.Register(registers.MQTTInboxes + c.name)
	r, changed := b.backend.Register(registers.MQTTSessions + c.name)
	if !c.owns(r) {
		return false, errTakenOver
	}
	taken, err := decodeSession(r)
	if err != nil {
		return false, err
	}

	c.session = *taken
	c.index = newSubscriptionIndex(c.session.Subscriptions)
	c.inbox = decodeInbox(inbox.Value)
	if inbox.Version < b.backend.Floor() { // the client may have released these IDs in the old cluster
		c.inbox.unreleased = nil
	}
	c.stored, c.changed = r.Version, changed
	return c.session.Writes > 1, nil
}

// takeOver returns the change from an old session, which can be nil, to that of a new connection (section 3.1.4).
func takeOver(old *session, next session, clean bool, now moment) *change {
	next.Writes = 1
	c := &change{next: &next, fresh: true}
	if old == nil {
		return c
	}

	if old.Connection != "" {
		old.Connection, old.Left = "", now.uptime
	}
	if !old.Caller.Equal(next.Caller) { // whoever had the token's old secret must not publish with the new one
		old.Will = nil
	}

	aged := old.age(now)
	c.will = aged.will
	switch {
	case aged.next == nil:
	case clean: // the end of a session doesn't wait for the delay of its will
		if old.Will != nil {
			c.will = old.Will
		}
	default:
		c.fresh = false
		next.Writes = old.Writes + 1
		next.Subscriptions = old.Subscriptions
		next.Flights = old.Flights
		next.Floor = old.Floor
	}
	return c
}

// snapshot returns what must be stored of the session.
// It leaves out the flights of shared subscriptions, which their group tracks, and the lost ones, which only free a
// packet ID. Even a session that can't be resumed stores its shared subscriptions, or the sweep would delete them.
func (c *conn) snapshot() *session {
	c.notePositions()
	s := c.session
	if c.releasedLost && !slices.ContainsFunc(s.Flights, (*flight).lost) {
		s.Floor = c.broker.backend.Floor()
	}

	s.Flights = slices.DeleteFunc(slices.Clone(s.Flights), func(f *flight) bool {
		return f.lease != nil || f.lost() || !c.persistent()
	})
	s.Subscriptions = slices.DeleteFunc(slices.Clone(s.Subscriptions), func(s *subscription) bool {
		return s.Share == nil && !c.persistent()
	})
	return &s
}

// save stores the session. Unless the callback is nil, it can change the session, and returns more writes for the
// atomic batch.
func (c *conn) save(ctx context.Context, also func() ([]message.Write, error)) error {
	c.session.Writes++
	err := c.broker.update(ctx, c.name, c.storeAsCaller, func(r service.Register) (_ *change, err error) {
		if !c.owns(r) {
			return nil, errTakenOver
		}

		var writes []message.Write
		if also != nil {
			if writes, err = also(); err != nil {
				return nil, err
			}
		}
		return &change{next: c.snapshot(), also: writes}, nil
	})
	if err != nil {
		return err
	}

	c.mustSave, c.saveDue = false, nil
	return c.checkOwner()
}

// saveFirst has a persistent session saved before the next packet is sent.
func (c *conn) saveFirst() { c.mustSave = c.mustSave || c.persistent() }

// saveSoon has a persistent session saved within saveEvery.
func (c *conn) saveSoon() {
	if c.saveDue == nil && c.persistent() {
		c.saveDue = time.After(saveEvery)
	}
}

// release stores the end of the connection, together with the will if that is due.
//
// The node stores that with its own rights, because it must work whatever the caller's quotas say. So it must not
// enlarge the register. A session that has grown is saved first. If that fails, it goes back to its last save.
func (c *conn) release(ctx context.Context) error {
	b := c.broker
	grows := func(r service.Register) bool {
		s := c.snapshot()
		s.Connection, s.Node, s.Left = "", "", b.backend.Uptime().Milliseconds()
		return s.Expiry != 0 && len(registers.Encode(s)) > len(r.Value)
	}

	if r, _ := b.backend.Register(registers.MQTTSessions + c.name); c.owns(r) && grows(r) {
		briefly, cancel := context.WithTimeout(ctx, releaseWait/2)
		defer cancel()
		_ = c.save(briefly, nil) // the register shows whether it has worked
	}

	return b.update(ctx, c.name, b.storeFor(c.session.Caller), func(r service.Register) (*change, error) {
		if !c.owns(r) {
			return nil, nil
		}

		s := c.snapshot()
		if grows(r) {
			saved, err := decodeSession(r)
			if err != nil {
				return nil, err
			}
			s.Subscriptions, s.Flights, s.Floor = saved.Subscriptions, saved.Flights, saved.Floor
		}
		return s.leave(b.now()), nil
	})
}
