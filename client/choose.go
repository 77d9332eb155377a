package client

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"chorale/internal/wait"
)

// This file chooses the node for each call, publisher or subscription. It takes the best working node (rank.go), and
// a failed node is avoided until its backoff ends (node.rest). An attempt to connect (a dial) is slow once it has been
// pending for connectGrace. It then continues in the background, while the client hedges: it also dials another node,
// and uses the one that connects first.

const (
	// After a failure, the client avoids a node for backoffMin. The backoff doubles up to backoffMax, with 25 %
	// jitter. It stays there at first, so that the client soon notices the end of an election.
	backoffMin = 25 * time.Millisecond
	backoffMax = 500 * time.Millisecond
	// After outageFailures in a row, which take about 10 s, the backoff doubles again, up to outageBackoffMax.
	outageFailures   = 24
	outageBackoffMax = 2 * time.Second

	// connectGrace is how long a call waits for a connection before it considers the other nodes. The limit is needed
	// because connecting to a machine that is switched off hangs instead of failing.
	connectGrace = 250 * time.Millisecond
	// A node that has accepted a connection and doesn't answer is busy or frozen. If it is busy, the others probably are,
	// too, and more connections make that worse. So the client connects to a second node only after firstHedge, and to
	// further ones after laterHedge, with 50 % jitter.
	firstHedge = 2 * time.Second
	laterHedge = 10 * time.Second
	// pendingEvery is how often a call that waits for a connection gets the chance to report that, or to give up.
	pendingEvery = time.Second
)

// next returns a connected node. If a node couldn't be connected, or not yet, next returns it with the reason, and the
// caller treats that like a failed call. The node is nil only if ctx has ended, or the client is closed.
func (s *nodes) next(ctx context.Context, r *route) (n *node, err error) {
	knowsMembers := s.choice != AllNodes || wait.Closed(s.learnedFirst)
	n, err = s.choose(ctx, r)
	if err == nil && !knowsMembers {
		s.awaitMembers(ctx, n)
		if !s.keepOrLeave(n, r) {
			n, err = s.choose(ctx, r)
		}
	}

	if err == nil && !slices.Contains(r.tried, n) {
		r.tried = append(r.tried, n)
	}
	return n, err
}

// awaitMembers waits until the client has asked a node for the members once. Without that wait, a crowd of new clients
// would recover on the given nodes alone.
func (s *nodes) awaitMembers(ctx context.Context, n *node) {
	s.learnFirst.Do(func() {
		if s.client.start(func() { s.learn(n); close(s.learnedFirst) }) != nil {
			close(s.learnedFirst)
		}
	})
	wait.For(ctx, s.learnedFirst)
}

// keepOrLeave decides about a new client's first connection, and reports whether the route can use it.
//
// It closes the connection if the client has learned of a better node. That can't wait until the other one has
// connected. In a crowd, all nodes are slow to connect, so every client would fall back to the connection that it has.
//
// A better node with a given address is no reason to leave, because it has just had its turn. For example, n1 is
// down, and the client forgets that while it waits 25 s for n2. If it left for n1, it would end up in n2's queue again.
// Nor does it leave for the second best. In a crowd, many clients pass over a given node, so added nodes would get more
// than their share.
func (s *nodes) keepOrLeave(given *node, r *route) (kept bool) {
	s.mu.Lock()
	best := s.ranked(r.key)[0]
	connected := given.conn.connected() // another route may have left it
	s.mu.Unlock()

	if learnedOfBetter := best != given && best.learned; learnedOfBetter {
		given.conn.closeWhenIdle()
		return false
	}
	return connected
}

// choose is next, among the nodes that the client knows.
func (s *nodes) choose(ctx context.Context, r *route) (*node, error) {
	reportAt := time.Now().Add(pendingEvery)
	slow := map[*node]*dial{}

	for ctx.Err() == nil {
		if s.client.ctx.Err() != nil {
			return nil, fmt.Errorf("%w: the client", ErrClosed)
		}

		s.mu.Lock()
		if n := s.awaited; n != nil && n.conn.connected() { // a slow dial has succeeded, and no call has used it yet
			s.awaited = nil
			s.mu.Unlock()
			return n, nil
		}

		for _, n := range s.list {
			if slow[n] == nil && n.conn.dial.slow() {
				slow[n] = n.conn.dial
			}
		}
		if n, err := outcome(slow, reportAt); n != nil {
			s.mu.Unlock()
			return n, err
		}

		n, wakeAt := s.pick(r)
		var d *dial
		switch {
		case n != nil && !time.Now().Before(wakeAt):
			n.conn.unwanted = false
			d = n.conn.connect()
		case n == nil && len(slow) == 0: // the end of a ping wakes this call
			wakeAt = time.Now().Add(pendingEvery)
		case n == nil, len(slow) > 0 && reportAt.Before(wakeAt):
			wakeAt = reportAt
		}
		changed := s.changed
		s.mu.Unlock()

		switch {
		case d == nil:
			closesBefore(ctx, changed, wakeAt)
		case !d.pending() || closesBefore(ctx, d.done, d.slowAt):
			if d.err != errAbandoned {
				return n, d.err
			}
		default:
			slow[n] = d
		}
	}
	return nil, ctx.Err()
}

// outcome returns the most useful result of the slow attempts, or no node if there is none yet. From reportAt on, a
// pending attempt counts as a result. It removes the abandoned attempts.
func outcome(slow map[*node]*dial, reportAt time.Time) (best *node, err error) {
	due := !time.Now().Before(reportAt)
	for n, d := range slow {
		switch pending := d.pending(); {
		case !pending && d.err == nil:
			return n, nil
		case !pending && d.err == errAbandoned:
			delete(slow, n)
		case !pending:
			best, err = n, d.err
		case due && d.accepted() && (err == nil || err == errSilent):
			best, err = n, errBusy
		case due && err == nil:
			best, err = n, errSilent
		}
	}
	return best, err
}

// closesBefore waits for a channel. It returns false at the deadline, or if ctx ends.
func closesBefore(ctx context.Context, c <-chan struct{}, deadline time.Time) bool {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	return wait.For(ctx, c)
}

// pick returns the best working node, or else the one whose backoff ends first, and when the client may use it. It
// leaves out nodes that are slow to connect or to confirm, so it may return nil. The caller holds the lock.
func (s *nodes) pick(r *route) (*node, time.Time) {
	list := slices.DeleteFunc(s.ranked(r.key), func(n *node) bool {
		confirmBy := n.conn.confirmBy()
		slowToConfirm := !confirmBy.IsZero() && !time.Now().Before(confirmBy)
		return n.conn.dial.slow() || slowToConfirm
	})
	if len(list) == 0 {
		return nil, time.Time{}
	}

	n := s.best(list, r)
	if n == nil {
		n = slices.MinFunc(list, byRest)
	}

	return n, slices.MaxFunc([]time.Time{n.rest, s.hedgeAt(), n.conn.confirmBy()}, time.Time.Compare)
}

func byRest(a, b *node) int { return a.rest.Compare(b.rest) }

// hedgeAt returns when a client that waits for a busy node may connect to another one. It returns zero if the client
// needn't wait. The caller holds the lock.
func (s *nodes) hedgeAt() time.Time {
	var latest time.Time
	var busy int
	for _, n := range s.list {
		if n.conn.connected() {
			return time.Time{} // one frozen node must not delay a failover among the others
		}

		d := n.conn.dial
		if d != nil && d.began.After(latest) {
			latest = d.began
		}
		if d.slow() && d.accepted() {
			busy++
		}
	}

	switch busy {
	case 0:
		return time.Time{}
	case 1:
		return latest.Add(time.Duration(float64(firstHedge) * s.jitter))
	}
	return latest.Add(time.Duration(float64(laterHedge) * s.jitter))
}

// notifyChange wakes the calls that wait in choose. The caller holds the lock.
func (s *nodes) notifyChange() {
	close(s.changed)
	s.changed = make(chan struct{})
}

// dialEnded acts on the result of an attempt to connect. The caller holds the lock.
func (s *nodes) dialEnded(n *node, d *dial) {
	s.notifyChange()

	// A server with another protocol ends the connection soon. A node that does so after a long wait is busy.
	waited := d.accepted() && time.Since(d.began) >= dialTimeout
	if waited && (d.err == nil || n.failure(d.err).kind != ErrTLS) {
		s.busyAt = time.Now()
	}

	s.silent = s.silent || d.err == errSilent
	wasSlow := time.Since(d.began) > connectGrace
	if d.err != nil {
		n.hangs = !time.Now().Before(d.slowAt)
		n.backOff()
		return
	}

	if wasSlow && d.callers.Load() == 0 {
		s.awaited = n
	}

	// Leave the queues of the other nodes. If this attempt was slow, even a recent one is only its hedge.
	// A dial with callers must go on, because their calls can't use another node.
	for _, other := range s.list {
		o := other.conn.dial
		superfluous := o.slow() || (o.pending() && wasSlow)
		if superfluous && o.callers.Load() == 0 {
			o.abandon()
		}
	}
}

// backOff starts or increases the node's backoff. The caller holds nodes.mu.
func (n *node) backOff() {
	now := time.Now()
	if now.Before(n.rest) {
		return // calls that fail together count once
	}
	if now.Sub(n.rest) > outageBackoffMax {
		n.failures = 0 // an old outage must not slow this failover
	}

	rest := min(backoffMin<<min(n.failures, 16), backoffMax)
	if n.failures > outageFailures {
		rest = min(backoffMax<<min(n.failures-outageFailures, 16), outageBackoffMax)
	}
	n.failures++
	n.rest = now.Add(rest*3/4 + rand.N(rest/2))
}

// forgetFailures makes the node count as working. The caller holds nodes.mu.
func (n *node) forgetFailures() {
	n.failures = 0
	n.rest = time.Time{}
	n.hangs = false
}

// failed records that a call to a node has failed.
func (s *nodes) failed(n *node, e *nodeError) {
	s.client.counters.retries.Add(1)
	s.client.state.served.Store(false)
	s.mu.Lock()
	defer s.mu.Unlock()

	s.reached = s.reached || e.answered
	n.hangs = n.hangs || e.timedOut
	if e.timedOut && n.conn.dial != nil && n.conn.dial.accepted() {
		s.busyAt = time.Now()
	}
	if !e.connecting && !n.conn.dial.pending() { // dialEnded handles the other failures
		n.backOff()
	}
	if e.answered {
		s.confirmOthers(n)
	}
}

// contact is what a client knows about whether its addresses are right.
type contact struct {
	reached   bool      // a node has ever answered
	connected bool      // a handshake is complete
	queued    bool      // an accepted connection waits for its handshake
	silent    bool      // an address hasn't answered: it is wrong, or its listen backlog is full
	busyAt    time.Time // when a long wait for a node has last ended
}

func (s *nodes) contact() contact {
	s.mu.Lock()
	defer s.mu.Unlock()

	c := contact{reached: s.reached, silent: s.silent, busyAt: s.busyAt}
	for _, n := range s.list {
		switch d := n.conn.dial; {
		case d == nil:
		case n.conn.connected():
			c.connected = true
		case d.pending() && d.accepted():
			c.queued = true
		case d.slow():
			c.silent = true
		}
	}
	return c
}
