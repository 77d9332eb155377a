package cold

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
	"chorale/segments/objects"
)

// This file makes a request reliable. Only the function do repeats requests, pauses between them, gives them timeouts,
// and decides that the store is down. The S3 client's own retries are off, because they cover neither a response that
// breaks off nor a request that hangs, and two loops would multiply.
//
// Single requests fail even on a healthy store. If one in 100 does, a rewrite with 10,000 requests never gets through
// without a failure. So a failure means nothing while the store answers other reads. For example:
//
//	0 s   A read hangs.
//	2 s   It is overdue, and is repeated. Usually that is the end of it.
//	8 s   The third attempt is overdue too, and no other read was answered. The store is down.
//
// From then on, reads fail at once, so that clients can try other nodes, and retention doesn't wait 8 s for each file.
// A probe finds out when the store is back. A job, such as an upload, just keeps repeating its request.

const (
	// An attempt is overdue if it neither ends nor moves stepBytes within its timeout. So a large transfer may take long,
	// but can't hang for long.
	stepBytes = 64 << 10
	// Amazon advises repeating a small request after 2 s. A store that is usually slow gets more; see Client.readTimeout.
	shortTimeout = 2 * time.Second
	// The timeout doubles with the third attempt and again with the fourth, in case the store is just slow.
	maxTimeoutFactor = 4

	// The pause between two attempts doubles from minPause to maxPause.
	minPause, maxPause = 50 * time.Millisecond, time.Second
	// minAttempts is how often a request is tried before its caller gives up, however long that takes.
	minAttempts = 3

	// downAfter is how long requests must fail before the store counts as down. Clients leave a silent node after 10 s.
	downAfter = 8 * time.Second
	// busyPatience is how long a read is repeated while the store answers other reads, as it does when it throttles.
	busyPatience = time.Minute

	// maxPending limits the attempts that haven't returned, including those that are overdue. On a network file system
	// that hangs, each of them blocks a thread.
	maxPending = 4 * maxRequests
)

// caller says for whom a request is made, which decides how long it is repeated.
type caller int

const (
	// A command gives up after downAfter. It is short work that an operator awaits, or that a loop does again anyway.
	command caller = iota
	// A reader gives up when the store is down, or refuses the read. Only a reader's failures can mean that the store is
	// down, because a store may fail other requests and still serve reads, for example if it is full.
	reader
	// A job has work to lose, so it waits for objects.MaxOutage. It doesn't wait for a store that has refused the
	// request, or that has never answered, because then the URL or the credentials are probably wrong.
	job
	// The probe never gives up.
	probe
)

// request describes what do must repeat.
type request struct {
	what    string // for errors, such as "upload KEY"
	caller  caller
	timeout time.Duration // of the first attempt
	// resumes is true if an attempt continues where the one before has stopped. Progress then makes up for failures.
	resumes bool
	// check, if not nil, is called before each attempt. Its error ends the request.
	check func() error
	// wanted, if not nil, is called before a failed attempt is repeated. False ends the request.
	wanted func() bool

	// Only do uses these fields.
	failures int       // in a row
	since    time.Time // when the first of the failed attempts began
}

// attemptFunc makes one attempt at a request. It must write the bytes that it transfers to progress. It can still be
// running when the next attempt begins, but then ctx has ended.
type attemptFunc[T any] func(ctx context.Context, progress io.Writer) (T, error)

// sourceError marks a failure to read what is uploaded. Repeating the request wouldn't help.
type sourceError struct{ error }

func (e sourceError) Unwrap() error { return e.error }

// do repeats a request until it succeeds, ctx ends, or its caller must give up.
func do[T any](ctx context.Context, c *Client, r request, try attemptFunc[T]) (none T, _ error) {
	defer c.forgetWaiting(&r)
	for r.since = time.Now(); ; {
		if r.check != nil {
			if err := r.check(); err != nil {
				return none, err
			}
		}

		began := time.Now()
		timeout := r.timeout * time.Duration(doubled(1, r.failures-1, maxTimeoutFactor))
		result, advanced, err := attempt(ctx, c, timeout, try)
		_, badSource := errors.AsType[sourceError](err)
		switch {
		case err == nil, errors.Is(err, objects.ErrNotFound):
			c.noteAnswer(r.caller, time.Since(began))
			return result, err
		case ctx.Err() != nil, badSource:
			return none, err
		case advanced && r.resumes:
			r.failures = 0
			r.since = time.Now()
		}

		r.failures++
		if err := c.noteFailure(&r, err); err != nil {
			return none, err
		}

		// The random part keeps the requests that a store has throttled together from coming back together.
		pause := doubled(minPause, r.failures-1, maxPause)
		if !wait.Sleep(ctx, pause/2+rand.N(pause/2)) {
			return none, context.Cause(ctx)
		}
		if r.wanted != nil && !r.wanted() {
			return none, err
		}
	}
}

// doubled doubles a value n times, but not beyond a limit.
func doubled[T ~int | ~int64](value T, n int, limit T) T {
	for ; n > 0 && value < limit; n-- {
		value *= 2
	}
	return min(value, limit)
}

// attempt calls try once, and reports whether it has moved any bytes. It returns when try is overdue, even if try
// ignores its context, as it does on a network file system.
func attempt[T any](
	ctx context.Context, c *Client, timeout time.Duration, try attemptFunc[T],
) (result T, advanced bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	w := &watchdog{ctx: ctx, timeout: timeout}
	w.timer = time.AfterFunc(timeout, func() {
		cancel(fmt.Errorf("the object store didn't answer within %v", timeout.Round(time.Second)))
	})
	defer w.timer.Stop()

	type answer struct {
		result T
		err    error
	}
	done := make(chan answer, 1)
	select {
	case c.pending <- struct{}{}:
		go func() {
			result, err := try(ctx, w)
			<-c.pending
			done <- answer{result, err}
		}()
	case <-ctx.Done():
	}

	select {
	case a := <-done:
		if result, err = a.result, a.err; errors.Is(err, context.Canceled) {
			err = cmp.Or(context.Cause(ctx), err) // the cause says whether it was a timeout
		}
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	return result, w.bytes.Load() > 0, err
}

// watchdog is a writer that only counts the bytes of an attempt, and renews its timeout after each stepBytes. It fails
// when the attempt is over, because a Store may ignore its context.
type watchdog struct {
	ctx     context.Context
	timeout time.Duration
	timer   *time.Timer
	bytes   atomic.Int64
}

// Write implements io.Writer.
func (w *watchdog) Write(b []byte) (int, error) {
	if w.ctx.Err() != nil {
		return 0, context.Cause(w.ctx)
	}

	n := int64(len(b))
	if total := w.bytes.Add(n); total/stepBytes > (total-n)/stepBytes {
		w.timer.Reset(w.timeout)
	}
	return len(b), nil
}

// readTimeout returns the timeout of a read's first attempt. With a fixed one, a store that always takes 3 s would get
// each request three times.
func (c *Client) readTimeout() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return min(max(4*c.stats.Latency, shortTimeout), downAfter)
}

// noteAnswer records that the store has answered an attempt.
func (c *Client) noteAnswer(who caller, took time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.reached = true
	c.refused = nil
	if who == reader || who == probe {
		c.lastRead = time.Now()
		average := cmp.Or(c.stats.Latency, took)
		c.stats.Latency = average + (took-average)/16
	}
	if who == probe {
		c.down = nil
	}
}

// noteFailure records that an attempt has failed. It returns an error if the caller must give up.
func (c *Client) noteFailure(r *request, err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.stats.Errors++
	failure := Failure{Since: r.since, Err: err}
	failing := time.Since(r.since)
	switch {
	case r.caller == probe:
		c.down = &Failure{Since: c.down.Since, Err: err} // errors that were returned still point to the old one
		return nil
	case r.failures < minAttempts:
		return nil
	case errors.Is(err, ErrDamaged): // it isn't the network that changes the bytes
		return err
	case objects.IsRefusal(err): // the store isn't down, and may well serve other objects
		if r.caller != reader {
			return err
		}
		c.refused = &Failure{Since: cmp.Or(c.refused, &failure).Since, Err: fmt.Errorf("%s: %w", r.what, err)}
		return c.unreadable(c.refused)
	case r.caller == reader:
		if c.down == nil && min(failing, time.Since(c.lastRead)) >= downAfter {
			c.down = &failure
			go c.probe()
		}
		if failing >= busyPatience {
			return c.unreadable(&failure)
		}
		return c.unreadable(c.down)
	case failing < downAfter:
		return nil
	case r.caller == job && c.reached && failing < objects.MaxOutage:
		c.waiting[r] = failure
		return nil
	}
	return err
}

// forgetWaiting ends the report that a job is waiting for the store.
func (c *Client) forgetWaiting(r *request) {
	if r.caller == job {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.waiting, r)
	}
}

// unreadable returns the error for a failure of the store, or nil for nil.
func (c *Client) unreadable(f *Failure) error {
	if f == nil {
		return nil
	}
	return fmt.Errorf("%s has been unreadable %w", c, *f)
}

// checkDown returns an error while the store is down. key is the object that the caller wants to read.
func (c *Client) checkDown(key string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wanted = key
	return c.unreadable(c.down)
}

// probe requests one byte of an object until the store answers, which ends the outage.
//
// It alternates between the object that was last read successfully and the one that a reader wanted last. With only the
// second, one object that always fails would keep the whole store down. A made-up key wouldn't do: without the right
// to list, S3 answers "access denied" instead of "not found".
func (c *Client) probe() {
	attempts := 0 // guarded by c.mu
	r := request{caller: probe, timeout: shortTimeout}
	_, _ = do(c.life, c, r, func(ctx context.Context, progress io.Writer) (any, error) {
		c.mu.Lock()
		keys := [2]string{cmp.Or(c.lastGood, c.wanted), c.wanted}
		key := keys[attempts%len(keys)]
		attempts++
		c.mu.Unlock()

		err := c.get(ctx, key, 0, 1, progress)
		if answered := IsBad(err) || objects.IsRefusal(err); answered {
			return nil, nil
		}
		return nil, err
	})
}
