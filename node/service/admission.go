package service

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"
	"unsafe"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/budget"
	"chorale/node/delivery"
	"chorale/node/quota"
	"chorale/node/replica"

	"google.golang.org/protobuf/proto"
)

// This file admits work. Admission is the check of what a call asks for: of its topics against the caller's rights,
// and of its size against the quotas. Whether the caller may make the call at all is decided earlier, by its rule.

// adminQuota limits the rate and size of audited calls, and of others by subtree administrators. Each call adds
// to the audit log or keeps the leader busy.
var adminQuota = access.Quota{Messages: 20, Bytes: 8 << 10}

// An audited call counts as overdrawnCalls if the team's records in the audit log exceed its limit. It isn't refused,
// because the team must be able to delete topics and to revoke tokens.
const overdrawnCalls = 10

// A call that scans all topics uses more of adminQuota: it counts as one extra call for every topicsPerCall topics.
const topicsPerCall = 20_000

// admitAdmin waits for adminQuota. Each level of a team's token tree has its own quota. Otherwise a token could use up
// the quota that its parent needs to revoke it.
func (s *Caller) admitAdmin(ctx context.Context, r *rule, request any) error {
	if r.audience != admins && r.audience != overseers && !r.has(audited) || s.token.Operator() || s.node {
		return nil
	}
	calls, weight := 1, 1
	text := "your team makes too many administrative calls: try again later"
	if a := s.replica.State().Account(s.auditedTeam()); r.has(audited) && a.Audit > a.Limit {
		weight = overdrawnCalls
		text = "your team's records in the audit log exceed its room, so its administrative calls are slowed down: " +
			"try again later, or ask an operator to raise its --state-bytes, or to set a retention policy for _audit"
	}
	if q, _ := request.(*api.Quota); q.GetTopics() > 0 { // every node will count the topics again
		calls += int(s.replica.Catalog().TopicCount() / topicsPerCall)
	}
	p, t := s.policy(), s.token.Part(func(own *access.Token) bool { return len(own.Admin) > 0 || own.Operate })
	team := access.Scope{Token: fmt.Sprintf("%s (administration at depth %d)", p.Team(t).Name, p.Depth(t))}
	m, _ := request.(proto.Message) // a stream has no request yet
	costs := publishCosts(nil, access.Limit{Scope: team, Quota: adminQuota}, weight*calls, weight*proto.Size(m))
	err := s.meter.Admit(ctx, costs)
	if refusal, ok := errors.AsType[*quota.Throttled](err); ok {
		refusal.Text = text
	}
	return err
}

// batchKind says where a batch comes from.
type batchKind int

const (
	splittable    batchKind = iota // the caller can split it if it is too large for a quota
	unsplittable                   // the caller can't
	withRegisters                  // this node has added writes to registers
	fromGroups                     // like withRegisters, and this node has made all its dead letters
	fromAdapter                    // this node has added writes to registers, and copies of retained messages
)

var errRegisterTopic = fmt.Errorf("%w: topics below %s are reserved", replica.ErrInvalid, message.RegisterPrefix)

// admitBatch checks that the caller may publish a batch, and waits for its quotas. It changes the batch's producer; see
// ownProducer.
func (s *Caller) admitBatch(ctx context.Context, batch []byte, kind batchKind) error {
	if (kind == splittable || kind == unsplittable) && message.NamesRegister(batch) {
		return errRegisterTopic
	}
	if kind != fromGroups {
		if err := message.DisownLetters(batch); err != nil {
			return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
		}
	}
	p := s.policy()
	if s.token == access.Root && !p.HasSubtreeLimits() {
		return nil
	}
	if r := s.replica.Readiness(); !r.Ready() { // this node may have missed a revocation
		return fmt.Errorf("%w: this node is not ready: %s", replica.ErrUnavailable, r.Text)
	}
	b, err := message.ReadBatch(batch)
	if err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	for _, name := range b.Topics {
		if message.IsRegister(name) {
			continue
		}
		if err := s.token.CheckPublish(borrow(name)); err != nil {
			return err
		}
	}
	if err := checkConditions(s.token, &b); err != nil {
		return err
	}
	costs, payers := subtreeCosts(p, b), payersOf(s.token, &b)
	for _, l := range p.TokenLimits(payers...) {
		if message.IsRegister(b.Topics[0]) { // there are no messages
			costs = groupCosts(costs, l, b.Count, len(batch))
		} else if kind == fromAdapter {
			messages, bytes := withoutRegisters(b)
			costs = publishCosts(costs, l, messages, bytes)
		} else {
			costs = publishCosts(costs, l, b.Count, len(batch))
		}
	}
	if kind == splittable && message.Record(b.Records).UnitLeft() < b.Count {
		if err := quota.CheckSize(costs); err != nil {
			return err
		}
	}
	if !s.absent {
		if err := s.meter.Admit(ctx, costs); err != nil {
			return err
		}
	}
	if id, team := ownProducer(s.token, b.Producer), uint64(s.storingTeam(p, payers)); id != b.Producer || team != b.Team {
		message.SetProducer(batch, id, team)
	}
	return s.checkValid()
}

// payersOf returns the tokens whose quotas apply to a batch. Only a person can have several; see access.Token.Part.
func payersOf(t *access.Token, b *message.Batch) []access.ID {
	var ids []access.ID
	if t.Subject() != "" {
		for _, name := range b.Topics {
			if id := t.PartToPublish(borrow(name)).ID; !message.IsRegister(name) && !slices.Contains(ids, id) {
				ids = append(ids, id)
			}
		}
	}
	if ids == nil {
		return []access.ID{t.ID}
	}
	return ids
}

// storingTeam returns the team that a batch counts for in the state machine. That is the first team of the payers that
// has a quota for stored bytes, or else that of the first payer.
func (s *Caller) storingTeam(p *access.Policy, payers []access.ID) access.ID {
	for _, id := range payers {
		if t := p.ByID(id); t != nil && p.Team(t).Quota.StoredBytes > 0 {
			return p.Team(t).ID
		}
	}
	return p.Team(cmp.Or(p.ByID(payers[0]), s.token)).ID // the token may have just been revoked
}

// freeWriteBytes is the size of the writes that an adapter adds to the messages of an ordinary client.
const freeWriteBytes = 4 << 10

// withoutRegisters returns the size of a batch's messages. A client pays for a write that its adapter adds only as far
// as that exceeds freeWriteBytes.
func withoutRegisters(b message.Batch) (messages, bytes int) {
	for r := range message.Records(b.Records) {
		if name := b.Topics[r.Topic()]; !message.IsRegister(name) {
			messages++
			bytes += message.Stride(len(r)) + len(name)
		} else {
			bytes += max(len(r)-freeWriteBytes, 0)
		}
	}
	return messages, bytes
}

// borrow returns a string that shares its memory with b. The caller must not keep it.
func borrow(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// ownProducer returns the ID under which the cluster knows one of the caller's producers. Each token has its own IDs.
// Otherwise a client could publish with the producer ID and numbers of another team. That team's messages would
// then be dropped as retries.
func ownProducer(t *access.Token, id message.ProducerID) message.ProducerID {
	if t == access.Root || id == (message.ProducerID{}) {
		return id
	}
	sum := sha256.Sum256(append(id[:], t.Identity()...))
	return message.ProducerID(sum[:])
}

// publishCosts appends what a publish uses of a quota.
func publishCosts(costs []quota.Cost, l access.Limit, messages, bytes int) []quota.Cost {
	return append(costs,
		quota.Cost{Limit: l, Rate: quota.Messages, Amount: int64(messages)},
		quota.Cost{Limit: l, Rate: quota.Bytes, Amount: int64(bytes)})
}

// groupCosts appends what a change of a group uses of a quota. It doesn't wait for earlier messages to be paid for.
// Otherwise a member couldn't renew its claim after a large commit, and would lose its slots.
func groupCosts(costs []quota.Cost, l access.Limit, writes, bytes int) []quota.Cost {
	return append(costs,
		quota.Cost{Limit: l, Rate: quota.GroupWrites, Amount: int64(writes)},
		quota.Cost{Limit: l, Rate: quota.GroupBytes, Amount: int64(bytes)})
}

// subtreeCosts returns what a batch uses of the quotas of subtrees.
func subtreeCosts(p *access.Policy, b message.Batch) (costs []quota.Cost) {
	if !p.HasSubtreeLimits() {
		return nil
	}
	type volume struct{ messages, bytes int }
	topics, subtrees := make([]volume, len(b.Topics)), map[access.Limit]volume{}
	for r := range message.Records(b.Records) {
		topics[r.Topic()].messages++
		topics[r.Topic()].bytes += message.Stride(len(r))
	}
	for i, v := range topics {
		if message.IsRegister(b.Topics[i]) {
			continue
		}
		for l := range p.SubtreeLimits(topic.Head(borrow(b.Topics[i]), topic.MaxLevels)) {
			sum := subtrees[l]
			subtrees[l] = volume{sum.messages + v.messages, sum.bytes + v.bytes + len(b.Topics[i])}
		}
	}
	for l, v := range subtrees {
		costs = publishCosts(costs, l, v.messages, v.bytes)
	}
	return costs
}

// checkFilters checks the syntax of filters and the caller's rights, without building their set. It first waits until
// the caller's team can pay for a large set, and then counts the memory that the set will take.
func checkFilters(ctx context.Context, t *access.Token, filters []string) error {
	if err := topic.CheckFilters(filters[:min(1, len(filters))]...); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	if err := t.CheckSubscribe(filters[0]); err != nil { // most refusals need no wait
		return err
	}
	levels := topic.CountLevels(filters...)
	if levels > freeLevels {
		if err := budget.Pay(ctx, time.Duration(levels)*levelCost); err != nil {
			return err
		}
	}
	if err := topic.CheckFilters(filters...); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	if err := t.CheckSubscribe(filters[1:]...); err != nil {
		return err
	}
	return budget.From(ctx).Hold(delivery.FiltersBytes(filters))
}

// checkConditions checks that the caller may subscribe to the filters in a batch's conditions, because an outcome
// reveals whether matching topics have changed.
func checkConditions(t *access.Token, b *message.Batch) error {
	if err := replica.CheckConditions(b); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	for _, u := range b.Conditions {
		if err := t.CheckSubscribe(u.Filters...); err != nil {
			return fmt.Errorf("%w (a condition needs the right to subscribe to its filters)", err)
		}
	}
	return nil
}
