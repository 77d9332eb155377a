package web

import (
	"cmp"
	"math"

	"chorale/api"
	"chorale/node/service"
)

// This file serves /v1/dead-letters and /v1/retry. A dead letter is a copy of a message that a consumer group couldn't
// handle. The path ends with the group's name, which is in x.name.

func (x *exchange) deadLetters() error {
	after, afterErr := x.number("after", 0, unlimited)
	limit, err := x.number("limit", 1, math.MaxUint32)
	if err = cmp.Or(err, afterErr); err != nil {
		return err
	}

	q := &api.ListDeadLettersRequest{Group: x.name, After: after, Limit: uint32(limit)}
	return x.replyObject(unary(x, service.ListDeadLetters, q))
}

func (x *exchange) retryDeadLetters() error { return x.changeLetters(service.RetryDeadLetters) }

func (x *exchange) dropDeadLetters() error { return x.changeLetters(service.DropDeadLetters) }

// changeLetters retries or drops the letter with the seq "id", or all up to the seq "through", or else all that wait.
func (x *exchange) changeLetters(call *service.Unary[api.DeadLettersRequest, api.DeadLettersResponse]) error {
	id, idErr := x.number("id", 1, unlimited)
	through, err := x.number("through", 1, unlimited)
	if err = cmp.Or(err, idErr); err != nil {
		return err
	}
	return x.replyObject(unary(x, call, &api.DeadLettersRequest{Group: x.name, Id: id, Through: through}))
}

// addRetry adds the event that asks a member of the group to handle a dead letter again.
// It writes to the member's open response of /v1/join. The member names the letter and the lease in its commit.
func (w *eventWriter) addRetry(r *api.Retry) {
	fields := map[string]any{"letter": r.Letter, "input": r.Input.JSON()}
	w.addObject("retry", ofLease{Slot: r.Slot, Lease: r.Lease}.with(fields))
}
