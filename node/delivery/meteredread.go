package delivery

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/topic"
	"chorale/node/admission"
	"chorale/node/admission/budget"
	"chorale/node/admission/quota"
	"chorale/node/delivery/where"
	"chorale/node/monitor"
	"chorale/segments"
)

// MeteredRead is one read that a client may make, such as a subscription or a listing. It has the three limits of the
// read: the operator's quotas, the permits with which admission control shares the processors, and the memory budget
// of the client's call. Only one goroutine may use it.
//
// The quotas have two verbs. A read calls Wait before a step of its work, and Charge after it, because the cost is
// known only then.
type MeteredRead struct {
	node    *Node
	client  Client
	token   *access.Token
	filters []string
	usage   *monitor.UsageCounter
	call    *budget.Call

	policy *access.Policy // the policy from which a.limits was computed
	limits []access.Limit

	// BeginRead sets these for Release.
	held      heldFilters
	uncount   func()      // ends the count as a subscription; nil if no quota applies
	stopEarly func() bool // keeps the end of the context from calling uncount

	manner
	deposit int64 // what Wait has paid since the last Charge

	reader *budget.Reader // nil unless the read is for a slot of a member
	// throttled names the quota that holds the read back, or is "".
	throttled string

	started bool // Node.Open has had its permit; a backward read calls it again for each page
	// recovery gets the permits for reading old messages.
	recovery *admission.Task
	// searched has the results of the predicate, for all pages of a backward read.
	searched where.Results
}

// manner is how a kind of call reads.
type manner struct {
	patience     patience
	verifiedHere bool // the node verifies the frames, instead of the client
}

// patience says how long a read may wait for its quotas.
type patience int

const (
	// waitsLong lets the read wait for as long as it takes, provided that it can send keep-alives.
	waitsLong patience = iota
	// waitsBriefly is for a call with a single answer. Its client hears nothing until then, so a long wait would look
	// like an outage. The client is told when to come back instead.
	waitsBriefly
	// neverWaits is for a load that would delay the other loads of its request. It fails with errNeedsOwnCall.
	neverWaits
)

// Allow begins a read without checking the client's rights, and without counting the read as a subscription.
func (n *Node) Allow(c Client, filters []string) *MeteredRead {
	a := &MeteredRead{node: n, client: c, token: c.Token(), filters: filters, usage: c.Usage(), call: c.Budget()}
	a.recovery = a.newTask(admission.Recovery)
	return a
}

// BeginRead checks that the client may read what the filters match, and counts the read as a subscription. Call
// Release on the result when the read ends. The read then counts until its responses are sent.
func (n *Node) BeginRead(ctx context.Context, c Client, filters []string) (*MeteredRead, error) {
	held, err := holdFilters(c, filters)
	if err != nil {
		return nil, err
	}

	a := n.Allow(c, filters)
	a.held = held
	a.call.Keep(nil) // a call that makes several reads counts as one
	if len(a.currentLimits()) == 0 {
		return a, nil
	}

	a.uncount, err = n.Meter.Open(a.currentLimits())
	if err != nil {
		held.release()
		return nil, err
	}
	// After a revocation, a client that doesn't read can still block the handler. So stop counting the read when ctx ends.
	a.stopEarly = context.AfterFunc(ctx, a.uncount)
	return a, nil
}

// Release ends a read that BeginRead has counted. The call may go on with another read.
func (a *MeteredRead) Release() {
	a.held.release()
	if a.uncount != nil && a.stopEarly() {
		a.call.Keep(a.uncount)
	}
}

// currentLimits returns the quotas of the token, and of each subtree that contains all the filters. A read that
// reaches beyond a subtree is exempt from that subtree's quota. Otherwise the subtree's administrator could stall
// the delivery of other topics.
func (a *MeteredRead) currentLimits() []access.Limit {
	if p := a.node.policy(); p != a.policy {
		a.policy = p
		a.limits = p.TokenLimits(a.payers()...)
		for l := range p.SubtreeLimits(a.filters[0]) {
			outside := func(f string) bool { return !topic.Covers(l.Subtree, f) }
			if !slices.ContainsFunc(a.filters, outside) {
				a.limits = append(a.limits, l)
			}
		}
	}
	return a.limits
}

// payers returns the tokens whose quotas apply to the read. Only a person can have several; see
// access.Token.TokenWithRight.
func (a *MeteredRead) payers() (ids []access.ID) {
	for _, f := range a.filters {
		if id := a.token.TokenToSubscribe(f).ID; !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

func (a *MeteredRead) costs(bytes int64) (costs []quota.Cost) {
	for _, l := range a.currentLimits() {
		costs = append(costs, quota.Cost{Limit: l, Rate: quota.ReadBytes, Amount: bytes})
	}
	return costs
}

// UnnamedQuota is what end users are told in place of the name and the size of a quota.
const UnnamedQuota = "a quota is used up: slow down, or try again later"

// Wait returns when no quota is in debt, and pays a deposit in bytes, which the next Charge returns. Without it, all
// waiting reads of a token would begin at once.
//
// Wait calls keepAlive early in a wait, so that the client learns the reason, and then after each api.KeepAlive. If
// keepAlive is nil, it returns a *quota.Throttled instead of waiting for long.
func (a *MeteredRead) Wait(ctx context.Context, deposit int64, keepAlive func() error) (err error) {
	switch costs := a.costs(deposit); {
	case ctx.Err() != nil:
		return ctx.Err()
	case a.patience == neverWaits:
		if a.node.Meter.Take(ctx, 0, costs) != nil {
			err = errNeedsOwnCall
		}
	case a.patience == waitsBriefly || keepAlive == nil:
		err = a.node.Meter.TakeOrRefuse(ctx, costs)
	default:
		err = a.waitLong(ctx, deposit, keepAlive)
	}

	if err == nil {
		a.deposit += deposit
	}
	return err
}

// Charge counts the bytes that the read has examined, and pays the quotas what the deposit lacks. That can be a refund.
// It never waits.
func (a *MeteredRead) Charge(examined int64) {
	a.usage.Add(monitor.ExaminedBytes, examined)
	a.node.Meter.Charge(a.costs(examined - a.deposit))
	a.deposit = 0
}

func (a *MeteredRead) waitLong(ctx context.Context, deposit int64, keepAlive func() error) error {
	a.throttled = ""
	for timeout := time.Duration(0); ; {
		err := a.node.Meter.Take(ctx, timeout, a.costs(deposit))
		if !errors.Is(err, quota.ErrExceeded) {
			return err
		}

		a.throttled = err.Error()
		if a.token.User() != "" {
			a.throttled = UnnamedQuota
		}
		if timeout == 0 {
			timeout = quota.ShortWait
			continue
		}
		if err := cmp.Or(a.node.Life.Err(), keepAlive()); err != nil {
			return err
		}
		timeout = api.KeepAlive
	}
}

// Tenant returns the ID of the token's tenant. Work queues by tenant, because a tenant can create more tokens.
func (a *MeteredRead) Tenant() access.ID { return a.node.policy().Tenant(a.token).ID }

// searchBytes is what a search pays in advance, so that the searches of one token take turns.
const searchBytes = defaultBatchBytes

// BeginLookup waits for the quotas and a permit, for a read that sends no response before it has finished, such as
// finding the start of a subscription. It returns Charge, for packages that don't know this type.
func (a *MeteredRead) BeginLookup(ctx context.Context) (charge func(examined int64), err error) {
	if err := a.Wait(ctx, searchBytes, nil); err != nil {
		return nil, err
	}
	return a.Charge, budget.Await(ctx, a.recovery.Yield)
}

func (a *MeteredRead) newTask(c admission.Class) *admission.Task {
	return a.node.Admission.NewTask(c, a.Tenant())
}

// compute admits work that needs only a processor and can take long, such as going through all topics. The work must
// call yield several times per millisecond, and stop if that fails. Its caller hears nothing meanwhile, so compute
// tells it to come back if the first permit takes long.
func (a *MeteredRead) compute(ctx context.Context) (yield func() error, err error) {
	task := a.newTask(admission.Compute)
	return func() error { return task.Yield(ctx) }, budget.Await(ctx, task.Acquire)
}

// owner makes a cursor share the processors, and stop as soon as ctx ends.
func (a *MeteredRead) owner(ctx context.Context) segments.Owner {
	return segments.Owner{Tenant: uint64(a.Tenant()), Yield: func() error { return a.recovery.Yield(ctx) }}
}
