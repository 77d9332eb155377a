package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/api"
	"chorale/internal/wait"
)

// catchUpRetry is the pause before CatchUp asks again, while the subscription has no node that can answer.
const catchUpRetry = 50 * time.Millisecond

// CatchUp returns when the program has handled every matching message that the cluster acknowledged before the call. It
// is the read barrier of a service that keeps its state in memory, and its readiness check. While the subscription is
// idle, it takes about as long as Client.Load. Many goroutines may call it at once.
//
// As for Position, a message counts as handled once the program calls Next or NextBatch again. So another goroutine
// must be reading, and the caller must hold no lock that the reading one needs. ctx must have a deadline, so that such
// a mistake ends in an error and not in a deadlock.
//
// CatchUp waits through failovers. It never succeeds without a leader, even with AllowStale. The errors are the
// context's error, ErrClosed if the subscription is closed or has failed, ErrDenied with a user token, and ErrInvalid
// without a deadline or with SubscribeOptions.Until.
func (s *Subscription) CatchUp(ctx context.Context) error {
	if _, ok := ctx.Deadline(); !ok {
		return fmt.Errorf("%w: CatchUp needs a context with a deadline: use context.WithTimeout", ErrInvalid)
	}
	if s.hasEnd {
		return fmt.Errorf("%w: a subscription with Until can't catch up: read it to its end", ErrInvalid)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.fetcher.ctx, cancel)()

	end, err := s.askForEnd(ctx)
	if err == nil {
		err = s.awaitHandled(ctx, end)
	}

	switch cause := s.failure.Load(); {
	case s.fetcher.ctx.Err() == nil:
		return err
	case cause != nil && !errors.Is(*cause, ErrClosed):
		return fmt.Errorf("%w: the subscription has failed: %w", ErrClosed, *cause)
	}
	return errSubscriptionClosed
}

// askForEnd returns the seq at which the stream ends, according to the node of the subscription.
func (s *Subscription) askForEnd(ctx context.Context) (uint64, error) {
	why := errors.New("the node hasn't answered")
	for {
		source := s.fetcher.source.Load()
		q := &api.CatchUpRequest{SubscriptionId: source.first.Opened.GetSubscriptionId()}
		if q.SubscriptionId == "" {
			return 0, fmt.Errorf("%w: a subscription with a user token can't catch up: use OnLive", ErrDenied)
		}

		attempt, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(source.ctx, cancel) // the subscription has left the node, which may never answer
		answer, err := source.node.stream.CatchUp(attempt, q)
		stop()
		cancel()
		if err == nil {
			return answer.Seq, nil
		}

		e := source.node.failure(err)
		if !e.retry && api.Reason(err) != api.ReasonNoStream {
			return 0, e.full()
		}
		if !e.timedOut {
			why = e
		}
		if !wait.Sleep(ctx, catchUpRetry) {
			return 0, fmt.Errorf("%w: the subscription can't learn where the stream ends: %v", ctx.Err(), why)
		}
	}
}

// awaitHandled waits until the position has reached a seq.
func (s *Subscription) awaitHandled(ctx context.Context, seq uint64) error {
	for {
		s.mu.Lock()
		if s.position.Seq >= seq {
			s.mu.Unlock()
			return nil
		}
		reached := s.barrier.watch(seq)
		s.mu.Unlock()

		select {
		case <-reached:
		case <-ctx.Done():
			return fmt.Errorf("%w: the program has handled the subscription up to seq %d of %d: "+
				"it is behind, or no other goroutine calls Next", ctx.Err(), s.handledSeq(), seq)
		}
	}
}

// barrier wakes all callers of CatchUp when the position reaches the lowest seq that one of them waits for.
type barrier struct {
	seq     uint64
	reached chan struct{} // nil if there is no caller
}

// watch returns a channel that is closed when the position reaches seq, or earlier.
func (b *barrier) watch(seq uint64) <-chan struct{} {
	if b.reached == nil {
		*b = barrier{seq, make(chan struct{})}
	}
	b.seq = min(b.seq, seq)
	return b.reached
}

// advance notes a new position.
func (b *barrier) advance(position uint64) {
	if b.reached != nil && position >= b.seq {
		close(b.reached)
		b.reached = nil
	}
}
