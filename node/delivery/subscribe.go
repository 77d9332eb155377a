package delivery

import (
	"context"
	"errors"
	"io"
	"math"
	"math/bits"
	"sync/atomic"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/admission"
	"chorale/node/admission/budget"
	"chorale/node/monitor"
	"chorale/node/recovery/subscription"
)

const (
	defaultBatchBytes = 256 << 10
	// MinBatchBytes is the smallest batch that a subscription can ask for.
	MinBatchBytes = 4 << 10
	maxBatchBytes = 4 << 20
	// The batches of all recoveries share crowdBytes, but each may have crowdBatchBytes. A stalled client keeps two
	// batches and their topic names in memory.
	crowdBytes, crowdBatchBytes = 16 << 20, 16 << 10
	// KeepAlive is how often an idle subscription sends its position. It is half of the longest pause that the API
	// allows.
	KeepAlive = api.ProgressInterval / 2
	// An idle subscription sends its position at least stallMargin before the client would give up. The margin covers
	// network delays, and the 3 s that a node needs to notice that it is cut off.
	stallMargin = 5 * time.Second
	// Positions are due at multiples of progressGrid, so that many subscriptions share a timer
	// interrupt and a system call.
	progressGrid = 100 * time.Millisecond
	// A subscription counts as catching up, and needs permits, if it lags by more than liveLag messages.
	liveLag = 4096
)

// NextKeepAlive returns when an idle stream must send again, if the node has that many streams. stallMillis is from the
// request.
func NextKeepAlive(streams int64, stallMillis uint64) time.Time {
	return onGrid(time.Now().Add(idleInterval(streams, stallMillis)))
}

// idleInterval returns how long a subscription may stay silent. The interval grows with the number of subscriptions, so
// that the node sends about 1,000 positions per second in total. It stops growing at the client's
// limit minus stallMargin.
func idleInterval(subscriptions int64, stallMillis uint64) time.Duration {
	stall := time.Duration(min(stallMillis, math.MaxInt32)) * time.Millisecond
	return max(KeepAlive, min(time.Duration(subscriptions)*time.Millisecond, stall-stallMargin))
}

func batchBytes(requested uint32) int {
	if requested == 0 {
		return defaultBatchBytes
	}
	return int(min(max(requested, MinBatchBytes), maxBatchBytes))
}

// crowdedBatchBytes lowers the size of a batch if many subscriptions are catching up. The lower sizes are powers of
// two, as those of api.Buffers are.
func crowdedBatchBytes(size int, recovering int64) int {
	share := crowdBytes >> bits.Len64(uint64(max(recovering-1, 0)))
	return min(size, max(share, crowdBatchBytes))
}

// stream sends the messages of a subscription to its client. One goroutine waits, reads and sends, in a loop.
// Sending blocks while the client doesn't read, which is the backpressure: the messages then stay in the log. During
// long waits, the stream sends its position as a keep-alive, so that the client doesn't take the node for dead.
type stream struct {
	node    *Node
	sub     *subscription.Subscription
	search  *search // nil without a predicate
	allowed *ReadQuota
	out     func(*api.Frame) error
	call    *budget.Call
	charged int64 // bytes of the cursor and of named that are charged to the call
	limit   int   // bytes per batch

	// recovering is true while the metrics count the subscription as catching up.
	recovering bool
	queued     atomic.Bool // the subscription is waiting for a permit
	progress   *monitor.Subscription
	// full is true if the last read filled more than half of the buffer and more messages are waiting.
	full bool

	// named holds the IDs of the topics whose names were sent to the client. The IDs refer to the view d.topics.
	named  namedTopics
	topics *topic.View

	// sent is the last position that was sent to the client. d.due is when the next one must be sent.
	sent        uint64
	due         time.Time
	stallMillis uint64 // from the request
	allowStale  bool   // from the request

	// The next frame carries the following fields to the client.
	trimPoints []*api.TrimPoint
	deleted    []subscription.Deleted
	forgotten  []subscription.Forgotten
	asOf       uint64
	events     []*api.Deletion // each waits for the frame that passes its seq
}

// run delivers messages until the subscription ends. It returns nil if all requested messages were sent.
func (d *stream) run(ctx context.Context) error {
	defer d.allowed.reader.End()
	for {
		d.call.Unreserve() // the last read may have found nothing to send
		// Decide this before waiting: a live subscription falls behind while it sleeps through messages of other topics.
		d.setRecovering(catchingUp(d.position(), d.end(), d.full) || d.sub.FindingValues())

		d.progress.Begin(api.SubscriptionStatus_IDLE)
		if err := d.await(ctx); err != nil {
			return err
		}

		examined := d.sub.BytesExamined()
		if err := d.acquire(ctx); err != nil {
			return err
		}

		d.progress.Begin(api.SubscriptionStatus_READING)
		frame, count, readErr := d.next(ctx)
		d.allowed.Charge(d.sub.BytesExamined() - examined - d.prepaidBytes())

		d.progress.Begin(api.SubscriptionStatus_SENDING)
		if err := d.sendAndRelease(frame, count, readErr != nil); err != nil {
			return err
		}

		if errors.Is(readErr, io.EOF) {
			return nil
		}
		if readErr != nil {
			return readErr
		}
	}
}

// acquire waits for what the next read needs: the operator's quota, a processor, and memory for the response. A live
// subscription doesn't queue for a processor, and so goes before all recoveries.
func (d *stream) acquire(ctx context.Context) error {
	d.progress.Begin(api.SubscriptionStatus_THROTTLED)
	if err := d.allowed.Take(ctx, d.prepaidBytes(), d.keepAlive); err != nil {
		return err
	}

	if d.recovering {
		if err := d.awaitPermit(ctx, d.allowed.recovery); err != nil {
			return err
		}
	}

	if err := d.awaitReading(ctx); err != nil {
		return err
	}
	if d.call.TryReserve() {
		return nil
	}
	d.progress.Begin(api.SubscriptionStatus_SENDING) // the tenant's earlier responses must leave first
	return d.keepingAlive(ctx, d.call.Reserve)
}

// prepaidBytes returns how much of the quota a read pays in advance, so that the recoveries of one token take turns.
func (d *stream) prepaidBytes() int64 {
	if d.recovering {
		return int64(d.limit)
	}
	return 0
}

// awaitPermit waits until admission control lets a task of the subscription run.
func (d *stream) awaitPermit(ctx context.Context, task *admission.Task) error {
	before := d.progress.Begin(api.SubscriptionStatus_QUEUED)
	defer d.progress.Begin(before)

	// The reader keeps its loaded messages while the node makes it wait, but not while a stuck client blocks keepAlive.
	return d.keepingAlive(ctx, func(untilDue context.Context) error {
		d.queued.Store(true)
		defer d.queued.Store(false)
		return task.Acquire(untilDue)
	})
}

// keepingAlive calls wait until that succeeds, and interrupts it whenever the client must hear from the node. wait must
// fail only if its context ends.
func (d *stream) keepingAlive(ctx context.Context, wait func(context.Context) error) error {
	for {
		untilDue, cancel := context.WithDeadline(ctx, d.due)
		err := wait(untilDue)
		cancel()
		if err == nil || ctx.Err() != nil {
			return ctx.Err()
		}

		if err := d.keepAlive(); err != nil {
			return err
		}
	}
}

// sendAndRelease sends the result of a read, and frees what the read has held.
func (d *stream) sendAndRelease(frame *api.Frame, count int, last bool) error {
	err := d.countCursor()
	if err == nil {
		err = d.deliver(frame, count, last)
	}

	d.allowed.reader.End()
	d.progress.Sent(count, frame.ScannedSeq)
	frame.Release()
	return err
}

func (d *stream) setRecovering(now bool) {
	switch {
	case now && !d.recovering:
		d.node.Metrics.Recovering.Add(1)
	case !now && d.recovering:
		d.node.Metrics.Recovering.Add(-1)
		d.allowed.recovery.CaughtUp()
	}
	d.recovering = now
}

// await waits for messages, and regularly calls keepAlive.
func (d *stream) await(ctx context.Context) error {
	if d.searching() {
		return ctx.Err()
	}
	return d.keepingAlive(ctx, func(untilDue context.Context) error {
		err := d.sub.Wait(untilDue)
		if err != nil {
			d.allowed.throttled = "" // there is nothing to hold back
		}
		return err
	})
}

// keepAlive sends the position. A node that loses contact with its cluster gets no more messages. In that case,
// keepAlive returns an error that sends the client to another node. A client that allows stale reads can stay, unless
// its subscription ends at a seq that this node hasn't reached.
func (d *stream) keepAlive() error {
	if err := d.node.Readable(d.allowStale && d.sub.Until <= d.node.Replica.State().End()); err != nil {
		return err
	}

	d.progress.Sent(0, d.position())
	before := d.progress.Begin(api.SubscriptionStatus_SENDING)
	defer d.progress.Begin(before)
	return d.sendProgress()
}

// stale returns the value of api.Frame.Stale.
func (d *stream) stale() bool { return d.allowStale && !d.node.Replica.Readiness().Ready() }

// catchingUp reports whether a subscription is far from the end, or has a lot left to read (see stream.full).
func catchingUp(position, end uint64, full bool) bool {
	return position < end && (full || position+liveLag < end)
}

// end returns the seq of the last message that the subscription can deliver now.
func (d *stream) end() uint64 {
	end := d.node.Replica.State().End()
	if d.sub.Until != 0 {
		end = min(end, d.sub.Until)
	}
	return end
}

// read reads a batch and counts its messages.
func (d *stream) read(ctx context.Context) (*api.Frame, int, error) {
	limit := crowdedBatchBytes(d.limit, d.node.Metrics.Recovering.Load())
	buffer := api.Buffers.Get(limit)
	records, p, err := d.readAlive(ctx, (*buffer)[:0], limit)
	*buffer = records
	d.full = len(records) > limit/2 && d.sub.Position() < d.end()
	if len(records) < limit/4 { // move to a small buffer, because thousands of frames can be waiting for the network
		defer api.Buffers.Put(buffer)
		buffer = api.Buffers.Get(len(records))
		copy(*buffer, records)
	}

	// What explains missing messages must reach the client no later than the frame that passes them.
	d.trimPoints = append(d.trimPoints, TrimPoints(d.allowed.token, d.sub.TrimPoints(), 0)...)
	bounds, version := d.sub.Bounds()
	d.trimPoints = append(d.trimPoints, TrimPoints(d.allowed.token, bounds, version)...)
	if topics, asOf := d.sub.Deleted(); asOf > 0 {
		d.deleted = append(d.deleted, topics...)
		d.asOf = asOf
	}
	d.forgotten = append(d.forgotten, d.sub.Forgotten()...)
	for _, e := range d.sub.Deletions() {
		d.events = append(d.events, deletionEvent(e))
	}

	frame := &api.Frame{ScannedSeq: d.sub.Position(), TipSeq: d.node.Replica.State().End()}
	frame.SetRecords(buffer)
	return frame, p.Count, err
}

// readAlive calls Subscription.Next, and keepAlive whenever that is due. Loading a row group from a slow disk or from
// the object store can take longer than the client waits.
func (d *stream) readAlive(ctx context.Context, dst []byte, limit int) ([]byte, message.Progress, error) {
	if !d.sub.InHistory() {
		return d.sub.Next(ctx, dst, limit)
	}

	for {
		untilDue, cancel := context.WithDeadline(ctx, d.due)
		records, p, err := d.sub.Next(untilDue, dst, limit)
		due := err != nil && err == untilDue.Err() // not errors.Is: a timeout of the object store is a failure
		cancel()
		if !due || ctx.Err() != nil {
			return records, p, err
		}
		if err := d.keepAlive(); err != nil {
			return records, p, err
		}
	}
}

// deliver sends a frame. It skips a frame without messages, unless the client needs a position update or must be told
// about expired or deleted messages. The links of the messages that a search has skipped are always sent, because the
// client needs them to verify the later ones.
func (d *stream) deliver(frame *api.Frame, count int, last bool) error {
	if count == 0 && len(frame.Skipped) > 0 {
		return d.send(frame)
	}

	if count == 0 {
		live := d.sent < d.sub.Live && frame.ScannedSeq >= d.sub.Live
		news := len(d.trimPoints)+len(d.deleted)+len(d.forgotten)+len(d.events) > 0
		lastPosition := last && frame.ScannedSeq > d.sent
		if time.Now().Before(d.due) && !news && !live && !lastPosition {
			return nil
		}

		// the node may have been cut off while the subscription waited
		if !last && d.sub.Until == 0 && frame.ScannedSeq >= frame.TipSeq {
			return d.keepAlive()
		}
		return d.sendProgress()
	}

	d.node.Metrics.Delivered(count, frame.RecordBytes(), d.progress.Opened.UnixNano())
	d.progress.Sending(frame.RecordBytes())
	d.node.Traces.Deliver(frame.RecordBytes(), d.sub.Topics().Name)
	return d.send(frame)
}

// sendProgress sends the position without messages.
func (d *stream) sendProgress() error {
	return d.send(&api.Frame{ScannedSeq: d.position(), TipSeq: d.node.Replica.State().End()})
}

func (d *stream) noteSent(position uint64) {
	d.sent = position
	d.due = NextKeepAlive(d.node.Metrics.Subscriptions.Load(), d.stallMillis)
}

// onGrid rounds a time down to a multiple of progressGrid. Truncate would drop the monotonic clock.
func onGrid(t time.Time) time.Time { return t.Add(-time.Duration(t.UnixNano()) % progressGrid) }

// countCursor counts the memory that the subscription keeps between two reads.
func (d *stream) countCursor() error { return d.call.Resize(&d.charged, d.sub.Bytes()+d.named.Bytes()) }

// awaitReading waits until the other slots of a member leave room for this one.
func (d *stream) awaitReading(ctx context.Context) error {
	if d.allowed.reader == nil {
		return nil
	}
	d.progress.Begin(api.SubscriptionStatus_SENDING)
	return d.allowed.reader.Begin(ctx)
}
