package rpc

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
	"chorale/node/replica"
	"chorale/node/service/quota"
	"chorale/raftfsm"

	"google.golang.org/protobuf/proto"
)

// This file applies rights and quotas to publishes, reads and administrative calls.

// adminQuota limits the rate and size of calls by subtree administrators. Each call adds to the audit log or
// keeps the leader busy.
var adminQuota = access.Quota{Messages: 20, Bytes: 8 << 10}

// A call that scans all topics uses more of adminQuota: it counts as one extra call for every topicsPerCall topics.
const topicsPerCall = 20_000

// admitAdmin waits for adminQuota. Each level of a team's token tree has its own quota. Otherwise a token could use up the
// quota that its parent needs to revoke it.
func (s *Server) admitAdmin(ctx context.Context, method string, request any) error {
	c, p, calls := callerOf(ctx), s.policy(), 1
	if methods[method].audience != admins || c.Operator() || c.node {
		return nil
	}
	if q, _ := request.(*api.Quota); q.GetTopics() > 0 { // every node will count the topics again
		calls += int(s.Replica.Status().Topics / topicsPerCall)
	}
	team := access.Scope{Token: fmt.Sprintf("%s (administration at depth %d)", p.Team(c.Token).Name, p.Depth(c.Token))}
	costs := publishCosts(nil, access.Limit{Scope: team, Quota: adminQuota}, calls, proto.Size(request.(proto.Message)))
	err := s.meter.Admit(ctx, costs)
	if refusal, ok := errors.AsType[*quota.Throttled](err); ok {
		refusal.Text = "your team makes too many administrative calls: try again later"
	}
	return err
}

// admitBatch checks that the caller may publish a batch, and waits for its quotas. It changes the batch's producer; see
// caller.producer. Set "splits" if the caller can split a batch that is too large for a quota.
func (s *Server) admitBatch(ctx context.Context, batch []byte, splits bool) error {
	c, p := callerOf(ctx), s.policy()
	if c.Token == access.Root && !p.HasSubtreeLimits() {
		return nil
	}
	if why := s.NotReady(); why != "" { // this node may have missed a revocation
		return fmt.Errorf("%w: this node is not ready: %s", replica.ErrUnavailable, why)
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
		costs = publishCosts(costs, l, b.Count, len(batch))
	}
	if splits && message.Record(b.Records).UnitLeft() < b.Count {
		if err := quota.CheckSize(costs); err != nil {
			return err
		}
	}
	if err := s.meter.Admit(ctx, costs); err != nil {
		return err
	}
	if id, team := c.producer(b.Producer), uint64(p.Team(c.Token).ID); id != b.Producer || team != b.Team {
		message.SetProducer(batch, id, team)
	}
	return s.checkValid(s.policy(), c.Token)
}

// awaitShare waits until the caller's team may submit a batch; see package share. The result calls "done", and makes room for the
// team's next batches.
func (s *Server) awaitShare(ctx context.Context, bytes int, done func([]raftfsm.Outcome, error)) (func([]raftfsm.Outcome, error), error) {
	if !s.FairShare {
		return done, nil
	}
	release, waited, err := s.Replica.Share().Admit(ctx, s.policy().Team(callerOf(ctx).Token).ID, bytes)
	s.metrics.shareWait.Add(waited.Seconds())
	if err != nil {
		return nil, fmt.Errorf("%w: the call ended while the batch waited for its team's turn: %w", replica.ErrUnavailable, err)
	}
	return func(outcomes []raftfsm.Outcome, err error) {
		release()
		done(outcomes, err)
	}, nil
}

// borrow returns a string that shares its memory with b. The caller must not keep it.
func borrow(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// producer returns the ID under which the cluster knows one of the caller's producers. Each token has its own IDs.
// Otherwise a client could publish with the producer ID and numbers of another team. That team's messages would then be dropped
// as retries.
func (c caller) producer(id message.ProducerID) message.ProducerID {
	if c.Token == access.Root || id == (message.ProducerID{}) {
		return id
	}
	sum := sha256.Sum256(fmt.Append(id[:], c.ID))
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
			subtrees[l] = volume{sum.messages + v.messages, sum.bytes + v.bytes + len(b.Topics[i])}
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
	policy  *access.Policy // the policy from which a.limits was computed
	limits  []access.Limit
	release func()
	// throttled names the quota that holds the read back, or is "".
	throttled string
}

// admitRead checks that the caller may read what the filters match, and counts the read as a subscription. Call release on
// the result when the read ends. The read then counts until its responses are sent.
func (s *Server) admitRead(ctx context.Context, filters []string) (*allowance, error) {
	if err := checkFilters(ctx, filters); err != nil {
		return nil, err
	}
	a, call := &allowance{server: s, token: callerOf(ctx).Token, filters: filters}, budget.From(ctx)
	call.Keep(nil) // a call that makes several reads counts as one
	release, err := s.meter.Open(a.currentLimits())
	if err != nil {
		return nil, err
	}
	// After a revocation, a client that doesn't read can still block the handler. So stop counting the read when ctx ends.
	stop := context.AfterFunc(ctx, release)
	a.release = func() {
		if stop() {
			call.Keep(release)
		}
	}
	return a, nil
}

// currentLimits returns the quotas of the token, and of each subtree that contains all the filters. A read that reaches beyond
// a subtree is exempt from that subtree's quota. Otherwise the subtree's administrator could stall the delivery of other
// topics.
func (a *allowance) currentLimits() []access.Limit {
	if p := a.server.policy(); p != a.policy {
		a.policy, a.limits = p, p.TokenLimits(a.token.ID)
		for l := range p.SubtreeLimits(a.filters[0]) {
			if !slices.ContainsFunc(a.filters, func(f string) bool { return !topic.Covers(l.Subtree, f) }) {
				a.limits = append(a.limits, l)
			}
		}
	}
	return a.limits
}

func (a *allowance) costs(bytes int64) (costs []quota.Cost) {
	for _, l := range a.currentLimits() {
		costs = append(costs, quota.Cost{Limit: l, Rate: quota.ReadBytes, Amount: bytes})
	}
	return costs
}

// admit charges the quotas. If that needs a long wait, it tells the client to come back instead.
func (a *allowance) admit(ctx context.Context, bytes int64) error {
	return a.server.meter.Admit(ctx, a.costs(bytes))
}

type singleAnswerKey struct{}

// withSingleAnswer marks the reads of a call that can't send keep-alives. They are refused if a quota would hold them for long.
func withSingleAnswer(ctx context.Context) context.Context {
	return context.WithValue(ctx, singleAnswerKey{}, true)
}

// take waits for the quotas and charges them. It sets a.throttled. It calls keepAlive early in a wait, so that the client learns
// the reason, and then after each progressInterval.
func (a *allowance) take(ctx context.Context, bytes int64, keepAlive func() error) error {
	if len(a.currentLimits()) > 0 && ctx.Value(singleAnswerKey{}) != nil {
		return a.admit(ctx, bytes)
	}
	a.throttled = ""
	for timeout := time.Duration(0); ; {
		err := a.server.meter.Take(ctx, timeout, a.costs(bytes))
		if !errors.Is(err, quota.ErrExceeded) {
			return err
		}
		if a.throttled = err.Error(); timeout == 0 {
			timeout = quota.ShortHold
			continue
		}
		if err := cmp.Or(a.server.life.Err(), keepAlive()); err != nil {
			return err
		}
		timeout = progressInterval
	}
}

// maxSpacing limits the result of spacing, so that even a recovery with a tiny quota sends its position regularly.
const maxSpacing = 10 * time.Millisecond

// spacing returns how long a recovery pauses after a response of the given size. The pause is half the time that the response
// takes at the quota (in bytes per second), up to maxSpacing. The quota alone would allow bursts: a recovery pays for a whole
// row group when it loads it, and could then send the row group at full speed.
func spacing(bytes int, quota uint64) time.Duration {
	if quota == 0 {
		return 0
	}
	return min(time.Duration(float64(time.Second)*float64(bytes)/float64(quota)/2), maxSpacing)
}

// readRate returns the lowest quota for bytes read per second, or 0 if there is none.
func (a *allowance) readRate() (lowest uint64) {
	for _, l := range a.currentLimits() {
		if l.ReadBytes > 0 && (lowest == 0 || l.ReadBytes < lowest) {
			lowest = l.ReadBytes
		}
	}
	return lowest
}

// team returns the ID of the token's team. The limiter queues by team, because a team can create more tokens.
func (a *allowance) team() access.ID { return a.server.policy().Team(a.token).ID }

// searchBytes is what a search pays in advance, so that the searches of one token take turns.
const searchBytes = defaultBatchBytes

// search admits a read that sends no response before it has finished. It waits only briefly for the quota. Call done after the
// read.
func (a *allowance) search(ctx context.Context) (done func(examined int64), err error) {
	if err := a.admit(ctx, searchBytes); err != nil {
		return nil, err
	}
	slot, err := a.server.recoveries.acquire(ctx, a.team(), false)
	return func(examined int64) { slot.release(); a.charge(examined - searchBytes) }, err
}

// charge charges the quotas without waiting.
func (a *allowance) charge(bytes int64) { a.server.meter.Charge(a.costs(bytes)) }
