package service

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/wait"
	"chorale/node/replica"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"
)

// A client may call any node. This file passes a unary call on to the node that can answer it, usually the leader. A
// forwarded call is never forwarded again, so two nodes that take each other for the leader can't form a loop.

// Forward makes a unary call at another node with the rights of a token, and decodes the response into answer. The call
// has the name from the table in calls.go. The other node must get it with Credentials.Forwarded, and with
// Credentials.OnBehalf unless the token is access.Root. Forward returns that node's refusal as an *Error.
type Forward func(ctx context.Context, to raft.ServerID, as *access.Token, call string, request, answer any) error

// A call that needs the leader is retried for electionRounds election timeouts, so that an ordinary election doesn't
// look like a lost majority.
const electionRounds, electionPoll = 6, 50 * time.Millisecond

// forward calls another node with the rights of the caller, rather than those of this node.
func (s *Caller) forward(ctx context.Context, to raft.ServerID, call string, request, answer any) error {
	err := s.options.Forward(ctx, to, s.token, call, request, answer)
	if e, ok := errors.AsType[*Error](err); ok && e.Kind == Unavailable && e.Reason == api.ReasonRevoked {
		// The caller must not take this for a refusal of its own certificate. If it is a node, it would stop.
		return s.unavailable(fmt.Sprintf("node %s refuses this node's connection, whose certificate was revoked", to))
	}
	return err
}

// atLeader runs the handler here if this node leads, and otherwise forwards the call.
func (c *Unary[Q, R]) atLeader(ctx context.Context, s *Caller, q *Q) (*R, error) {
	for deadline := s.electionDeadline(); ; {
		answer, err := c.handle(s, ctx, q)
		if !errors.Is(err, replica.ErrNotLeader) {
			return answer, err
		}

		answer = new(R)
		err = s.askLeader(ctx, c.name, q, answer)
		if !missedLeader(err) || !awaitRetry(ctx, deadline) {
			return answer, err
		}
	}
}

// askLeader forwards a call to the leader.
func (s *Caller) askLeader(ctx context.Context, call string, request, answer any) error {
	leader, local := s.replica.Raft().Leader()
	if local { // this node has just become the leader
		return s.noLeader(replica.ErrNotLeader.Error())
	}
	if leader == "" {
		return s.noLeader("no leader is known: an election is running, or this node doesn't reach a majority " +
			"of the voters: see chorale status")
	}
	return s.forward(ctx, leader, call, request, answer)
}

// missedLeader reports whether askLeader has failed because it reached no leader. Such a call had no effect.
func missedLeader(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Details[noLeaderKey] != ""
}

// electionDeadline returns until when a call that begins now waits for a leader.
func (s *core) electionDeadline() time.Time {
	return time.Now().Add(electionRounds * s.options.ElectionTimeout)
}

// awaitRetry waits before the next attempt to reach the leader. It returns false if there must be none.
func awaitRetry(ctx context.Context, deadline time.Time) bool {
	return !time.Now().After(deadline) && wait.Sleep(ctx, electionPoll)
}

// knownFields returns a shallow copy of a client's request, without its unknown fields, which can have many megabytes.
// Unlike a copy that names each field, it can't lose one that is added later.
func knownFields[Q proto.Message](q Q) Q {
	known := q.ProtoReflect().New()
	for field, value := range q.ProtoReflect().Range {
		known.Set(field, value)
	}
	return known.Interface().(Q)
}

// askOthers makes a call to all other nodes of Raft's configuration at once, unless the call came from one of them. It
// passes each outcome to take, one at a time. Pass a client's request through knownFields first.
func askOthers[R any](ctx context.Context, s *Caller, call string, q any, take func(id string, answer *R, err error)) {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()

	var calls sync.WaitGroup
	var mu sync.Mutex
	for _, server := range s.replica.Raft().Servers() {
		if server.ID == s.replica.ID() || s.forwarded {
			continue
		}
		calls.Go(func() {
			answer := new(R)
			err := s.forward(ctx, server.ID, call, q, answer)
			mu.Lock()
			defer mu.Unlock()
			take(string(server.ID), answer, err)
		})
	}
	calls.Wait()
}
