package mqtt

import (
	"context"
	"slices"
	"time"
)

// A retained message that rarely changes is in an old file, which can be damaged, or in an object store that doesn't
// answer. A connection then postpones the retained messages of the subscription, so that live messages don't depend on
// that file.
//
// The feed is the connection's current read of the stream. A flight is a message that the client has yet to
// acknowledge, and a copy is the stored form of a retained message.
//
// A subscription still needs the copies with seqs in (RetainedAfter, RetainedAt], or none if RetainedAt is 0. Before a
// copy would expire, the leader stores it again with a new seq.

const (
	// A read of retained messages is given up if it makes no progress for minPatience. That time doubles with each
	// attempt, up to maxPatience, so that a store that is only slow is still used.
	minPatience, maxPatience = 3 * time.Second, 12 * time.Second
	// postponeFactor says how much longer than its patience a connection waits before the next attempt.
	postponeFactor = 5
)

// postponement is the part of a connection's state that is about postponed retained messages.
type postponement struct {
	patience time.Duration    // 0 stands for minPatience
	retryDue <-chan time.Time // nil unless a subscription is postponed
	// failingSince is zero unless reads of retained messages have failed, and got no further since.
	failingSince time.Time
}

// canPostpone reports whether the feed reads retained messages, for the first time or for a flight.
func (c *conn) canPostpone() bool {
	f := c.feed
	return f != nil && (f.retained != nil || (f.flight != nil && f.flight.Copy))
}

// stalled returns a channel that gets a value if the feed waits too long for retained messages, or nil. Only an object
// store can hang. Without one, a slow read means that the node is busy, and starting again would add to that.
func (c *conn) stalled() <-chan time.Time {
	f := c.feed
	if c.batch != nil || !c.canPostpone() || !c.broker.backend.HasObjects() {
		return nil
	}

	if f.stalled == nil {
		f.stalled = time.After(max(c.patience, minPatience))
	}
	return f.stalled
}

// retryOrPostpone repeats a failed read of retained messages, until it has got no further for minPatience. Many
// failures are short: a node that lags can ask for an object that was just replaced, or still lack a file.
func (c *conn) retryOrPostpone(ctx context.Context) {
	if c.failingSince.IsZero() {
		c.failingSince = time.Now()
	}
	failing := time.Since(c.failingSince)
	if failing >= minPatience {
		c.postpone()
		return
	}

	c.stopFeed()
	c.startFeed(ctx, min(max(failing, retryWait), minPatience-failing))
}

// postpone ends a feed of retained messages, and lets the other messages go first.
func (c *conn) postpone() {
	if notify := c.broker.onPostponed; notify != nil {
		notify(c.session.ClientID)
	}

	if s := c.feed.retained; s != nil {
		s.postponed = true
	} else {
		c.postponeFlights()
	}
	c.stopFeed()

	if c.retryDue == nil {
		c.patience = max(c.patience, minPatience)
		c.retryDue = time.After(postponeFactor * c.patience)
	}
}

// postponeFlights gives the retained messages that must be sent again back to their subscriptions. A flight itself
// can't wait, because its value would then follow newer ones.
func (c *conn) postponeFlights() {
	for _, f := range slices.Clone(c.session.Flights) {
		if f.sent || !f.Copy {
			continue
		}

		c.abandon(f)
		for _, s := range c.session.Subscriptions {
			if s.gotRetained(f) {
				s.rewindRetained(f.Seq)
				s.postponed = true
			}
		}
	}
}

// findCopyAgain follows the end of a flight whose message was deleted. If that was a retained message, the leader may
// have stored it again, so its subscription looks for it. That can repeat other retained messages, which QoS 2 forbids.
func (c *conn) findCopyAgain(f *flight) {
	for _, s := range c.session.Subscriptions {
		if s.gotRetained(f) && s.QoS < 2 {
			s.rewindRetained(f.Seq)
		}
	}
}

// gotRetained reports whether a flight has one of the retained messages of the subscription.
func (s *subscription) gotRetained(f *flight) bool {
	return f.Copy && s.Filter == f.Filter && s.Share == nil && !s.replays()
}

// rewindRetained makes the subscription read its retained messages again, from the copy with a seq.
func (s *subscription) rewindRetained(seq uint64) {
	if s.RetainedAt == 0 || s.RetainedAfter >= seq {
		s.RetainedAfter = seq - 1
	}
	s.RetainedAt = max(s.RetainedAt, seq)
}

// retryPostponed undoes postpone.
func (c *conn) retryPostponed() {
	c.stopReading()
	for _, s := range c.session.Subscriptions {
		s.postponed = false
	}
	c.patience = min(2*c.patience, maxPatience)
	c.retryDue = nil
	c.needsFeed = true
}
