package delivery

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"chorale/internal/access"
	"chorale/internal/topic"
	"chorale/node/budget"
	"chorale/node/quota"
	"chorale/segments"
)

// Allowance applies quotas to one read. Only one goroutine may use it.
type Allowance struct {
	node    *Node
	client  Client
	token   *access.Token
	filters []string
	policy  *access.Policy // the policy from which a.limits was computed
	limits  []access.Limit
	release func()
	reader  *budget.Reader // nil unless the read is for a slot of a member
	// throttled names the quota that holds the read back, or is "".
	throttled string
	permit    *permit // between beginRead and endRead
}

// Allow returns the allowance for a client's read. It checks no rights, and doesn't count the read as a subscription.
func (n *Node) Allow(c Client, filters []string) *Allowance {
	return &Allowance{node: n, client: c, token: c.Token(), filters: filters}
}

// Admit checks that the client may read what the filters match, and counts the read as a subscription. Call Release
// on the result when the read ends. The read then counts until its responses are sent.
func (n *Node) Admit(ctx context.Context, c Client, filters []string) (*Allowance, error) {
	if err := c.CheckFilters(ctx, filters); err != nil {
		return nil, err
	}
	a := n.Allow(c, filters)
	call := budget.From(ctx)
	call.Keep(nil) // a call that makes several reads counts as one
	release, err := n.Meter.Open(a.currentLimits())
	if err != nil {
		return nil, err
	}
	// After a revocation, a client that doesn't read can still block the handler. So stop counting the read when ctx ends.
	stop := context.AfterFunc(ctx, release)
	a.release = func() {
		call.Release(FiltersBytes(filters)) // the call may go on with another read
		if stop() {
			call.Keep(release)
		}
	}
	return a, nil
}

// Release ends a read that Admit has counted.
func (a *Allowance) Release() { a.release() }

// currentLimits returns the quotas of the token, and of each subtree that contains all the filters. A read that
// reaches beyond a subtree is exempt from that subtree's quota. Otherwise the subtree's administrator could stall
// the delivery of other topics.
func (a *Allowance) currentLimits() []access.Limit {
	if p := a.node.policy(); p != a.policy {
		a.policy = p
		a.limits = p.TokenLimits(a.payers()...)
		for l := range p.SubtreeLimits(a.filters[0]) {
			outside := func(f string) bool {
				return !topic.Covers(l.Subtree, f) && !topic.Covers(l.Subtree, topic.Subject(f))
			}
			if !slices.ContainsFunc(a.filters, outside) {
				a.limits = append(a.limits, l)
			}
		}
	}
	return a.limits
}

// payers returns the tokens whose quotas apply to the read. Only a person can have several; see access.Token.Part.
func (a *Allowance) payers() (ids []access.ID) {
	for _, f := range a.filters {
		if id := a.token.PartToSubscribe(f).ID; !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

func (a *Allowance) costs(bytes int64) (costs []quota.Cost) {
	for _, l := range a.currentLimits() {
		costs = append(costs, quota.Cost{Limit: l, Rate: quota.ReadBytes, Amount: bytes})
	}
	return costs
}

// Admit charges the quotas. If that needs a long wait, it tells the client to come back instead.
func (a *Allowance) Admit(ctx context.Context, bytes int64) error {
	return a.node.Meter.Admit(ctx, a.costs(bytes))
}

type singleAnswerKey struct{}

// withSingleAnswer marks the reads of a call that can't send keep-alives. They are refused if a quota
// would hold them for long.
func withSingleAnswer(ctx context.Context) context.Context {
	return context.WithValue(ctx, singleAnswerKey{}, true)
}

// Take waits for the quotas and charges them. It calls keepAlive early in a wait, so that the
// client learns the reason, and then after each KeepAlive.
func (a *Allowance) Take(ctx context.Context, bytes int64, keepAlive func() error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if len(a.currentLimits()) > 0 && ctx.Value(singleAnswerKey{}) != nil {
		return a.Admit(ctx, bytes)
	}
	a.throttled = ""
	for timeout := time.Duration(0); ; {
		err := a.node.Meter.Take(ctx, timeout, a.costs(bytes))
		if !errors.Is(err, quota.ErrExceeded) {
			return err
		}
		a.throttled = err.Error()
		if timeout == 0 {
			timeout = quota.ShortHold
			continue
		}
		if err := cmp.Or(a.node.Life.Err(), keepAlive()); err != nil {
			return err
		}
		timeout = KeepAlive
	}
}

// maxSpacing limits the result of spacing, so that even a recovery with a tiny quota sends its position regularly.
const maxSpacing = 10 * time.Millisecond

// spacing returns how long a recovery pauses after a response of the given size. The pause is half the time that the
// response takes at the quota (in bytes per second), up to maxSpacing. The quota alone would allow bursts: a recovery
// pays for a whole row group when it loads it, and could then send the row group at full speed.
func spacing(bytes int, quota uint64) time.Duration {
	if quota == 0 {
		return 0
	}
	return min(time.Duration(float64(time.Second)*float64(bytes)/float64(quota)/2), maxSpacing)
}

// readRate returns the lowest quota for bytes read per second, or 0 if there is none.
func (a *Allowance) readRate() (lowest uint64) {
	for _, l := range a.currentLimits() {
		if l.ReadBytes > 0 && (lowest == 0 || l.ReadBytes < lowest) {
			lowest = l.ReadBytes
		}
	}
	return lowest
}

// Team returns the ID of the token's team. The limiter queues by team, because a team can create more tokens.
func (a *Allowance) Team() access.ID { return a.node.policy().Team(a.token).ID }

// searchBytes is what a search pays in advance, so that the searches of one token take turns.
const searchBytes = defaultBatchBytes

// Search admits a read that sends no response before it has finished. It waits only briefly for the quota.
// Call done after the read.
func (a *Allowance) Search(ctx context.Context) (done func(examined int64), err error) {
	if err := a.Admit(ctx, searchBytes); err != nil {
		return nil, err
	}
	return func(examined int64) { a.endRead(); a.Charge(examined - searchBytes) }, a.beginRead(ctx, false)
}

// beginRead waits until the team may read old messages; see Limiter.acquire. Call endRead afterwards.
func (a *Allowance) beginRead(ctx context.Context, unhurried bool) (err error) {
	a.permit, err = a.node.Recoveries.acquire(ctx, a.Team(), unhurried)
	return err
}

// owner makes a cursor pace itself, and stop as soon as ctx ends.
func (a *Allowance) owner(ctx context.Context) segments.Owner {
	return segments.Owner{Team: uint64(a.Team()), Yield: func() error {
		a.permit.yield()
		return ctx.Err()
	}}
}

// endRead ends what beginRead has begun, if anything.
func (a *Allowance) endRead() {
	a.permit.release()
	a.permit = nil
}

// Charge charges the quotas without waiting.
func (a *Allowance) Charge(bytes int64) { a.node.Meter.Charge(a.costs(bytes)) }
