package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/admission/budget"
	"chorale/node/admission/quota"
	"chorale/node/replica"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// This file serves an adapter whose protocol has sessions that outlive a connection. That is package mqtt. The adapter
// keeps its sessions in registers (replicated key-value entries), and changes them atomically together with messages.
// The first half has the calls that it makes with a client's rights. The second has Backend, for its own work.

const (
	// adapterGroups begins the names of the groups that JoinShared creates.
	adapterGroups = topic.SharedRoot + "/"
	// applyWait limits how long a call waits for this node to apply what the leader has answered.
	applyWait = 2 * time.Second
	// persistentShare is the part of raftfsm.RegistersLimit at which new persistent sessions are refused. Clients can
	// abandon such sessions, which must not keep out all other clients and groups.
	persistentShare = 0.9
)

// ReasonConflict is the reason of an error of Store if a register doesn't have the expected version. This node has then
// applied the newer version.
const ReasonConflict = "CONFLICT"

// Identity describes a caller.
type Identity struct {
	// Owner is the same for all connections of one caller, also after its token was rotated.
	Owner string
	// Who names the caller for people.
	Who        string
	Credential access.Credential
	Tenant     access.ID // see access.Policy.Tenant
	// Certificate is the fingerprint of the certificate that the caller has shown, or "".
	Certificate string
	// Groups returns how the names of the groups begin with which the caller reads a filter in JoinShared. A tenant has
	// one such prefix.
	Groups func(filter string) string
}

func (s *Caller) getIdentity(context.Context, *struct{}) (*Identity, error) {
	return &Identity{
		Owner: s.token.Identity(), Who: s.who, Credential: s.token.Credential(), Certificate: s.key.Fingerprint,
		Tenant: s.tenant(),
		Groups: func(filter string) string { return s.sharedGroups(s.token.PartToSubscribe(filter)) },
	}, s.ready()
}

// Intent is what a caller wants to do later. A field with its zero value isn't checked.
type Intent struct {
	// Publish is a message that the adapter may store with message.Write.AsDeferred. Quotas apply only then.
	Publish   *Post
	Subscribe string // a valid filter
	// Persist is a new session that outlives its connection.
	Persist bool
}

func (s *Caller) checkIntent(_ context.Context, q *Intent) (_ *struct{}, err error) {
	if m := q.Publish; m != nil {
		err = cmp.Or(m.check(Backend{s.core}.PayloadLimit()), s.token.CheckPublish(m.Topic))
	}
	if q.Subscribe != "" {
		err = cmp.Or(err, s.token.CheckSubscribe(q.Subscribe))
	}
	if q.Persist && s.replica.State().Registers().Used() > persistentShare {
		err = cmp.Or(err, fmt.Errorf("%w: %s. A clean session may still connect", quota.ErrExceeded, whyRegistersFull))
	}
	return &struct{}{}, err
}

// AtomicBatch is messages and writes to the adapter's registers. Store stores all of them or none. Its error has the
// kind Unknown if they may be stored now, later or never.
type AtomicBatch struct {
	Messages []Post
	Writes   []message.Write // at least one
}

// Post is a message of an AtomicBatch.
type Post struct {
	Topic string // must be valid
	Draft message.Draft
	// Retain also stores a copy in topic.Retained(Topic).
	Retain bool
}

// check returns an error if the message can't be stored, whoever publishes it. The limit is in bytes.
func (m *Post) check(payloadLimit int) error {
	if topic.Reserved(m.Topic) {
		return fmt.Errorf("%w: the topic %.80q is reserved: choose another name", replica.ErrInvalid, m.Topic)
	}

	err := m.Draft.Validate(payloadLimit)
	if m.Retain {
		err = cmp.Or(err, topic.Validate(topic.Retained(m.Topic)))
	}
	if err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	return nil
}

func (s *Caller) store(ctx context.Context, ab *AtomicBatch) (*struct{}, error) {
	batch, err := ab.encode()
	if err != nil {
		return nil, err
	}
	if err := s.checkRetainedLimit(ab.Messages); err != nil {
		return nil, err
	}

	kind := fromAdapter
	if s.onlyClears(ab.Messages) {
		kind = clearing
	}

	var outcomes []raftfsm.Outcome
	err = budget.From(ctx).While(int64(len(batch)), func() (err error) {
		outcomes, err = s.submitAndWait(ctx, batch, kind)
		return err
	})
	if errors.Is(err, replica.ErrUnknown) {
		return nil, unknownOutcome(err.Error())
	}
	if err != nil {
		return nil, err
	}

	switch o := outcomes[0]; {
	case o.Kind == raftfsm.Stored:
		return &struct{}{}, nil
	case o.Kind == raftfsm.ConditionFailed:
		conflict := newError(Refused, ReasonConflict, "the session has changed", nil)
		return nil, cmp.Or(s.registers().Await(ctx, o.Seq), conflict)
	case o.Kind == raftfsm.TooManyTopics:
		return nil, newError(Exhausted, api.ReasonQuota,
			"the topic is new, and the cluster or the subtree has reached its topic limit", nil)
	case o.Kind == raftfsm.RegistersFull:
		return nil, newError(Exhausted, api.ReasonQuota, whyRegistersFull, nil)
	}
	return nil, newError(Exhausted, api.ReasonQuota, "the quota for stored bytes is used up", nil)
}

func (ab *AtomicBatch) encode() ([]byte, error) {
	entries := make([]message.Entry, 0, len(ab.Messages)+len(ab.Writes))
	for _, m := range ab.Messages {
		if err := m.check(message.MaxPayloadBytes); err != nil {
			return nil, err
		}
		entries = append(entries, message.Entry{Topic: m.Topic, Draft: m.Draft})
		if m.Retain {
			entries = append(entries, message.Entry{Topic: topic.Retained(m.Topic), Draft: m.Draft})
		}
	}
	for _, w := range ab.Writes {
		entries = append(entries, w.Entry())
	}
	return encodeAtomicBatch(entries)
}

// sharedGroups returns the prefix of a token's tenant; see Identity.Groups. Other tenants can't take messages away from
// these groups.
func (s *core) sharedGroups(t *access.Token) string {
	return fmt.Sprintf("%s%d/", adapterGroups, s.policy().Tenant(t).ID)
}

// sharesGroup reports whether the caller may use a group because it belongs to one of the caller's tenants.
func (s *Caller) sharesGroup(name string) bool {
	owns := func(t *access.Token) bool { return strings.HasPrefix(name, s.sharedGroups(t)) }
	return s.shares && slices.ContainsFunc(s.token.Parts(), owns)
}

// sharing returns a caller that may use the groups of its tenant without the right to publish to their names.
func (s *Caller) sharing() *Caller {
	with := *s
	with.shares = true
	return &with
}

func (s *Caller) joinShared(
	ctx context.Context, q *api.JoinGroupRequest, send func(*api.JoinGroupResponse) error,
) error {
	return s.sharing().joinGroup(ctx, q, send)
}

func (s *Caller) commitShared(ctx context.Context, q *api.CommitRequest) (*api.CommitResponse, error) {
	return s.sharing().commit(ctx, q)
}

// Backend is what the adapter needs from its node, apart from the calls that it makes for a caller. It is safe for
// concurrent use. Its errors are of type *Error.
type Backend struct{ s *core }

// Backend returns the node's Backend.
func (s *Service) Backend() Backend { return Backend{s.core} }

// Register is one of the adapter's registers; see raftfsm.Register.
type Register = raftfsm.Register

// Register returns a register as this node has it, and a channel that is closed when it may have changed.
func (b Backend) Register(key string) (Register, <-chan struct{}) {
	return b.s.replica.State().Registers().Get(key)
}

// AwaitWrite is like registers.Table.AwaitWrite.
func (b Backend) AwaitWrite(ctx context.Context, w message.Write) error {
	return b.s.toError(b.s.registers().AwaitWrite(ctx, w))
}

// Floor returns the version below which a register is inherited from an earlier cluster; see raftfsm.Registers.Floor.
func (b Backend) Floor() uint64 { return b.s.replica.State().Registers().Floor() }

// Cluster returns the cluster's ID.
func (b Backend) Cluster() string { return b.s.cluster() }

// CheckSeq returns an error if a position belongs to messages that an earlier cluster had, but this one lacks.
func (b Backend) CheckSeq(seq uint64) error { return b.s.replica.Stream().CheckSeqs(seq) }

// Registers ranges over the registers whose keys begin with the prefix.
func (b Backend) Registers(prefix string) iter.Seq2[string, Register] {
	return b.s.replica.State().Registers().Below(prefix)
}

// Sync waits until this node has all messages and writes that were acknowledged before the call. It returns a seq that
// includes these messages, and those that this node had. It leaves out later ones, as far as the leader can tell.
func (b Backend) Sync(ctx context.Context) (end uint64, err error) {
	had := b.End()
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout+applyWait)
	defer cancel()
	answer, err := b.s.leaderEnd(ctx)
	if err != nil {
		return 0, b.s.unavailable("the leader did not say where the stream ends: " + err.Error())
	}

	if err := b.s.registers().Await(ctx, answer.RegistersVersion); err != nil {
		return 0, b.s.toError(err)
	}
	return max(had, answer.ArrivalSeq), b.s.toError(b.s.replica.AwaitCommitted(ctx, answer.Seq))
}

// Watcher tells a caller when a read would find something; see tip.Watcher. It takes far less memory than a read.
type Watcher interface {
	Woken() <-chan struct{}
	Poll(after uint64) (skip uint64, found bool)
	Close()
}

// Watch returns a Watcher, which the caller must close.
func (b Backend) Watch(filters *topic.Filters) Watcher {
	source := b.s.replica.Stream().Source()
	return source.Tip.Watch(source.Topics, filters)
}

// StoreFor is like the call Store, for a caller that isn't connected. If the atomic batch has messages, CheckIntent
// must have accepted them, and the token must not be revoked or rotated. It may have expired. StoreFor waits neither
// for a quota nor for a permit, so shared work can call it.
func (b Backend) StoreFor(ctx context.Context, caller access.Credential, ab *AtomicBatch) error {
	s := b.s.asNode()
	s.absent = true
	if len(ab.Messages) > 0 {
		s.token = b.s.policy().ByCredential(caller)
		if s.token == nil {
			return unauthenticated("the token was revoked, or its secret was replaced")
		}
		if s.token.Expires != 0 {
			s.token = new(*s.token)
			s.token.Expires = 0
		}
	}

	_, err := Store.Do(ctx, s, ab)
	return err
}

// Revoked reports whether a caller has no token left. Only the leader can be sure that the token isn't merely new.
func (b Backend) Revoked(caller access.Credential) bool { return !b.s.policy().Remains(caller) }

// CertificateRevoked reports whether a value of Identity.Certificate is revoked.
func (b Backend) CertificateRevoked(fingerprint string) bool { return b.s.isRevoked(fingerprint) }

// Erased reports whether an erasure whose files aren't rewritten yet would cover a message with this topic and seq.
func (b Backend) Erased(name string, seq uint64) bool {
	all, changed := b.s.replica.State().Erasures()
	if len(all.Queue) == 0 {
		b.s.erased.Store(nil)
		return false
	}

	e := b.s.erased.Load()
	if e == nil || wait.Closed(e.outdated) {
		e = &erasedCache{raftfsm.ErasedBy(all.Queue), changed}
		b.s.erased.Store(e)
	}
	return seq < e.Before(name)
}

// erasedCache saves building the set of erased topics for each message. outdated is closed when the erasures change.
type erasedCache struct {
	raftfsm.Erased
	outdated <-chan struct{}
}

// HasObjects reports whether reads may depend on an object store.
func (b Backend) HasObjects() bool {
	return len(b.s.replica.Stream().Source().History.Manifest().Bucket.Objects) > 0
}

// SharedGroups returns the names of the groups that JoinShared has created.
func (b Backend) SharedGroups() []string {
	return b.s.groups.State().Names(func(name string) bool { return strings.HasPrefix(name, adapterGroups) })
}

// DeleteSharedGroup deletes one of the SharedGroups.
func (b Backend) DeleteSharedGroup(ctx context.Context, name string) error {
	node := b.s.asNode()
	_, err := b.s.groups.Delete(ctx, node.writeAtomic, node.mayRead, name)
	return b.s.toError(err)
}

// Node returns the ID of this node.
func (b Backend) Node() string { return string(b.s.replica.ID()) }

// Now returns the cluster's time.
func (b Backend) Now() time.Time { return b.s.replica.Clock().Time() }

// Uptime returns for how long the cluster has run; see raftfsm.Clock. Until KnowsUptime is true, it returns the uptime
// of the last entry that this node has applied.
func (b Backend) Uptime() time.Duration {
	return time.Duration(max(b.s.replica.Clock().Now().Uptime, b.s.replica.State().View().Uptime))
}

// KnowsUptime is false for a moment after this node's start.
func (b Backend) KnowsUptime() bool { return b.s.replica.Clock().Known() }

// End returns the seq of this node's last message.
func (b Backend) End() uint64 { return b.s.replica.State().End() }

// PayloadLimit returns the cluster's limit for a payload, in bytes.
func (b Backend) PayloadLimit() int { return int(b.s.replica.State().Settings().PayloadLimit) }

// SessionExpiry returns the longest time that a session lasts without a connection.
func (b Backend) SessionExpiry() time.Duration {
	return time.Duration(b.s.replica.State().Settings().SessionsLast())
}

// Ready returns nil if the node can serve clients.
func (b Backend) Ready() error { return b.s.ready() }

// CheckHistory returns an error if a new client had better use a node with all messages. An MQTT client can only be
// sent there when it connects. Later, its retained messages and its session would wait for the missing files.
func (b Backend) CheckHistory() error {
	if b.s.replica.OthersHaveMore() {
		return b.s.unavailable("this node is still copying data files")
	}
	return nil
}

// Leads reports whether this node is the leader.
func (b Backend) Leads() bool { return b.s.leads() }

// FindDead returns a function that reports whether another node was dead at the time of this call. Only the leader
// finds dead nodes.
func (b Backend) FindDead() func(node string) bool {
	leads := b.Leads()
	reports := b.s.replica.Voters().Reports()
	now := time.Now()
	return func(node string) bool { return leads && !reports[raft.ServerID(node)].Fresh(now) }
}
