package delivery

import (
	"context"
	"strconv"
	"strings"
	"time"

	"chorale/node/monitor"
)

// This file makes a catch-up fast. The caller of CatchUp learns the seq at which the stream ends, and waits until its
// subscription's position has reached that seq. But the messages of other topics don't wake a subscription, so the
// position would only arrive with the next keep-alive. CatchUp therefore leaves the seq as a target for the sender.
//
// The client relies only on its position. So a mistake here can delay a catch-up, but can't make it return too early.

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
