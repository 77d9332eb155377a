package mirror

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/client/respell"
	"chorale/internal/message"
	"chorale/internal/topic"
)

const (
	// pollEvery is how often a reader without messages looks at the position of its subscription.
	// The position also moves past other topics. The checkpoint must follow it, or retention would overtake the mirror.
	pollEvery = 250 * time.Millisecond

	// These are the limits of an atomic batch, with room for a checkpoint.
	maxChunkMessages = message.MaxBatchMessages - 1
	maxChunkBytes    = message.MaxPayloadBytes
)

// reader reads the source, and cuts the copies into chunks without dividing an atomic batch.
//
// Messages don't show where their atomic batch ends. But all messages of an atomic batch have the same time, and the
// newest seq that a node reports is never in the middle of one. So a chunk ends when a message has another time, or
// when the subscription has reached a seq that was the newest.
type reader struct {
	sub     *client.Subscription
	copier  copier
	names   respell.Names
	options Options
	out     chan<- chunk

	checkpointBytes int // the size of a checkpoint
	publisherBytes  int // what the target adds to each copy

	pending      chunk           // copies with the same time, whose atomic batch may continue
	completeAt   uint64          // the seq at which their atomic batch has certainly ended
	last         client.Delivery // the newest message that was read; its bytes may be released
	lastDeletion uint64          // the seq of the last deletion that was reported

	// For Mirror.Status.
	pendingTime                 atomic.Pointer[time.Time]
	skipped, omitted, deletions atomic.Uint64
}

func openReader(ctx context.Context, source *client.Client, name string, start checkpoint, o Options) (*reader, error) {
	r := &reader{options: o, copier: copier{
		source: message.OriginID(start.Position.Cluster()), targets: start.Targets,
		prefix: start.Prefix, localOnly: start.LocalOnly,
	}}

	read := client.SubscribeOptions{
		From: client.Resume(start.Position), Name: fmt.Sprintf("mirror %.60s", name), Compress: o.Compress,
		OnWait: o.OnSourceWait, OnExpired: o.OnExpired, OnReplaced: o.OnReplaced, OnDeleted: r.reportDeletion,
	}
	if o.UntilTip {
		read.Until = client.AtTip()
	}

	var err error
	r.sub, err = source.Subscribe(ctx, read)
	if err != nil {
		return nil, fmt.Errorf("%w (the mirror has copied up to seq %d)", err, start.Position.Seq())
	}
	return r, nil
}

// reserveCapacityFor learns from a stored checkpoint how much a commit has besides its copies.
func (r *reader) reserveCapacityFor(checkpointBytes int, publisher string) {
	r.checkpointBytes = checkpointBytes
	if publisher != "" {
		const lengthsAndPadding = 2 * message.Align
		r.publisherBytes = len(client.HeaderPublisher) + len(publisher) + lengthsAndPadding
	}
}

// run returns nil at the end of the subscription.
func (r *reader) run(ctx context.Context, out chan<- chunk) error {
	r.out = out
	for ctx.Err() == nil {
		poll, cancel := context.WithTimeout(ctx, pollEvery)
		batch, readErr := r.sub.NextBatch(poll)
		cancel()

		if readErr == io.EOF {
			return r.flush(ctx, r.sub.Position())
		}
		position := r.sub.Position()
		if readErr == nil {
			position = batch.Position()
			if err := r.addBatch(ctx, batch); err != nil {
				return err
			}
		}

		if betweenAtomicBatches := len(r.pending.copies) == 0 || position.Seq() >= r.completeAt; betweenAtomicBatches {
			if err := r.flush(ctx, position); err != nil {
				return err
			}
		}

		if readErr != nil && !errors.Is(readErr, context.DeadlineExceeded) {
			return inSource(readErr)
		}
	}
	return ctx.Err()
}

func (r *reader) addBatch(ctx context.Context, batch *client.Batch) error {
	defer batch.Release()

	for d := range batch.All() {
		if atomicBatchEnded := len(r.pending.copies) > 0 && !d.Time.Equal(r.last.Time); atomicBatchEnded {
			if err := r.flush(ctx, r.last.Position()); err != nil {
				return err
			}
		}
		if err := r.add(ctx, d); err != nil {
			return err
		}
		r.last = d
	}

	r.completeAt = r.sub.TipSeq()
	return nil
}

// add appends the copy of a message to the pending chunk, unless the message is left out.
func (r *reader) add(ctx context.Context, d client.Delivery) error {
	if isCheckpoint(d) {
		return nil
	}
	m, ok := r.copier.copy(d)
	if !ok {
		r.skipped.Add(1)
		return nil
	}

	name, firstChange, err := r.names.InTarget(ctx, m.Topic)
	if err != nil {
		return inTarget(err)
	}
	if firstChange {
		r.warn(Respelled, d.Seq, "the topic of seq %d has a name that isn't in Unicode's composed form (NFC). "+
			"The target gets its messages under the composed name", d.Seq)
	}
	if name != m.Topic {
		rename(&m, name)
	}

	size, err := encodedSize(m)
	if err != nil && !r.options.AllowOmit {
		return fmt.Errorf("%w: seq %d: %v", ErrInvalidCopy, d.Seq, err)
	}
	if err != nil {
		r.omitted.Add(1)
		r.warn(Omitted, d.Seq, "left out the message with seq %d: %v", d.Seq, err)
		return nil
	}
	size += r.publisherBytes

	fits := len(r.pending.copies) < maxChunkMessages && r.pending.bytes+size+r.checkpointBytes <= maxChunkBytes
	if !fits && len(r.pending.copies) > 0 {
		if err := r.splitBefore(ctx, d.Seq); err != nil {
			return err
		}
	}

	if len(r.pending.copies) == 0 {
		r.pending.oldest = d.Time
		r.pendingTime.Store(new(d.Time))
	}
	r.pending.copies = append(r.pending.copies, m)
	r.pending.bytes += size
	return nil
}

// encodedSize returns how much a copy counts toward the size of an atomic batch, or why it is invalid.
func encodedSize(m client.Message) (int, error) {
	if topic.Validate(m.Topic) != nil {
		return 0, errors.New("its name is too long with the prefix")
	}
	draft := message.Draft{Headers: m.Headers, Payload: m.Payload}
	if err := draft.Validate(message.MaxPayloadBytes); err != nil {
		return 0, err
	}
	return draft.EncodedBytes() + len(m.Topic) + message.Align, nil
}

// splitBefore ends a full chunk, although its atomic batch may continue.
func (r *reader) splitBefore(ctx context.Context, seq uint64) error {
	if !r.options.AllowSplit {
		return fmt.Errorf("%w: the messages up to seq %d have the same time, so they may be one atomic batch",
			ErrTooLarge, seq)
	}
	r.warn(Split, seq, "may have divided an atomic batch before seq %d: it is %v", seq, ErrTooLarge)
	return r.flush(ctx, r.last.Position())
}

// flush passes on the pending copies, if any, with the position after them.
func (r *reader) flush(ctx context.Context, after client.Position) error {
	r.pending.position = after
	if err := send(ctx, r.out, r.pending); err != nil {
		return err
	}
	r.pending = chunk{}
	r.pendingTime.Store(nil)
	return nil
}

func (r *reader) reportDeletion(d client.Deletion) {
	if d.Seq == r.lastDeletion { // a deletion has an event for each filter that it overlaps
		return
	}
	r.lastDeletion = d.Seq
	r.deletions.Add(1)

	has, verb := "has", "delete"
	if !d.Exact {
		has = "may have"
	}
	if d.Erased {
		verb = "erase"
	}
	r.warn(Deleted, d.Seq, "the source %s %sd mirrored topics at seq %d. The target keeps its copies until you %s "+
		"them there", has, verb, d.Seq, verb)
}

func (r *reader) warn(kind WarningKind, seq uint64, format string, args ...any) {
	r.options.OnWarning(Warning{Kind: kind, Seq: seq, Text: fmt.Sprintf(format, args...)})
}
