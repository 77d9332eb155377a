package client

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"
)

const (
	// waitGrace is how long a wait lasts before OnWait reports it. A failover takes less time.
	waitGrace = 250 * time.Millisecond
	// waitRepeat is the pause between two reports of the same wait.
	waitRepeat = 5 * time.Second
	// longWait is how long a wait must last for a warning, if there is no OnWait. An election takes less time.
	longWait = 3 * time.Second
	// logPause is the least time between two warnings of a rareLog.
	logPause = time.Minute
)

// WaitReason is the kind of a wait.
type WaitReason string

const (
	// WaitOutage means that a node or the source of tokens has failed, and the client tries again.
	WaitOutage WaitReason = "outage"
	// WaitQuota means that a quota slows the client down.
	WaitQuota WaitReason = "quota"
)

// Wait reports why a publisher, a subscription or a call is waiting, or that the wait is over.
//
// OnWait is first called when no node has been available for 250 ms, so a faster failover is not reported. It is
// called again every five seconds, and once more when the wait is over. A silent node counts as failed
// after Options.StallAfter. A wait for a slow connection is reported after two seconds.
//
// A quota that slows the work down is reported at once, with an Err that wraps ErrThrottled. Such a wait goes on while
// messages pass at the quota's rate. It is over at the first progress after five seconds without throttling.
//
// Calls are serialized and block the publisher or subscription, so OnWait should return quickly. It must
// not close the client or the publisher.
type Wait struct {
	// Reason is the kind of the wait, and Err its cause. It is empty when the wait is over.
	Reason WaitReason
	// Node is the address of the node that failed last, but a node that has answered takes precedence over those that
	// haven't. When the wait is over, it is the node now in use.
	Node string
	// Err is what was wrong with the node. It is nil when the wait is over.
	Err error
	// For is how long the wait has lasted.
	For time.Duration
}

// String returns a log line.
func (w Wait) String() string {
	what, since := "waiting", "for"
	if w.Err == nil {
		what, since = "continuing", "after"
	}
	if w.For >= time.Second {
		what = fmt.Sprintf("%s %s %v", what, since, w.For.Truncate(time.Second))
	}

	parts := []string{what}
	if w.Node != "" {
		parts = append(parts, w.Node)
	}
	if w.Err != nil {
		parts = append(parts, w.Err.Error())
	}
	return strings.Join(parts, ": ")
}

// waiter reports the waits of one publisher, subscription or call to OnWait.
type waiter struct {
	onWait func(Wait)    // may be nil
	calls  chan struct{} // full while onWait runs

	mu    sync.Mutex
	since time.Time  // when the wait began; zero if there is none
	told  time.Time  // when onWait was last called for this wait; zero if it wasn't
	err   *nodeError // the last error of this wait
	erred time.Time  // when err was set
}

func newWaiter(onWait func(Wait)) *waiter {
	return &waiter{onWait: onWait, calls: make(chan struct{}, 1)}
}

// newWaiter returns a waiter that reports to onWait. If that is nil, it reports to Options.OnWait, or to the log.
func (c *Client) newWaiter(onWait func(Wait)) *waiter {
	switch {
	case onWait != nil:
		return newWaiter(onWait)
	case c.onWait != nil:
		return newWaiter(c.onWait)
	}

	return newWaiter(func(w Wait) {
		if w.Err != nil && w.For >= longWait {
			c.waitLog.warn("chorale: " + w.String())
		}
	})
}

// beganAt sets the start of a wait that has become known only later.
func (w *waiter) beganAt(start time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.since = start
}

// fail records a node's failure and returns how long the wait has lasted.
func (w *waiter) fail(e *nodeError) time.Duration {
	w.mu.Lock()
	now := time.Now()
	if w.since.IsZero() {
		w.since = now
	}

	// A node's answer, such as "no leader is known", explains a wait better than the other nodes' connection errors. It
	// holds until that node fails in another way, or until the client has no token with which to ask it again.
	// A connection error doesn't replace any other recent error either.
	hasNodeError := w.err != nil && w.err.kind != ErrThrottled && !w.err.unreached
	keepAnswer := hasNodeError && w.err.answered && !e.answered && !e.noToken && e.node != w.err.node
	keepRecent := hasNodeError && e.unreached && now.Sub(w.erred) < waitRepeat
	switch {
	case keepAnswer:
		e = w.err
	case !keepRecent:
		w.err, w.erred = e, now
	}

	waited := now.Sub(w.since)
	w.mu.Unlock()
	w.report(e)
	return waited
}

// throttle records that a quota holds the work back.
func (w *waiter) throttle(e *nodeError) {
	w.mu.Lock()
	w.err, w.erred = e, time.Now()
	if w.since.IsZero() {
		w.since = w.erred
	}
	w.mu.Unlock()
	w.report(e)
}

// throttled returns the error of the quota that has held the work back recently, or nil.
func (w *waiter) throttled() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil || w.err.kind != ErrThrottled || time.Since(w.erred) >= waitRepeat+w.err.retryAfter {
		return nil
	}
	return w.err
}

// explain adds the quota that holds the work back, if any, to the error of a context that ended.
func (w *waiter) explain(err error) error {
	if throttled := w.throttled(); throttled != nil {
		return fmt.Errorf("%w while waiting for a quota: %w", err, throttled)
	}
	return unanswered(err)
}

// report calls onWait, if a report is due.
func (w *waiter) report(e *nodeError) {
	w.calls <- struct{}{}
	defer func() { <-w.calls }()

	w.mu.Lock()
	now := time.Now()
	waited := now.Sub(w.since)
	noticeable := !w.since.IsZero() && (waited >= waitGrace || e.kind == ErrThrottled)
	tell := w.onWait != nil && noticeable && now.Sub(w.told) >= waitRepeat
	if tell {
		w.told = now
	}
	w.mu.Unlock()

	if tell {
		brief := *e
		brief.node = ""
		reason := WaitOutage
		if e.kind == ErrThrottled {
			reason = WaitQuota
		}
		w.onWait(Wait{Reason: reason, Node: e.node, Err: &brief, For: waited})
	}
}

// serve records that a node has succeeded, which ends the wait unless a quota still sets the pace.
func (w *waiter) serve(node string) {
	if w.throttled() == nil {
		w.end(node)
	}
}

// end reports that the wait is over, if it has reported the wait.
func (w *waiter) end(node string) {
	w.calls <- struct{}{}
	defer func() { <-w.calls }()
	w.mu.Lock()
	waited := time.Since(w.since)
	told := !w.told.IsZero()
	w.mu.Unlock()
	w.idle()
	if told {
		w.onWait(Wait{Node: node, For: waited})
	}
}

// idle records that there is nothing to wait for.
func (w *waiter) idle() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.since = time.Time{}
	w.told = time.Time{}
	w.err = nil
}

// lastError returns the cause of the current wait, or nil.
func (w *waiter) lastError() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		return nil
	}
	return w.err
}

// withLastError adds the cause of the current wait, if any, to the error of a context that ended.
func (w *waiter) withLastError(err error) error {
	if last := w.lastError(); last != nil {
		return fmt.Errorf("%w; last error: %w", err, last)
	}
	return err
}

// rareLog writes at most one warning per logPause, however many subscriptions have the same trouble. It is safe for
// concurrent use.
type rareLog struct {
	mu   sync.Mutex
	last time.Time
}

func (l *rareLog) warn(text string) {
	l.mu.Lock()
	due := time.Since(l.last) >= logPause
	if due {
		l.last = time.Now()
	}
	l.mu.Unlock()

	if due {
		slog.Warn(text)
	}
}
