package mqtt

import (
	"time"

	"chorale/api"
	"chorale/internal/topic"
)

// Most clients get messages rarely, and a feed (a connection's read of the stream) takes as much memory as the rest of
// the connection. So the feed of an idle connection ends. A watcher of the tip wakes the connection when a message
// matches, and that starts the next feed.

const (
	// maxWatched limits the filters of a connection that has a watcher. With more, starting a feed would cost too much.
	maxWatched = 16
	// A connection counts as busy if it has got messages within busyFor. Its feed then waits for more.
	busyFor = 2 * time.Second
)

// watch prepares the feed of all subscriptions to end when it has nothing to do. It returns false if the feed needn't
// start. The first feed always starts, so that the quota for subscriptions applies.
func (c *conn) watch(f *feed, q *api.SubscribeRequest) bool {
	if len(q.Filters) > maxWatched {
		return true
	}

	first := c.watcher == nil
	if first {
		filters, err := topic.ParseFilters(q.Filters...)
		if err != nil {
			return true // the read reports it
		}
		c.watcher = c.broker.backend.Watch(filters)
	}

	c.watchedAfter = q.GetAfterSeq()
	if !c.skipIdle() && !first {
		return false
	}

	q.Start = &api.SubscribeRequest_AfterSeq{AfterSeq: c.watchedAfter}
	q.MaxKeepAliveMillis = 0 // a frame without messages then comes after a second, and ends the feed
	f.endsIfIdle = true
	if time.Since(c.lastBusy) > busyFor {
		q.UntilSeq = c.broker.backend.End()
	}
	return true
}

// skipIdle moves the subscriptions past the messages that don't match. It reports whether others may follow.
func (c *conn) skipIdle() (found bool) {
	c.watchedAfter, found = c.watcher.Poll(c.watchedAfter)
	c.moveTo(c.watchedAfter)
	return found
}

// woken returns a channel that has a value when an idle connection may have messages, or nil.
func (c *conn) woken() <-chan struct{} {
	if c.watcher == nil || c.feed != nil {
		return nil
	}
	return c.watcher.Woken()
}

// stopReading ends the feed and the watcher. That is needed before the filters change.
func (c *conn) stopReading() {
	c.stopFeed()
	c.notePositions()
	c.closeWatcher()
}

func (c *conn) closeWatcher() {
	if c.watcher != nil {
		c.watcher.Close()
		c.watcher = nil
	}
}
