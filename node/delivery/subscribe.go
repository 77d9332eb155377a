package delivery

import (
	"context"
	"errors"
	"io"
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

// fewMessages is how many messages of the tip, of any topics, a reader passes in about the time of one frame.
const fewMessages = 4096

// sender sends the messages of a subscription to its client. One goroutine waits, reads and sends, in a loop.
// Sending blocks while the client doesn't read, which is the backpressure: the messages then stay in the log. During
// long waits, the sender sends its position as a keep-alive, so that the client doesn't take the node for dead.
type sender struct {
	node    *Node
	sub     *subscription.Subscription
	search  *search // nil without a predicate
	metered *MeteredRead
	pacer   pacer
	out     func(*api.Frame) error
	call    *budget.Call
	charged int64 // bytes of the cursor and of named that are charged to the call
	limit   int   // bytes per batch
	stubs   int   // bytes of the last batch if it had stubs; the next one is probably as large

	// A subscription is catching up, or recovering, while one read of the tip doesn't get it to the end. Otherwise it is
	// live. The number of messages in other topics doesn't matter, because a live subscription never looks at them.
	recovering bool
	hasBatches bool            // it counts in Node.withBatches
	behind     bool            // the last read has stopped before the end
	live       *admission.Task // gets the permits while the subscription is live
	queued     atomic.Bool     // the subscription is waiting for a permit
	lateness   lateness
	progress   *monitor.Subscription
	slotWait   *slotWait

	// named holds the IDs of the topics whose names were sent to the client. The IDs refer to the view d.topics.
	named  namedTopics
	topics *topic.View

	// sent is the last position that was sent to the client. d.due is when the next one must be sent.
	sent               uint64
	due                time.Time
	timer              dueTimer
	target             uint64 // the last one of progress.Target that the sender has taken
	keepAliveMillis    uint64 // announces d.due to the client
	maxKeepAliveMillis uint64 // from the request
	allowStale         bool   // from the request

	// The next frame carries the following fields to the client.
	trimPoints []*api.TrimPoint
	deleted    []subscription.Deleted
	forgotten  []subscription.Forgotten
	asOf       uint64
	events     []*api.Deletion // each waits for the frame that passes its seq
}

// run delivers messages until the subscription ends. It returns nil if all requested messages were sent. Each frame is
// admitted (acquire), read (next), and then paid for and sent.
func (d *sender) run(ctx context.Context) error {
	defer d.metered.reader.End()
	defer d.timer.stop()
	defer d.live.EndSlowStart()
	for {
		d.call.Unreserve() // the last read may have found nothing to send
		d.setRecovering(d.behind)

		d.progress.Begin(api.SubscriptionStatus_IDLE)
		if err := d.await(ctx); err != nil {
			return err
		}

		// Only the wait reveals whether the next matching message is still in the tip.
		d.setRecovering(d.behind || d.sub.InHistory())
		d.progress.SetLive(!d.recovering)
		if err := d.acquire(ctx); err != nil {
			return err
		}

		d.progress.Begin(api.SubscriptionStatus_READING)
		frame, count, readErr := d.next(ctx)
		d.pacer.charge(d.search.takeCost())
		if d.recovering && !d.lateness.wasLive { // a live subscription that has fallen behind stays ahead of a crowd
			d.metered.recovery.Delivered(message.FullBytes(frame.RecordBytes()))
		}

		d.progress.Begin(api.SubscriptionStatus_SENDING)
		if err := d.sendAndRelease(frame, count, readErr != nil); err != nil {
			return err
		}

		if !d.recovering {
			d.live.Sent(count)
		}

		if errors.Is(readErr, io.EOF) {
			return nil
		}
		if readErr != nil {
			return readErr
		}

		// A node that is behind the others still has messages to send, so the subscription may never become idle.
		if d.node.Replica.Behind() {
			if err := d.node.Readable(d.allowStale); err != nil {
				return err
			}
		}

		if !d.recovering && !d.behind && !d.sub.Idle() {
			d.progress.Begin(api.SubscriptionStatus_IDLE) // SENDING would blame the client for the pause
			d.live.Linger(ctx)
		}
	}
}

// acquire waits for what the next read needs: the operator's quota, a processor, and memory for the response.
func (d *sender) acquire(ctx context.Context) error {
	s := step{task: d.live, inTurn: d.pacer.inTurn()}
	if d.recovering {
		s.task, s.deposit = d.metered.recovery, int64(d.limit)
	}

	d.progress.Begin(api.SubscriptionStatus_THROTTLED)
	if err := d.metered.admit(ctx, s, d); err != nil {
		return err
	}
	d.pacer.begin()
	return ctx.Err()
}

// awaitStepPermit implements waiter. The slots of a member also wait for each other.
func (d *sender) awaitStepPermit(ctx context.Context, task *admission.Task) error {
	// An idle read only moves the position. If it queued, the keep-alive that is due would go first, with the old one.
	if !d.sub.Idle() {
		if err := d.awaitPermit(ctx, task); err != nil {
			return err
		}
	}
	return d.awaitReading(ctx)
}

// awaitRoom implements waiter.
func (d *sender) awaitRoom(ctx context.Context, reserve func(context.Context) error) error {
	d.progress.Begin(api.SubscriptionStatus_SENDING)
	return d.keepingAlive(ctx, reserve)
}

// awaitPermit waits until admission control lets a task of the subscription run.
func (d *sender) awaitPermit(ctx context.Context, task *admission.Task) error {
	before := d.progress.Begin(api.SubscriptionStatus_QUEUED)
	defer d.progress.Begin(before)

	// The reader keeps its loaded messages while the node makes it wait, but not while a stuck client blocks keepAlive.
	return d.keepingAlive(ctx, func(untilDue context.Context) error {
		d.queued.Store(true)
		defer d.queued.Store(false)

		began := time.Now()
		err := task.Acquire(untilDue)
		if isSearch := d.search != nil; !isSearch && d.lateness.addWait(began, time.Now()) {
			d.node.Admission.ReportLate()
		}
		return err
	})
}

// sendAndRelease sends the result of a read, and frees what the read has held.
func (d *sender) sendAndRelease(frame *api.Frame, count int, last bool) error {
	err := d.countCursor()
	if err == nil {
		err = d.deliver(frame, count, last)
	}

	d.metered.reader.End()
	d.progress.Sent(count, frame.ScannedSeq)
	frame.Release()
	return err
}

// caughtUp notes that a read has reached the end.
func (d *sender) caughtUp() {
	if hasRecovered := d.recovering && !d.lateness.wasLive; hasRecovered {
		d.live.SlowStart()
	}
	d.lateness.caughtUp()
}

func (d *sender) setRecovering(now bool) {
	switch {
	case now && !d.recovering:
		d.node.Metrics.Recovering.Add(1)
	case !now && d.recovering:
		d.node.Metrics.Recovering.Add(-1)
		d.metered.recovery.CaughtUp()
		if d.hasBatches {
			d.hasBatches = false
			d.node.withBatches.Add(-1)
		}
	}
	d.recovering = now
}

// await waits for messages, and regularly calls keepAlive.
func (d *sender) await(ctx context.Context) error {
	if d.searching() {
		return ctx.Err()
	}
	return d.keepingAlive(ctx, func(untilDue context.Context) error {
		err := d.waitOrCatchUp(untilDue)
		if err != nil {
			d.metered.throttled = "" // there is nothing to hold back
		}
		return err
	})
}

// stale returns the value of api.Frame.Stale.
func (d *sender) stale() bool { return d.allowStale && !d.node.Replica.Readiness().Ready() }

// end returns the seq of the last message that the subscription can deliver now.
func (d *sender) end() uint64 {
	end := d.node.Replica.State().End()
	if d.sub.Until != 0 {
		end = min(end, d.sub.Until)
	}
	return end
}

// read reads a batch and counts its messages.
func (d *sender) read(ctx context.Context) (*api.Frame, int, error) {
	if d.recovering && !d.hasBatches {
		d.hasBatches = true
		d.node.withBatches.Add(1)
	}
	limit := crowdedBatchBytes(d.limit, d.node.withBatches.Load())
	room := max(limit, d.stubs)
	buffer := api.Buffers.Get(room)
	end := min(d.end(), d.sub.Head())
	records, p, err := d.readAlive(ctx, (*buffer)[:0], limit)
	*buffer = records
	d.behind = d.sub.Position() < end || d.sub.FindingValues()
	if !d.behind {
		d.caughtUp()
	}

	d.stubs = 0
	if p.Blocks != nil {
		d.stubs = len(records)
	}
	if len(records) < room/4 { // move to a small buffer, because thousands of frames can be waiting for the network
		defer api.Buffers.Put(buffer)
		buffer = api.Buffers.Get(len(records))
		copy(*buffer, records)
	}

	// What explains missing messages must reach the client no later than the frame that passes them.
	d.trimPoints = append(d.trimPoints, TrimPoints(d.metered.token, d.sub.TrimPoints(), 0)...)
	bounds, version := d.sub.Bounds()
	d.trimPoints = append(d.trimPoints, TrimPoints(d.metered.token, bounds, version)...)
	if topics, asOf := d.sub.Deleted(); asOf > 0 {
		d.deleted = append(d.deleted, topics...)
		d.asOf = asOf
	}
	d.forgotten = append(d.forgotten, d.sub.Forgotten()...)
	for _, e := range d.sub.Deletions() {
		d.events = append(d.events, deletionEvent(e))
	}

	frame := &api.Frame{ScannedSeq: d.sub.Position(), TipSeq: d.node.Replica.State().End(), Blocks: p.Blocks}
	frame.SetRecords(buffer)
	return frame, p.Count, err
}

// readAlive calls Subscription.Next, and keepAlive whenever that is due. Loading a window from a slow disk can take
// longer than the client waits.
func (d *sender) readAlive(ctx context.Context, dst []byte, limit int) ([]byte, message.Progress, error) {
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
func (d *sender) deliver(frame *api.Frame, count int, last bool) error {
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

	d.node.Metrics.Delivered(d.metered.usage, count, frame.RecordBytes(), d.progress.Opened.UnixNano())
	d.call.Expect(int64(len(frame.RecordBytes())))
	d.progress.Sending(frame.RecordBytes())
	d.node.Traces.Deliver(frame.RecordBytes(), d.sub.Topics().Name)
	return d.send(frame)
}

// countCursor counts the memory that the subscription keeps between two reads.
func (d *sender) countCursor() error { return d.call.Resize(&d.charged, d.sub.Bytes()+d.named.Bytes()) }

// awaitReading waits until the other slots of a member leave room for this one.
func (d *sender) awaitReading(ctx context.Context) error {
	if d.metered.reader == nil {
		return nil
	}
	d.progress.Begin(api.SubscriptionStatus_SENDING)
	return d.metered.reader.Begin(ctx)
}
