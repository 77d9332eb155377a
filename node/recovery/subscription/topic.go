package subscription

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/recovery"
	"chorale/segments"
)

// ErrTrimmed means that retention or a deletion has removed messages which a TopicReader had yet to return.
// The caller can start again, and read what is left.
var ErrTrimmed = errors.New("messages were deleted during the read")

// TopicReader reads a part of one topic, and proves that nothing in it is missing. Only one goroutine may use it.
// It serves the calls Load and Get.
//
// A Subscription must learn what happens to all matching topics before it can tell a deleted message from a lost one.
// One topic needs none of that, because each message names the one before it. If the last seq is 90, and the messages
// 90, 70 and 20 point to 70, 20 and 0, then these three are all.
type TopicReader struct {
	stream *Stream
	name   string
	cursor *recovery.Cursor

	impatient bool // see segments.Owner

	after, last uint64 // the part is (after, last]
	returned    uint64 // the seq of the newest message that Next has returned, or 0
	count       int    // of the messages that Next has returned
}

// Sync waits until this node has applied all that any node had applied before the call. With allowStale, it doesn't
// fail if the node isn't ready or can't catch up, but reports that the node may lack messages.
func (st *Stream) Sync(ctx context.Context, allowStale bool) (stale bool, err error) {
	return st.SyncWith(allowStale, func() error { return st.node.Sync(ctx) })
}

// SyncWith is like Sync, but calls catchUp instead of Node.Sync. So several reads can share one attempt.
func (st *Stream) SyncWith(allowStale bool, catchUp func() error) (stale bool, err error) {
	if !allowStale {
		return false, catchUp()
	}
	return !st.node.ClusterReadiness().Ready() || catchUp() != nil, nil
}

// ReadTopic returns a reader of a topic's messages in (after, last]. last must be the seq of one of them. The caller
// must close the reader. It waits for the object store only until storeDeadline, and for nothing if the owner is
// impatient.
func (st *Stream) ReadTopic(
	name string, after, last uint64, o segments.Owner, storeDeadline time.Time,
) (*TopicReader, error) {
	filters, err := topic.ParseFilters(name)
	if err != nil {
		return nil, err
	}

	cursor := recovery.NewCursor(st.silentSourceFor(o, storeDeadline), filters, after)
	cursor.EndAt(last)
	return &TopicReader{stream: st, name: name, cursor: cursor, impatient: o.Impatient, after: after, last: last}, nil
}

// neverWait is a context that has ended. A cursor looks at its context only when it must wait.
var neverWait = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// Next appends padded records to dst, like recovery.Cursor.Next. If the oldest messages of the part are no longer
// kept, it begins with the first that is. Errors are ErrTrimmed, segments.ErrNotHere, segments.ErrCorrupt,
// recovery.ErrSlowStore, and that of ctx. An impatient reader returns segments.ErrMustWait if its cursor fails, and
// leaves the reason to a patient one. After ErrSlowStore and ErrMustWait, all records in dst are valid.
func (r *TopicReader) Next(ctx context.Context, dst []byte, limit int) ([]byte, error) {
	if r.impatient {
		ctx = neverWait
	}
	start := len(dst)
	dst, _, readErr := r.cursor.Next(ctx, dst, limit)
	if readErr != nil && !r.impatient {
		return dst[:start], r.stream.reportMissing(readErr)
	}
	dst, _ = cutAfter(dst, start, r.last)

	for record := range message.Records(dst[start:]) {
		if err := r.verify(record); err != nil {
			return dst, err
		}
		r.returned = record.Seq()
		r.count++
	}

	switch {
	case r.Done():
		return dst, nil
	case readErr != nil:
		return dst, segments.ErrMustWait
	case r.cursor.Position() >= r.last:
		return dst, r.explainMissing(r.last)
	}
	return dst, nil
}

// Waiting reports whether Next will wait for memory or for the object store.
func (r *TopicReader) Waiting() bool { return !r.impatient && r.cursor.Waiting() }

// Wait blocks while Waiting is true. Errors are recovery.ErrSlowStore and that of ctx.
func (r *TopicReader) Wait(ctx context.Context) error { return r.cursor.AwaitReadyInTime(ctx) }

// verify checks that a record is intact, and follows the one before.
func (r *TopicReader) verify(record message.Record) error {
	if err := record.Check(); err != nil {
		return fmt.Errorf("%w: %w", segments.ErrCorrupt, err)
	}

	prev, isFirst := record.Prev(), r.returned == 0
	if prev == r.returned {
		return nil
	}
	if prev < r.returned {
		return fmt.Errorf("%w: message %d of topic %q doesn't follow message %d",
			segments.ErrCorrupt, record.Seq(), r.name, r.returned)
	}
	if isFirst && (prev <= r.after || !r.stream.keeps(r.name, prev)) {
		return nil
	}
	return r.explainMissing(prev)
}

// explainMissing returns the error for a message that the cursor has left out.
func (r *TopicReader) explainMissing(seq uint64) error {
	if r.stream.keeps(r.name, seq) {
		return fmt.Errorf("%w: message %d of topic %q is missing", segments.ErrCorrupt, seq, r.name)
	}
	return ErrTrimmed
}

// Done reports whether Next has returned the last message.
func (r *TopicReader) Done() bool { return r.returned == r.last }

// Version returns the seq of the newest message that Next has returned, or 0.
func (r *TopicReader) Version() uint64 { return r.returned }

// Count returns how many messages Next has returned.
func (r *TopicReader) Count() int { return r.count }

// BytesExamined returns how much the reader has read so far; see recovery.Cursor.BytesExamined.
func (r *TopicReader) BytesExamined() int64 { return r.cursor.BytesExamined() }

// Bytes returns the memory that the reader keeps between two reads.
func (r *TopicReader) Bytes() int64 { return r.cursor.Bytes() }

// Close releases the reader's files.
func (r *TopicReader) Close() { r.cursor.Close() }

// keeps reports whether the cluster keeps a message of a topic now.
func (st *Stream) keeps(name string, seq uint64) bool {
	points := st.trimPoints()
	names := st.source.Topics.View()
	id, exists := names.Lookup(name)
	return exists && seq >= points.OfID(names, id)
}

// Replaced reports whether a rule with KeepLast has removed a message of a topic. That is no gap for a Load of the
// whole topic, because the newer messages stand for it.
func (st *Stream) Replaced(name string, seq uint64) bool {
	id, exists := st.source.Topics.View().Lookup(name)
	return exists && seq < st.trimPoints().PerTopic().Of(id)
}
