package service

import (
	"chorale/api"
	"chorale/node/admission/budget"
	"chorale/node/delivery"
)

// This file connects calls to the node's memory limit. Package budget counts the memory that each call uses. For that,
// it must learn the size of the responses that wait for a client, and the tenant to which the call belongs.

// publishStreamBytes is the memory for the queue of a publish stream, and for its second goroutine.
const publishStreamBytes = 8*maxPending + 8<<10

// resultBytes estimates the memory of a result that waits to be sent.
func resultBytes(r *api.PublishResponse) int64 {
	return int64((3+len(r.Outcomes))*budget.ListEntryBytes + len(r.Error.GetMessage()))
}

// counted wraps a function that takes responses, so that the call counts each one until the function returns.
func counted[R any](call *budget.Call, send func(*R) error) func(*R) error {
	return func(response *R) error {
		return call.While(delivery.ResponseBytes(response), func() error { return send(response) })
	}
}

// identify makes the caller the owner of the call and its connection. A program that only borrows a node's certificate
// sends no Hello, and counts as an operator.
// The owner nil stands for another node. A Hello is the handshake that nodes add to their calls.
func (s *Caller) identify() {
	switch call := s.call; {
	case call == nil:
	case s.node && s.sentHello:
		call.Identify(nil)
	default:
		call.Identify(&budget.Owner{
			Tenant: uint64(s.tenant()), Token: uint64(s.token.ID), User: s.token.User(), Name: s.who,
			Valid: func() bool { return s.checkValid() == nil },
		})
	}
}
