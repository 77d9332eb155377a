package mqtt

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/node/replica/registers"
	"chorale/node/service"

	"golang.org/x/sync/errgroup"
)

const (
	// sweepEvery is how often a node looks at all sessions, and sweepSharesEvery at all shared subscriptions.
	sweepEvery, sweepSharesEvery = time.Second, 10 * time.Second
	// orphanWait is how long the clients of a dead node have to connect elsewhere, before their wills begin to wait for
	// their delay. The leader needs up to 3 s more to notice that a node is dead.
	orphanWait = 6 * time.Second
	// sweepers limits how many sessions a node changes at the same time.
	sweepers = 64
)

// watch is what the sweep knows about a session.
type watch struct {
	name    string
	session *session // see summarize
	version uint64
	since   time.Time // from when its node seemed dead; zero if it doesn't
	round   int       // in which the sweep has last seen it
	turn    int       // how many due sessions of its tenant come before it
}

// sweep does for sessions what no connection can do, until ctx ends. Each node releases its own sessions whose
// connection has ended. The leader releases those of dead nodes, publishes delayed wills, drops erased ones, and ends
// sessions.
//
// To release a session (session.leave) is to note in its register that it has no connection. That starts the delay of
// its will and its expiry, both in the cluster's uptime. session.age acts on whichever of them is due.
func (b *Broker) sweep(ctx context.Context) {
	known := map[string]*watch{}
	for round, pause := 1, sweepEvery; wait.Sleep(ctx, pause); round++ {
		due := b.findDue(known, round)
		b.counts.sessions.Store(int64(len(known)))
		pause = sweepEvery
		if len(due) > 0 && b.backend.Ready() == nil && b.backend.KnowsUptime() && b.sweepSome(ctx, due) {
			pause = 0
		}
	}
}

// sweepSome changes sessions in their order, and reports whether it has run out of time. It stops after sweepEvery, so
// that one tenant's backlog doesn't delay the sessions that become due meanwhile.
func (b *Broker) sweepSome(ctx context.Context, due []*watch) (more bool) {
	tasks, ctx := errgroup.WithContext(ctx) // after a failure, the next round checks the others again
	tasks.SetLimit(sweepers)

	begin := time.Now()
	for _, w := range due {
		if more = time.Since(begin) > sweepEvery; more || ctx.Err() != nil {
			break
		}
		tasks.Go(func() error { return b.sweepOne(ctx, w) })
	}
	return tasks.Wait() == nil && more
}

// findDue brings known up to date, and returns the sessions that must change. The tenants take turns in that list.
func (b *Broker) findDue(known map[string]*watch, round int) (due []*watch) {
	leads := b.backend.Leads()
	dead := b.backend.FindDead()
	now := b.now()

	turns := map[access.ID]int{}
	for key, r := range b.backend.Registers(registers.MQTTSessions) {
		name := strings.TrimPrefix(key, registers.MQTTSessions)
		w := known[name]
		if w == nil || w.version != r.Version {
			w = &watch{name: name, session: summarize(r), version: r.Version}
			known[name] = w
		}
		w.round = round

		var isDue bool
		switch s := w.session; {
		case s == nil: // a node that can read it must decide
		case leads && b.erased(s.Will):
			isDue = true
		case s.Connection == "":
			willDue := s.Will != nil && s.waited(s.Will.Delay, now)
			isDue = leads && (s.expired(now) || willDue || b.backend.Revoked(s.Caller))
		case s.Node == b.node:
			isDue = !b.serves(s.Connection)
		case !dead(s.Node):
			w.since = time.Time{}
		case w.since.IsZero():
			w.since = time.Now()
		default:
			isDue = time.Since(w.since) >= orphanWait
		}

		if isDue {
			w.turn = turns[r.Tenant()]
			due = append(due, w)
			turns[r.Tenant()]++
		}
	}

	for name, w := range known {
		if w.round != round {
			delete(known, name)
		}
	}
	slices.SortStableFunc(due, func(x, y *watch) int { return cmp.Compare(x.turn, y.turn) })
	return due
}

// summarize returns a session without its subscriptions and flights, and without the message of its will. It returns
// nil if this node can't read the session.
func summarize(r service.Register) *session {
	s, err := decodeSession(r)
	if err != nil {
		return nil
	}

	s.ClientID, s.Subscriptions, s.Flights = "", nil, nil
	if s.Will != nil {
		s.Will = &will{Topic: s.Will.Topic, Since: s.Will.Since, Delay: s.Will.Delay}
	}
	return s
}

// sweepOne changes a session that is due, unless it has changed since. It returns an error if the cluster is down.
func (b *Broker) sweepOne(ctx context.Context, w *watch) error {
	ctx, cancel := context.WithTimeout(ctx, releaseWait)
	defer cancel()
	expires := false
	err := b.update(ctx, w.name, b.storeFor(w.session.Caller), func(r service.Register) (*change, error) {
		now := b.now()
		s, _ := decodeSession(r) // nil if it is gone, or if this node must leave it alone
		expires = false
		switch {
		case s == nil:
			return nil, nil
		case b.erased(s.Will): // a connection must end, or its client would rely on the will
			s.Will = nil
			if s.Connection != "" {
				return s.leave(now), nil
			}
		case r.Version != w.version:
			return nil, nil
		case s.Connection == "" && b.backend.Revoked(s.Caller):
			return &change{}, nil
		case s.Connection != "":
			return s.leave(now), nil
		}
		expires = s.expired(now)
		return s.age(now), nil
	})

	if err == nil && expires {
		b.counts.expired.Add(1)
	}
	if outage(err) || kindOf(err) == service.Timeout {
		return err
	}
	return nil
}

// sweepShares deletes the shared subscriptions that no session has, and then their groups.
// A session that ends doesn't remove itself from them. A subscription that begins again gets a new group, named by its
// start, so a group with another start is left over.
func (b *Broker) sweepShares(ctx context.Context) {
	for key, r := range b.backend.Registers(registers.MQTTShares) {
		has := func(session string) bool { return b.hasShare(session, strings.TrimPrefix(key, registers.MQTTShares)) }
		var s share
		if decode(r, &s) == nil && !slices.ContainsFunc(s.Sessions, has) {
			ab := &service.AtomicBatch{Writes: []message.Write{{Key: key, Expected: &r.Version}}}
			if err := b.storeFor(access.Credential{})(ctx, ab); outage(err) {
				return
			}
		}
	}

	for _, group := range b.backend.SharedGroups() {
		name := shareOfGroup(group)
		r, _ := b.backend.Register(registers.MQTTShares + name)
		var s share
		if decode(r, &s) == nil && (r.Version == 0 || groupName(name, s.Start) != group) &&
			outage(b.backend.DeleteSharedGroup(ctx, group)) {
			return
		}
	}
}
