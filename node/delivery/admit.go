package delivery

import (
	"context"

	"chorale/node/admission"
)

// This file admits the next step of a read: a frame of a subscription, or the page of a load. Both need the same
// things, in the same order. They differ in what their client hears meanwhile.

// step describes what a read is about to do.
type step struct {
	task    *admission.Task
	deposit int64 // see MeteredRead.Wait
	inTurn  bool  // the quotas have admitted it with an earlier step; see pacer
}

// A waiter makes the waits of a step. A subscription sends keep-alives meanwhile, and a load gives up after a while.
type waiter interface {
	// keepAlive tells the client that the read is waiting for a quota. Only a read that waitsLong needs it.
	keepAlive() error
	// awaitStepPermit waits until admission control lets the task run.
	awaitStepPermit(context.Context, *admission.Task) error
	// awaitRoom calls reserve, which waits until the tenant's earlier responses have left.
	awaitRoom(ctx context.Context, reserve func(context.Context) error) error
}

// admit waits for the operator's quotas, a processor, and memory for the response. Call Charge after the step.
func (a *MeteredRead) admit(ctx context.Context, s step, w waiter) error {
	if !s.inTurn {
		if err := a.Wait(ctx, s.deposit, w.keepAlive); err != nil {
			return err
		}
	}
	if err := w.awaitStepPermit(ctx, s.task); err != nil {
		return err
	}

	// Reserve only now. While this read waited, an earlier one may have found that the responses are large.
	return a.reserve(ctx, w)
}

// reserve waits until the call may produce a response.
func (a *MeteredRead) reserve(ctx context.Context, w waiter) error {
	if a.call.TryReserve() {
		return nil
	}
	return w.awaitRoom(ctx, a.call.Reserve)
}
