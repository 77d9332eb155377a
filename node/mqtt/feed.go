package mqtt

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/idmap"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/internal/wait"
	"chorale/node/service"
)

// This file reads the stream for a connection, in a goroutine that passes batches to the connection's loop.
// A flight is a message that the client has yet to acknowledge. A replay is a subscription that starts in the past
// ($from/...). A copy is the retained message of a topic, which is stored under a reserved name.
//
// A subscription has got its messages up to the seq After. If RetainedAt isn't 0, it still needs the retained messages
// as of that seq, from RetainedAfter on. They are postponed while their files can't be read.

const (
	// batchBytes limits the messages that a feed passes to the loop at a time.
	batchBytes = 64 << 10
	// An idle feed reports its position at least every idleMillis. It does so more often if the node has few.
	idleMillis = 60_000
	// These are the memory that a batch takes for each message and each header, in addition to its records.
	storedStructBytes, headerStructBytes = 88, 40
)

// feed is one read of the stream. A connection has one at a time, whatever the number of its subscriptions. It reads,
// in this order: the flights of a resumed session, retained messages, replays that are behind, and then all filters.
// Only messages that are older than a SUBSCRIBE can come before its retained messages, unless these are postponed.
type feed struct {
	stop context.CancelFunc
	done chan struct{}

	// If one of these is set, the feed reads only that flight, or the retained messages of that subscription.
	flight   *flight
	retained *subscription
	stalled  <-chan time.Time // fires if retained messages take so long that they must be postponed
	// Otherwise these have the subscriptions: by their filter if it has no wildcard.
	exact map[string][]*subscription
	wild  []*subscription

	// passed is the seq up to which the loop has handled the messages of the subscriptions.
	passed uint64
	// until, if not 0, is where a feed that only catches up ends. Retention can make its read go further.
	until uint64
	// endsIfIdle makes the feed end when it has caught up, to save memory. A watcher of the tip starts the next one.
	endsIfIdle bool
}

// batch is what a feed or a shared subscription passes to the loop.
type batch struct {
	messages []stored
	next     int   // the index of the first message that the loop hasn't handled
	bytes    int64 // its memory; the call counts that while the loop has the batch

	// A batch of a shared subscription has a lease, and the position after each message.
	lease     *lease
	positions []string

	// The feed sets the remaining fields.
	gaps    []verify.Gap
	scanned uint64
	last    bool
	err     error // why the feed has ended early
}

// structBytes returns the memory of the messages, without their text.
func (b *batch) structBytes() int64 {
	n := cap(b.messages) * storedStructBytes
	for _, m := range b.messages {
		n += cap(m.headers) * headerStructBytes
	}
	return int64(n)
}

// startFeed starts the next feed after a pause, if there is anything to read.
func (c *conn) startFeed(ctx context.Context, pause time.Duration) {
	c.needsFeed = false
	f := &feed{done: make(chan struct{})}
	q := c.plan(f)
	if q == nil {
		return
	}

	q.MaxBatchBytes = batchBytes
	q.MaxKeepAliveMillis = idleMillis
	q.Name = c.subscriptionName()
	if f.flight == nil && f.retained == nil && f.until == 0 && !c.watch(f, q) {
		return
	}

	ctx, f.stop = context.WithCancel(ctx)
	c.feed = f
	c.spawn(func() error {
		defer close(f.done)
		if pause == 0 || wait.Sleep(ctx, pause) {
			r := &reader{conn: c, request: q}
			_ = c.pass(ctx, &batch{last: true, err: r.read(ctx, f.endsIfIdle)}) // fails if the feed was stopped
			c.call.Release(r.charged)
		}
		return nil
	})
}

// subscriptionName returns the name under which operators see the reads of this connection.
func (c *conn) subscriptionName() string {
	if name := "mqtt " + c.session.ClientID; api.CheckSubscriptionName(name) == nil {
		return name
	}
	return "mqtt"
}

// plan decides what a feed reads. It returns nil if there is nothing.
func (c *conn) plan(f *feed) *api.SubscribeRequest {
	if at := slices.IndexFunc(c.session.Flights, func(f *flight) bool { return !f.sent }); at >= 0 {
		f.flight = c.session.Flights[at]
		filter := f.flight.Filter
		if f.flight.Copy {
			filter = topic.Retained(filter)
		}
		return request([]string{filter}, f.flight.Seq-1, f.flight.Seq)
	}

	s := c.nextRetained()
	if s == nil {
		return f.follow(c.session.Subscriptions)
	}

	// Older messages of the same topics go first. Otherwise the client could take one of them for the current state.
	behind := func(other *subscription) bool {
		return other.After < s.RetainedAt && other.Share == nil && !other.replays() && topic.Overlap(other.Filter, s.Filter)
	}
	if slices.ContainsFunc(c.session.Subscriptions, behind) {
		q := f.follow(c.session.Subscriptions)
		f.until = min(cmp.Or(f.until, s.RetainedAt), s.RetainedAt)
		q.UntilSeq = f.until
		return q
	}

	f.retained = s
	start := &api.SubscribeRequest_Resume{Resume: &api.ResumePosition{Seq: s.RetainedAfter, LatestSeq: s.RetainedAt}}
	return &api.SubscribeRequest{Filters: []string{topic.RetainedPrefix + s.Filter}, Start: start, UntilSeq: s.RetainedAt}
}

// nextRetained returns the subscription that has waited longest for its retained messages, or nil.
func (c *conn) nextRetained() (next *subscription) {
	for _, s := range c.session.Subscriptions {
		if s.RetainedAt == 0 || s.postponed {
			continue
		}
		s.RetainedAt = max(s.RetainedAt, s.After) // a value must not follow a newer one
		switch {
		case next != nil && next.RetainedAt <= s.RetainedAt:
		case s.RetainedAfter >= s.RetainedAt,
			topic.CheckFilters(topic.RetainedPrefix+s.Filter) != nil: // no copy has so long a name
			s.RetainedAt, s.RetainedAfter = 0, 0
		default:
			next = s
		}
	}
	return next
}

// follow prepares a feed for the subscriptions that aren't shared. While replays are behind the others, it reads only
// their filters.
func (f *feed) follow(subscriptions []*subscription) *api.SubscribeRequest {
	var all, replays []string
	var afterAll, afterOthers uint64 = math.MaxUint64, math.MaxUint64
	for _, s := range subscriptions {
		if s.Share != nil {
			continue
		}
		all = append(all, s.Filter)
		afterAll = min(afterAll, s.After)
		if s.replays() {
			replays = append(replays, s.Filter)
		} else {
			afterOthers = min(afterOthers, s.After)
		}

		if s.wild() {
			f.wild = append(f.wild, s)
		} else if f.exact == nil {
			f.exact = map[string][]*subscription{s.Filter: {s}}
		} else {
			f.exact[s.Filter] = append(f.exact[s.Filter], s)
		}
	}

	switch {
	case len(all) == 0:
		return nil
	case afterAll < afterOthers && len(replays) < len(all):
		f.until = afterOthers
		return request(replays, afterAll, afterOthers)
	}
	return request(all, afterAll, 0)
}

// advance notes that the loop has handled all messages up to a seq. It returns false if the seq is beyond f.until.
func (f *feed) advance(seq uint64) bool {
	f.passed = min(seq, cmp.Or(f.until, seq))
	return f.passed == seq
}

func request(filters []string, after, until uint64) *api.SubscribeRequest {
	start := &api.SubscribeRequest_AfterSeq{AfterSeq: after}
	return &api.SubscribeRequest{Filters: filters, Start: start, UntilSeq: until}
}

// stopFeed ends the feed, and drops what it has read ahead. The next feed reads that again.
func (c *conn) stopFeed() {
	if c.feed == nil {
		return
	}

	c.notePositions()
	c.feed.stop()
	<-c.feed.done
	c.feed, c.needsFeed = nil, true
	if c.batch != nil && c.batch.lease == nil {
		c.dropBatch()
	}
}

// dropBatch frees the batch of the loop.
func (c *conn) dropBatch() {
	c.call.Release(c.batch.bytes)
	c.batch = nil
}

// notePositions moves the subscriptions to the position of the feed. Doing so for each message would cost too much.
func (c *conn) notePositions() {
	if c.feed != nil {
		c.moveTo(c.feed.passed)
	} else if c.watcher != nil {
		c.skipIdle()
	}
}

func (c *conn) moveTo(seq uint64) {
	for _, s := range c.session.Subscriptions {
		s.After = max(s.After, seq)
	}
}

// pass waits until the loop takes a batch.
func (c *conn) pass(ctx context.Context, b *batch) error {
	select {
	case c.batches <- b:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// read verifies the frames of the request, and passes their messages to the loop.
func (r *reader) read(ctx context.Context, endsIfIdle bool) error {
	c, idle := r.conn, false
	r.request.ClusterId = c.broker.backend.Cluster() // a session resumes, even at seq 0
	err := service.Subscribe.Do(ctx, c.caller, r.request, func(f *api.Frame) error {
		b, err := r.decode(f)
		if b != nil {
			err = c.call.While(b.bytes+int64(cap(f.RecordBytes())), func() error { return c.pass(ctx, b) })
		}
		if err == nil && endsIfIdle && f.Opened == nil && len(f.RecordBytes()) == 0 && f.ScannedSeq >= f.TipSeq {
			idle, err = true, errEnough
		}
		return err
	})

	if idle {
		return nil
	}
	return err
}

// errEnough ends a read early.
var errEnough = errors.New("no more frames are needed")

// reader turns the frames of one request into batches.
type reader struct {
	conn     *conn
	request  *api.SubscribeRequest
	verifier *verify.Verifier
	seen     idmap.Set // the IDs of the topics that a read of latest values has had messages of
	charged  int64     // the memory that is charged to the call for the topics
}

// decode returns no batch if the frame has no news.
func (r *reader) decode(f *api.Frame) (*batch, error) {
	if f.Opened != nil {
		filters, err := topic.ParseFilters(f.Opened.Filters...)
		if err == nil {
			r.verifier, _ = verify.Open(r.request, verify.Position{}, filters, f, math.MaxUint64)
		}
		return nil, err
	}

	v := r.verifier
	before := v.Scanned()
	records, count, bad := v.Accept(f)
	if bad != nil {
		return nil, &service.Error{Kind: service.Damaged, Message: "this node read wrong data: " + bad.Reason}
	}

	topics := v.Topics()
	b := &batch{messages: make([]stored, 0, count), gaps: v.Gaps(), scanned: v.Scanned()}
	if b.scanned == before && len(b.gaps) == 0 {
		return nil, nil
	}

	for record := range message.Records(bytes.Clone(records)) {
		m := stored{seq: record.Seq(), prev: record.Prev(), topic: topics.Name(record.Topic()), payload: record.Payload()}
		record.EachHeader(func(key string, value []byte) bool {
			m.headers = append(m.headers, message.Header{Key: key, Value: value})
			return true
		})
		// The leader stores a copy again before it expires. If the old one was removed before this read got to it, the new
		// one must stand in for it, although it is after the seq of the values.
		if start := r.request.GetResume(); start.GetLatestSeq() != 0 && r.seen.Add(record.Topic()) {
			m.succeeds = m.seq > start.LatestSeq && m.prev > start.Seq
		}
		b.messages = append(b.messages, m)
	}

	b.bytes = int64(len(records)) + b.structBytes()
	if err := r.conn.call.Resize(&r.charged, v.Bytes()+r.seen.Bytes()); err != nil {
		return nil, err
	}
	return b, nil
}
