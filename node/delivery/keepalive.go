package delivery

import (
	"context"
	"math"
	"time"

	"chorale/api"
)

// This file keeps a subscription's client informed while no messages flow. The sender interrupts each long wait to send
// its position, so that the client doesn't take the node for dead.

// Positions are due at multiples of progressGrid, so that many subscriptions share a timer interrupt and a system call.
const progressGrid = 100 * time.Millisecond

// NextKeepAlive returns when an idle stream must send again, if the node has that many streams. maxMillis is from the
// request. The response must announce the pause with millis, or the client would ping the node meanwhile.
func NextKeepAlive(streams int64, maxMillis uint64) (due time.Time, millis uint64) {
	pause := idleInterval(streams, maxMillis)
	if pause > api.KeepAlive {
		millis = uint64(pause.Milliseconds())
	}
	return onGrid(time.Now().Add(pause)), millis
}

// idleInterval returns how long a subscription may stay silent. The interval grows with the number of subscriptions, so
// that the node sends about 1,000 positions per second in total. It stops growing at the client's limit.
func idleInterval(subscriptions int64, maxMillis uint64) time.Duration {
	allowed := time.Duration(min(maxMillis, math.MaxInt32)) * time.Millisecond
	return max(api.KeepAlive, min(time.Duration(subscriptions)*time.Millisecond, allowed))
}

// onGrid rounds a time down to a multiple of progressGrid. Truncate would drop the monotonic clock.
func onGrid(t time.Time) time.Time { return t.Add(-time.Duration(t.UnixNano()) % progressGrid) }

// keepingAlive calls wait until that succeeds, and interrupts it whenever the client must hear from the node. wait must
// fail only if its context ends, or if a keep-alive is due.
func (d *sender) keepingAlive(ctx context.Context, wait func(context.Context) error) error {
	for {
		if err := wait(d.timer.until(ctx, d.due)); err == nil || ctx.Err() != nil {
			return ctx.Err()
		}
		if time.Now().Before(d.due) {
			continue
		}

		if err := d.keepAlive(); err != nil {
			return err
		}
	}
}

// dueTimer ends the waits of a sender when a keep-alive may be due. Each frame postpones the keep-alive, but a new
// timer for each would be a good part of a small frame's cost. So the timer runs on, and can end a wait early.
type dueTimer struct {
	ctx    context.Context
	cancel context.CancelFunc
}

// until returns a context that ends at the time due, or earlier. The parent must always be the same.
func (t *dueTimer) until(parent context.Context, due time.Time) context.Context {
	if t.ctx == nil || t.ctx.Err() != nil {
		t.stop()
		t.ctx, t.cancel = context.WithDeadline(parent, due)
	}
	return t.ctx
}

func (t *dueTimer) stop() {
	if t.cancel != nil {
		t.cancel()
	}
}

// keepAlive sends the position. A node that loses contact with its cluster gets no more messages. In that case,
// keepAlive returns an error that sends the client to another node. A client that allows stale reads can stay, unless
// its subscription ends at a seq that this node hasn't reached.
func (d *sender) keepAlive() error {
	if err := d.node.Readable(d.allowStale && d.sub.Until <= d.node.Replica.State().End()); err != nil {
		return err
	}

	d.progress.Sent(0, d.position())
	before := d.progress.Begin(api.SubscriptionStatus_SENDING)
	defer d.progress.Begin(before)
	return d.sendProgress()
}

// sendProgress sends the position without messages.
func (d *sender) sendProgress() error {
	return d.send(&api.Frame{ScannedSeq: d.position(), TipSeq: d.node.Replica.State().End()})
}

func (d *sender) noteSent(position uint64) {
	d.sent = position
	d.progress.Target.Pass(position, max(d.asOf, d.sub.LastDeletion()))
	d.due, d.keepAliveMillis = NextKeepAlive(d.node.Metrics.Subscriptions.Load(), d.maxKeepAliveMillis)
}
