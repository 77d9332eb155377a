package service

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"unsafe"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/admission/quota"
	"chorale/node/replica"
)

// This file checks what a call asks for: its topics against the caller's rights, and its size against the quotas.
// Whether the caller may make the call at all is decided earlier, by its rule.

// batchKind says where a batch comes from. That decides what it may contain, and how it is charged. For example, only
// the node may add writes to registers, the replicated key-value entries that store groups and sign-ins.
type batchKind int

const (
	splittable    batchKind = iota // the caller can split it if it is too large for a quota
	unsplittable                   // the caller can't
	withRegisters                  // this node has added writes to registers
	fromGroups                     // like withRegisters, and this node has made all its dead letters
)

var errRegisterTopic = fmt.Errorf("%w: topics below %s are reserved", replica.ErrInvalid, message.RegisterPrefix)

// acceptBatch checks that the caller may publish a batch, and waits for its quotas. It also changes the batch in place:
// it sets the tenant that pays for the stored bytes, and a producer ID that only this token can use (see ownProducer).
func (s *Caller) acceptBatch(ctx context.Context, batch []byte, kind batchKind) error {
	fromClient := kind == splittable || kind == unsplittable
	if fromClient && message.NamesRegister(batch) {
		return errRegisterTopic
	}
	if kind != fromGroups { // a client's message must not pass as a dead letter
		if err := message.DisownLetters(batch); err != nil {
			return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
		}
	}

	// A batch waits for an election, but not at a node that is cut off. A caller with a short deadline would never get
	// the refusal, so its client would stay here.
	if fromClient && s.isCutOff() {
		return fmt.Errorf("%w: this node is not ready: no leader is known", replica.ErrUnavailable)
	}

	// Root has all rights, so its batches usually needn't be decoded here.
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

	costs := subtreeCosts(p, b)
	payers := payersOf(s.token, &b)
	for _, l := range p.TokenLimits(payers...) {
		if message.IsRegister(b.Topics[0]) { // there are no messages
			costs = groupCosts(costs, l, b.Count, len(batch))
		} else {
			costs = publishCosts(costs, l, b.Count, len(batch))
		}
	}

	// The client can split the batch only if it has more than one atomic batch.
	if kind == splittable && message.Record(b.Records).LeftInAtomicBatch() < b.Count {
		if err := quota.CheckSize(costs); err != nil {
			return err
		}
	}

	if err := s.meter.TakeOrRefuse(ctx, costs); err != nil {
		return err
	}

	tenant := s.storingTenant(p, payers)
	if id := ownProducer(s.token, b.Producer); id != b.Producer || uint64(tenant) != b.Tenant {
		message.SetProducer(batch, id, uint64(tenant))
	}

	// The token may have been revoked while the batch waited for a quota.
	return s.checkValid()
}

// payersOf returns the tokens whose quotas apply to a batch. Only a person (a caller for whom an identity provider
// vouches) can have several: those of their groups at the provider. See access.Token.TokenWithRight.
func payersOf(t *access.Token, b *message.Batch) []access.ID {
	var ids []access.ID
	if t.Subject() != "" {
		for _, name := range b.Topics {
			if id := t.TokenToPublish(borrow(name)).ID; !message.IsRegister(name) && !slices.Contains(ids, id) {
				ids = append(ids, id)
			}
		}
	}
	if ids == nil {
		return []access.ID{t.ID}
	}
	return ids
}

// storingTenant returns the tenant that a batch counts for in the state machine. That is the first tenant of the payers
// that has a quota for stored bytes, or else that of the first payer.
func (s *Caller) storingTenant(p *access.Policy, payers []access.ID) access.ID {
	for _, id := range payers {
		if t := p.ByID(id); t != nil && p.Tenant(t).Quota.StoredBytes > 0 {
			return p.Tenant(t).ID
		}
	}
	return p.Tenant(cmp.Or(p.ByID(payers[0]), s.token)).ID // the token may have just been revoked
}

// borrow returns a string that shares its memory with b. The caller must not keep it.
func borrow(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// ownProducer returns the ID under which the cluster knows one of the caller's producers. Each token has its own IDs.
// Otherwise a client could publish with the producer ID and numbers of another tenant. That tenant's messages would
// then be dropped as retries.
func ownProducer(t *access.Token, id message.ProducerID) message.ProducerID {
	if t == access.Root || id == (message.ProducerID{}) {
		return id
	}
	sum := sha256.Sum256(append(id[:], t.ProducerOwner()...))
	return message.ProducerID(sum[:])
}

// publishCosts appends what a publish uses of a quota.
func publishCosts(costs []quota.Cost, l access.Limit, messages, bytes int) []quota.Cost {
	return append(costs,
		quota.Cost{Limit: l, Rate: quota.Messages, Amount: int64(messages)},
		quota.Cost{Limit: l, Rate: quota.Bytes, Amount: int64(bytes)})
}

// groupCosts appends what a change of a group uses of a quota. It doesn't wait for earlier messages to be paid for.
// Otherwise a member couldn't renew its lease after a large commit, and would lose its slots.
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
	topics := make([]volume, len(b.Topics))
	subtrees := map[access.Limit]volume{}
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

// checkFilters checks the syntax of filters and the caller's rights, without building their set.
func checkFilters(t *access.Token, filters []string) error {
	if err := topic.CheckFilters(filters[:min(1, len(filters))]...); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	if err := t.CheckSubscribe(filters[0]); err != nil || len(filters) == 1 { // most refusals needn't parse all filters
		return err
	}

	if err := topic.CheckFilters(filters...); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	return t.CheckSubscribe(filters[1:]...)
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
