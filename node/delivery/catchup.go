package delivery

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"chorale/internal/wait"
	"chorale/node/monitor"
)

// This file makes a catch-up fast. The caller of CatchUp learns the seq at which the stream ends, and waits until its
// subscription's position has reached that seq. But the messages of other topics don't wake a subscription, so the
// position would only arrive with the next keep-alive. CatchUp therefore leaves the seq as a target for the sender.

// catchUpWait is how long CatchUp waits for the sender. A node that has forwarded the call waits twice as long.
const catchUpWait = time.Second

// ErrBehind means that the caller of CatchUp must ask again, because the subscription is far behind.
var ErrBehind = errors.New("the subscription is behind")

// CatchUp returns the position at which a subscription reflects all that was acknowledged before the call.
//
// The end of the stream isn't always enough. Say it is 50, and the sender has yet to read seq 10. Now seq 60 replaces
// or deletes that message. At position 50, the client would have neither, and so an older state than the one that was
// acknowledged. So CatchUp waits until the sender has passed the end, and moves the end past such removals.
//
// If that takes long, the error is ErrBehind: an unread message may still be removed, so no position is known yet.
func (n *Node) CatchUp(ctx context.Context, sub *monitor.Subscription) (uint64, error) {
	limited := wait.WithDeadline(ctx, time.Now().Add(catchUpWait))
	defer limited.Stop()

	end, err := n.Replica.ClusterEnd(ctx)
	if err != nil {
		return 0, err
	}

	for {
		sub.Target.Raise(end)
		removal, passed := sub.Target.Await(limited, end)
		switch {
		case removal > end:
			end = removal
		case !passed:
			return 0, cmp.Or(ctx.Err(), ErrBehind)
		default:
			return end, ctx.Err()
		}
	}
}

// ParseSubscriptionID splits api.Opened.SubscriptionId into the ID in Node.Subscriptions, and the ID of the node.
func ParseSubscriptionID(text string) (id uint64, node string, ok bool) {
	number, node, _ := strings.Cut(text, ".")
	id, err := strconv.ParseUint(number, 10, 64)
	return id, node, err == nil
}

// waitOrCatchUp is Subscription.Wait for keepingAlive, but doesn't sleep while the client waits for a position.
//
// A target is like the seq at which a subscription becomes live: up to there, any message ends the wait, and the frame
// that reaches it is sent at once. The sender reaches one target before it takes the next, because a busy service
// raises the target all the time, and its first caller must not wait for its last.
func (d *sender) waitOrCatchUp(untilDue context.Context) error {
	target := &d.progress.Target
	target.OnRaise(d.timer.cancel) // first, so that no new target is missed
	defer target.OnRaise(nil)      // the waits for a permit or for memory must go on

	if seq := target.Seq(); seq > d.target && d.sent >= d.sub.Live {
		d.target = seq
		if d.position() >= seq {
			d.due = time.Time{} // keepingAlive sends the position
			return context.DeadlineExceeded
		}
		d.sub.Live = seq
	}
	return d.sub.Wait(untilDue)
}

// flushingForCatchUp returns s.send, changed so that it holds back no position while the client waits for one.
func (n *Node) flushingForCatchUp(s *sparseSender) func(*Response) error {
	var progress *monitor.Subscription // nil if the client has no ID with which it could call CatchUp
	var flushed uint64
	return func(r *Response) error {
		if id, _, ok := ParseSubscriptionID(r.Opened.GetSubscriptionId()); ok {
			progress = n.Subscriptions.Find(id)
		}
		if err := s.send(r); err != nil || progress == nil || flushed >= progress.Target.Seq() {
			return err
		}

		flushed = r.ScannedSeq
		return s.flush()
	}
}
