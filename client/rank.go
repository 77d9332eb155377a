package client

import (
	"cmp"
	"context"
	"fmt"
	"hash/maphash"
	"math/rand/v2"
	"slices"
	"time"

	"chorale/api"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// This file spreads the work over the nodes by rendezvous hashing (Thaler and Ravishankar, 1998). Each call and each
// stream has a random key. A hash of the key and a node's address ranks the nodes, and the work goes to the first one
// that works. A subscription keeps its key, and moves if a better node becomes ready; see move.go.
//
// For example, a key ranks three nodes as n2, n3, n1. Its subscription goes to n3 while n2 restarts, and returns later.
// A new node n4 comes first for a quarter of all keys. Those subscriptions move there, and all others stay. So the load
// evens out although no client knows of the others.

// forgetFailureAfter is how long the client passes over a failed node while others work.
const forgetFailureAfter = 10 * time.Second

// route is the way of one call or stream through the nodes. It is not safe for concurrent use.
type route struct {
	key uint64
	// tried has the nodes that were used since all last had their turn. A node can fail for one read, for example at a
	// damaged file, while it keeps working for the others. The key alone would lead there again and again.
	tried []*node
}

// streamRoute returns the route of a new subscription, publisher or member of a group. The first has the client's key.
func (s *nodes) streamRoute() *route { return &route{key: s.key + s.streams.Add(1) - 1} }

// callRoute returns the route of a single call, and a function that ends it. A call has the client's key unless another
// one is running. So a small program needs one connection however many nodes there are, and a busy one uses all nodes.
func (s *nodes) callRoute() (r *route, done func()) {
	r = &route{key: s.key}
	if s.calls.Add(1) > 1 {
		r.key = rand.Uint64()
	}
	return r, func() { s.calls.Add(-1) }
}

// ranked returns all nodes, the best one for the key first. The caller holds the lock.
func (s *nodes) ranked(key uint64) []*node {
	type pair struct {
		key    uint64
		member string
	}
	score := func(n *node) uint64 {
		hash := maphash.Comparable(s.seed, pair{key, n.member}) >> 1
		if n.fallback {
			return hash
		}
		return hash | 1<<63
	}

	list := slices.Clone(s.list)
	slices.SortFunc(list, func(a, b *node) int { return cmp.Compare(score(b), score(a)) })
	return list
}

// randomOther returns a random node other than n, or nil. It never returns a fallback.
func (s *nodes) randomOther(n *node) *node {
	s.mu.Lock()
	defer s.mu.Unlock()
	others := slices.DeleteFunc(slices.Clone(s.list), func(o *node) bool { return o == n || o.fallback })
	if len(others) == 0 {
		return nil
	}
	return others[rand.N(len(others))]
}

// best returns the first working node of a ranking that the route hasn't tried, or nil if no node works. The caller
// holds the lock.
func (s *nodes) best(ranking []*node, r *route) (first *node) {
	for _, n := range ranking {
		s.reconsider(n)
		switch {
		case !n.rest.IsZero():
		case first != nil && n.fallback != first.fallback: // a fallback gets no turn while another node works
		case !slices.Contains(r.tried, n):
			return n
		case first == nil:
			first = n
		}
	}

	r.tried = nil
	return first
}

// reconsider gives a node that has failed long ago another chance. A call can find out whether the node still refuses.
// But it would lose time on a node that hangs, so a probe in the background must succeed first. The caller holds the
// lock.
func (s *nodes) reconsider(n *node) {
	switch {
	case n.rest.IsZero() || time.Since(n.rest) < forgetFailureAfter:
	case !n.hangs:
		n.rest = time.Time{}
	case time.Since(n.probedAt) >= forgetFailureAfter:
		n.probedAt = time.Now()
		_ = s.client.start(func() { s.probe(s.client.ctx, n) }) // fails only if the client is closed
	}
}

// probe reports whether a node can be reached and is ready. If so, the client forgets the node's failures. The load is
// api.GetStatusResponse.RecoveryLoad, or nil.
func (s *nodes) probe(ctx context.Context, n *node) (load *uint64, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	load, ok, err := s.askReady(ctx, n)
	if !ok {
		s.reportProbe(n, err)
		return nil, false
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	n.forgetFailures()
	return load, true
}

// askReady asks a node whether it is ready. The error is nil if it has answered that it isn't.
func (s *nodes) askReady(ctx context.Context, n *node) (load *uint64, ready bool, err error) {
	st, err := n.stream.GetStatus(ctx, &api.GetStatusRequest{MembersOnly: true})
	if status.Code(err) == codes.PermissionDenied { // a user token learns only that the node answers
		return nil, true, nil
	}
	if err == nil {
		err = s.belongs(n, st.ClusterId)
	}
	if err != nil {
		return nil, false, err
	}
	return st.RecoveryLoad, st.NotReady == "", nil
}

// reportProbe logs the error of a probe, unless it is nil or the node is just down, busy or not ready. Other causes,
// such as a refused token or certificate, don't end by themselves. No caller waits for a probe, so without the warning
// the client would silently stop using the node.
func (s *nodes) reportProbe(n *node, err error) {
	if err == nil {
		return
	}

	e := n.failure(err)
	unavailable := e.kind == ErrUnavailable || e.kind == ErrNotReady || e.kind == ErrThrottled
	badCredentials := e.noToken || explainTLS(status.Convert(err).Message()) != ""
	if badCredentials || !unavailable {
		s.client.probeLog.warn(fmt.Sprintf(
			"chorale: can't ask node %s for its status, so subscriptions may stay on a worse node: %s", n.address, e.text))
	}
}
