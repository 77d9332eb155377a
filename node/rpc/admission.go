package rpc

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
	"unsafe"

	"chorale/access"
	"chorale/message"
	"chorale/node/quota"
	"chorale/node/replica"
	"chorale/topic"
)

// This file applies rights and quotas to publishes and reads.

// quotaWait is how long a request waits for its quota before it is refused. Clients give up on a silent node after 10 s.
const quotaWait = 5 * time.Second

// admitBatch checks that the caller may publish a batch, and waits for its quotas. It changes the batch's producer; see
// caller.producer.
func (s *Server) admitBatch(ctx context.Context, batch []byte) error {
	c, p := callerOf(ctx), s.policy()
	if c.Token == access.Root && !p.HasSubtreeLimits() {
		return nil
	}
	b, err := message.ReadBatch(batch)
	if err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	for _, name := range b.Topics {
		if err := c.CheckPublish(borrow(name)); err != nil {
			return err
		}
	}
	costs := subtreeCosts(p, b)
	for _, l := range p.TokenLimits(c.ID) {
		costs = publishCosts(costs, l, b.Count, len(b.Records))
	}
	if err := s.meter.Take(ctx, quotaWait, costs); err != nil {
		return err
	}
	if id := c.producer(b.Producer); id != b.Producer {
		message.SetProducer(batch, id)
	}
	return checkValid(s.policy(), c.Token)
}

// borrow returns a string that shares its memory with b. The caller must not keep it.
func borrow(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// producer returns the ID under which the cluster knows one of the caller's producers. Each token name has its own IDs.
// Otherwise a client could use up the numbers of another team's producer, whose messages would then be dropped as retries.
func (c caller) producer(id message.ProducerID) message.ProducerID {
	if c.Token == access.Root || id == (message.ProducerID{}) {
		return id
	}
	sum := sha256.Sum256(append(id[:], c.Name...))
	return message.ProducerID(sum[:])
}

// publishCosts appends what a publish uses of a quota.
func publishCosts(costs []quota.Cost, l access.Limit, messages, bytes int) []quota.Cost {
	return append(costs,
		quota.Cost{Limit: l, Rate: quota.Messages, Amount: int64(messages)},
		quota.Cost{Limit: l, Rate: quota.Bytes, Amount: int64(bytes)})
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
		for l := range p.SubtreeLimits(topic.Head(borrow(b.Topics[i]), topic.MaxLevels)) {
			sum := subtrees[l]
			subtrees[l] = volume{sum.messages + v.messages, sum.bytes + v.bytes}
		}
	}
	for l, v := range subtrees {
		costs = publishCosts(costs, l, v.messages, v.bytes)
	}
	return costs
}

// allowance applies quotas to one read. Only one goroutine may use it.
type allowance struct {
	server  *Server
	token   *access.Token
	filters []string
	policy  *access.Policy // from which limits was computed
	limits  []access.Limit
	release func()
}

// admitRead checks that the caller may read what the filters match, and counts the read as a subscription. Call release on
// the result when the read ends.
func (s *Server) admitRead(ctx context.Context, filters []string) (*allowance, error) {
	parsed, err := topic.ParseFilters(filters...)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	a := &allowance{server: s, token: callerOf(ctx).Token, filters: parsed.Canonical()}
	if err := a.token.CheckSubscribe(a.filters...); err != nil {
		return nil, err
	}
	a.release, err = s.meter.Open(a.currentLimits())
	return a, err
}

// currentLimits returns the quotas of the token, and of each subtree that contains one of the filters. A wider filter is exempt
// from a subtree's quota. Otherwise the administrator of any subtree could stall all readers of the whole stream.
func (a *allowance) currentLimits() []access.Limit {
	if p := a.server.policy(); p != a.policy {
		subtrees := map[access.Limit]bool{}
		for _, f := range a.filters {
			for l := range p.SubtreeLimits(f) {
				subtrees[l] = true
			}
		}
		a.policy, a.limits = p, slices.AppendSeq(p.TokenLimits(a.token.ID), maps.Keys(subtrees))
	}
	return a.limits
}

func (a *allowance) costs(bytes int64) (costs []quota.Cost) {
	for _, l := range a.currentLimits() {
		costs = append(costs, quota.Cost{Limit: l, Rate: quota.ReadBytes, Amount: bytes})
	}
	return costs
}

// take waits for the quotas and charges them. Each time it has waited for progressInterval, it calls keepAlive.
func (a *allowance) take(ctx context.Context, bytes int64, keepAlive func() error) error {
	for {
		err := a.server.meter.Take(ctx, progressInterval, a.costs(bytes))
		if !errors.Is(err, quota.ErrExceeded) {
			return err
		}
		if err := cmp.Or(a.server.life.Err(), keepAlive()); err != nil {
			return err
		}
	}
}

// charge charges the quotas without waiting.
func (a *allowance) charge(bytes int64) { a.server.meter.Charge(a.costs(bytes)) }
