package mqtt

import (
	"context"
	"errors"
	"strconv"
	"time"

	"chorale/api"
	"chorale/internal/wait"
	"chorale/node/mqtt/packet"
	"chorale/node/service"
)

// This file classifies the errors of package service: whether a connection repeats the call, and which reason code its
// client gets.

const (
	// retryWait is the pause before a call is repeated. It grows to maxRetryWait, so that the retries of thousands of
	// connections leave the node time for an election.
	retryWait, maxRetryWait = 100 * time.Millisecond, time.Second
	// retryFor is how long a connection repeats a call before it ends, so that the client tries another node.
	retryFor = 10 * time.Second
)

var (
	// errDisconnected ends a connection whose client has sent a DISCONNECT.
	errDisconnected = errors.New("the client has disconnected")
	errShuttingDown = packet.Errorf(packet.ServerShuttingDown, "this node is shutting down: connect to another one")
	errTakenOver    = packet.Errorf(packet.SessionTakenOver,
		"another connection has taken over the session: give each client its own client ID")
	errWillErased     = packet.Errorf(packet.AdministrativeAction, "the topic of the will was erased: connect again")
	errNotReading     = errors.New("the client doesn't read its packets")
	errEnded          = packet.Errorf(packet.AdministrativeAction, "the session was ended: connect again")
	errUnsureTakeover = packet.Errorf(packet.ServerUnavailable, "the cluster did not confirm the session: connect again")
	errBehind         = &service.Error{Kind: service.Unavailable, Message: "this node is behind: connect to another one"}
)

// kindOf returns "" unless the error is from package service.
func kindOf(err error) service.Kind {
	if e, ok := errors.AsType[*service.Error](err); ok {
		return e.Kind
	}
	return ""
}

func hasReason(err error, reason string) bool {
	e, ok := errors.AsType[*service.Error](err)
	return ok && e.Reason == reason
}

// throttledFor returns how long a quota wants the caller to wait, or 0.
func throttledFor(err error) time.Duration {
	e, ok := errors.AsType[*service.Error](err)
	if !ok {
		return 0
	}
	millis, _ := strconv.Atoi(e.Details[api.RetryAfterKey]) // 0 if it is missing
	return time.Duration(millis) * time.Millisecond
}

// refused reports whether a call has had no effect, and would fail again.
func refused(err error) bool {
	switch kindOf(err) {
	case service.Invalid, service.Denied, service.Unauthenticated:
		return true
	case service.Exhausted:
		return throttledFor(err) == 0
	}
	return false
}

// outage reports whether a call has failed because the cluster doesn't work. The call may have had an effect.
func outage(err error) bool {
	return kindOf(err) == service.Unavailable || kindOf(err) == service.Unknown
}

// retries decides whether a failed call is repeated. Its zero value is ready for the first failure.
type retries struct{ deadline time.Time }

// pause returns how long to wait before the next attempt, or 0 if there must be none. A quota only slows the client
// down, however long that takes.
func (r *retries) pause(err error) time.Duration {
	if d := throttledFor(err); d > 0 {
		return d
	}

	if r.deadline.IsZero() {
		r.deadline = time.Now().Add(retryFor)
	}
	if !outage(err) || time.Now().After(r.deadline) {
		return 0
	}

	failing := retryFor - time.Until(r.deadline)
	return min(max(failing/2, retryWait), maxRetryWait)
}

// await waits for the next attempt. It returns false if there must be none.
func (r *retries) await(ctx context.Context, err error) bool {
	d := r.pause(err)
	return d > 0 && wait.Sleep(ctx, d)
}

// explain returns what a packet of a type tells the client about an error. It returns nil for an error of the network.
func explain(err error, in packet.Type) *packet.Error {
	if e, ok := errors.AsType[*packet.Error](err); ok {
		return e
	}
	e, ok := errors.AsType[*service.Error](err)
	if !ok {
		return nil
	}

	reason := packet.ImplementationError
	switch {
	case e.Kind == service.Unauthenticated && in == packet.TypeConnack:
		reason = packet.BadCredentials
	case e.Kind == service.Unauthenticated, e.Kind == service.Denied:
		reason = packet.NotAuthorized
	case e.Kind == service.Exhausted:
		reason = packet.QuotaExceeded
	case !outage(e) && e.Kind != service.Timeout:
	case in == packet.TypeConnack:
		reason = packet.ServerUnavailable
	case in == packet.TypeDisconnect:
		reason = packet.ServerBusy
	}
	return &packet.Error{Reason: reason, Text: e.Message}
}
