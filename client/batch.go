package client

import (
	"fmt"
	"math"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"

	"google.golang.org/grpc/mem"
)

// A Publisher sends many atomic batches in one request, which is called a batch. This file encodes and splits batches,
// and interprets a node's answer. An atomic batch is decided once it has a final outcome: stored, or refused for good.

// batchBytes is the size of a full batch. A larger atomic batch gets its own batch.
const batchBytes = 256 << 10

// atomicBatch is one message, or several that are stored together or not at all.
type atomicBatch struct {
	done     func(Ack, error) // may be nil
	messages int
	bytes    int
}

func (ab atomicBatch) resolve(a Ack, err error) {
	if ab.done != nil {
		ab.done(a, err)
	}
}

// checkAtomicBatch runs the same checks as a node, and returns an upper bound of the encoded size.
func checkAtomicBatch(entries []message.Entry, payloadLimit int) (size int, err error) {
	if len(entries) == 0 || len(entries) > message.MaxBatchMessages {
		return 0, fmt.Errorf("atomic batch of %d messages: 1 to %d are allowed", len(entries), message.MaxBatchMessages)
	}
	if size, err = checkConditions(entries); err != nil {
		return 0, err
	}

	for i := range entries {
		e := &entries[i]
		if err := topic.CheckPublishable(e.Topic); err != nil {
			return 0, err
		}
		if err := e.Draft.Validate(payloadLimit); err != nil {
			return 0, err
		}
		if e.Expected != nil && *e.Expected == math.MaxUint64 {
			return 0, fmt.Errorf("ExpectedLastSeq is %d, which no message can have: set it to the seq of the topic's "+
				"last message", *e.Expected)
		}
		size += e.Draft.EncodedBytes() + len(e.Topic) + message.Align
	}

	if most := message.MaxBatchBytes - message.BatchHeadBytes; size > most {
		return 0, fmt.Errorf("atomic batch of %s: at most %s are allowed", message.Size(size), message.Size(most))
	}
	return size, nil
}

// batch is a run of atomic batches with consecutive numbers.
type batch struct {
	first         uint64 // number of the first atomic batch
	atomicBatches []atomicBatch
	since         time.Time // when the first atomic batch was accepted
	frame         api.BatchFrame
	// uncertain says that the batch was sent and not answered, so it may be stored.
	uncertain bool
}

// next returns the number after the last atomic batch.
func (b *batch) next() uint64 { return b.first + uint64(len(b.atomicBatches)) }

// encode encodes the builder's contents into the batch's frame and resets the builder.
func (b *batch) encode(from *message.Builder, producer ProducerID, instance uint64) {
	buffer := api.Buffers.Get(from.Bytes())
	*buffer = from.EncodeInstance((*buffer)[:0], message.ProducerID(producer), instance)
	b.frame.Batch = mem.NewBuffer(buffer, api.Buffers)

	from.Reset()
	if len(*buffer) > 2*batchBytes {
		*from = message.Builder{} // don't keep the memory of one huge atomic batch
	}
}

// split divides the atomic batches evenly among at most that many new batches, and releases b. The numbers start at
// first.
//
// The publisher splits a batch to fit a quota, or to find an invalid atomic batch. With one part, split only encodes
// the batch again for other numbers or another producer.
func (b *batch) split(parts int, first uint64, producer ProducerID, instance uint64) []*batch {
	defer b.frame.Release()

	var builder message.Builder
	entries := b.entries()
	out := make([]*batch, min(parts, len(b.atomicBatches)))
	for k := range out {
		from, to := k*len(b.atomicBatches)/len(out), (k+1)*len(b.atomicBatches)/len(out)
		for i := from; i < to; i++ {
			builder.Add(first+uint64(i), entries[i]...)
		}
		out[k] = &batch{
			first: first + uint64(from), atomicBatches: b.atomicBatches[from:to], since: b.since, uncertain: b.uncertain,
		}
		out[k].encode(&builder, producer, instance)
	}
	return out
}

// entries decodes the messages of each atomic batch.
func (b *batch) entries() [][]message.Entry {
	view, err := message.ReadBatch(b.frame.BatchBytes())
	rest := view.Records
	out := make([][]message.Entry, len(b.atomicBatches))
	for i, ab := range b.atomicBatches {
		for range ab.messages {
			var r message.Record
			if err == nil {
				r, rest, err = message.Split(rest)
			}
			if err != nil {
				panic(fmt.Sprintf("client: a batch of %d atomic batches that was just encoded can't be read: %v",
					len(b.atomicBatches), err))
			}

			d := delivery(r, string(view.Topics[r.Topic()]), nil)
			e := Message{Topic: d.Topic, Headers: d.Headers, Payload: d.Payload}.entry()
			e.Unchanged = view.UnchangedOf(r)
			if seq, ok := r.Expected(); ok {
				e.Expected = &seq
			}
			out[i] = append(out[i], e)
		}
	}
	return out
}

// undecided is the error for a response that leaves a batch without a final outcome.
type undecided struct {
	text    string
	nothing bool // this attempt stored nothing
	invalid bool // the batch breaks a rule of the node
	denied  bool // the client lacks a right; implies invalid
	limit   int  // the payload limit, if a payload exceeded it

	// forgotten is true if the cluster doesn't know the producer. If the cluster found a gap in the numbers, the
	// field "next" is the number that it expects. Otherwise that field is 0.
	forgotten bool
	next      uint64
	final     error // if not nil, the producer can't continue, and this error says why

	// If a quota has refused the batch, retryAfter is above 0. The node may also ask to split the batch into parts.
	retryAfter time.Duration
	parts      int
}

// Error returns what the node said.
func (u *undecided) Error() string { return u.text }

// decided returns nil if the answer has a final outcome for every atomic batch in the batch. Otherwise it returns
// the reason, and the publisher ignores the answer. When the batch is sent again, atomic batches that are already
// stored count as duplicates.
func (b *batch) decided(r *api.PublishResponse) *undecided {
	if e := r.GetError(); e.GetKind() == api.PublishError_THROTTLED {
		after := time.Duration(max(e.RetryAfterMillis, 1)) * time.Millisecond
		return &undecided{text: e.Message, nothing: true, retryAfter: after, parts: int(e.Parts)}
	} else if e != nil {
		denied := e.Kind == api.PublishError_DENIED
		invalid := denied || e.Kind == api.PublishError_INVALID
		return &undecided{
			text:    e.Message,
			nothing: invalid || e.Kind == api.PublishError_UNAVAILABLE,
			invalid: invalid,
			denied:  denied,
			limit:   int(e.PayloadLimit),
		}
	}

	atomicBatches := uint64(0)
	for _, o := range r.Outcomes {
		switch o.Kind {
		case api.Outcome_STORED, api.Outcome_DUPLICATE, api.Outcome_OUTCOME_FORGOTTEN,
			api.Outcome_CONDITION_FAILED, api.Outcome_TOO_MANY_TOPICS, api.Outcome_STORAGE_FULL,
			api.Outcome_CHANGED, api.Outcome_TOO_OLD:
			atomicBatches += uint64(o.AtomicBatches)
		case api.Outcome_NUMBER_GAP:
			return &undecided{text: fmt.Sprintf("the producer's next number is %d", o.Seq), nothing: true, next: o.Seq}
		case api.Outcome_PRODUCER_UNKNOWN:
			return &undecided{text: "the cluster doesn't know the producer", nothing: true, forgotten: true}
		case api.Outcome_FENCED:
			return &undecided{text: "the producer is fenced", nothing: true, final: ErrFenced}
		case api.Outcome_NUMBER_REUSED:
			err := fmt.Errorf("%w: it is number %d. Start at number %d, or leave out the first number (FirstNumber, "+
				"--first-number)",
				ErrNumberReused, b.first+uint64(o.Index), o.Seq)
			return &undecided{text: "a number was reused", nothing: true, final: err}
		default:
			return &undecided{text: fmt.Sprintf("unknown outcome %v", o.Kind)}
		}
	}

	if atomicBatches != uint64(len(b.atomicBatches)) {
		text := fmt.Sprintf("got outcomes for %d atomic batches, want %d", atomicBatches, len(b.atomicBatches))
		return &undecided{text: text}
	}
	return nil
}

// resolve gives each atomic batch its outcome. The answer must have passed decided.
//
// Outcomes are run-length encoded. If one says that three atomic batches are stored from seq 100, and these have 1, 5
// and 2 messages, they get the seqs 100, 101 and 106.
func (b *batch) resolve(r *api.PublishResponse) {
	outcomes := r.Outcomes // the runs after the current one
	seq := uint64(0)       // of the next atomic batch
	left := uint32(0)      // atomic batches that remain in the current run
	each(b.atomicBatches, func(ab atomicBatch) {
		for ; left == 0; outcomes = outcomes[1:] {
			seq, left = outcomes[0].Seq, outcomes[0].AtomicBatches
		}
		o := r.Outcomes[len(r.Outcomes)-len(outcomes)-1]
		ack := Ack{Seq: seq, Duplicate: o.Kind == api.Outcome_DUPLICATE}
		left--
		seq += uint64(ab.messages)

		switch o.Kind {
		case api.Outcome_CONDITION_FAILED:
			ab.resolve(Ack{}, &ConditionError{Index: int(o.Index), LastSeq: o.Seq})
		case api.Outcome_CHANGED, api.Outcome_TOO_OLD:
			ab.resolve(Ack{}, &ChangedError{Index: int(o.Index), Seq: o.Seq, TooOld: o.Kind == api.Outcome_TOO_OLD})
		case api.Outcome_TOO_MANY_TOPICS:
			ab.resolve(Ack{}, ErrTooManyTopics)
		case api.Outcome_STORAGE_FULL:
			ab.resolve(Ack{}, ErrStorageFull)
		case api.Outcome_OUTCOME_FORGOTTEN:
			ab.resolve(Ack{}, ErrForgotten)
		default:
			ab.resolve(ack, nil)
		}
	})
}

// acknowledged counts the messages that an answer reports as stored, now or before.
func (b *batch) acknowledged(r *api.PublishResponse) (messages uint64) {
	rest := b.atomicBatches
	for _, o := range r.Outcomes {
		if o.Kind == api.Outcome_STORED || o.Kind == api.Outcome_DUPLICATE {
			for i := range o.AtomicBatches {
				messages += uint64(rest[i].messages)
			}
		}
		rest = rest[o.AtomicBatches:]
	}
	return messages
}

// fail gives each atomic batch an error.
func (b *batch) fail(err error) {
	each(b.atomicBatches, func(ab atomicBatch) { ab.resolve(Ack{}, err) })
}

// each calls f for all elements, even if a call ends the goroutine, as t.FailNow does.
// So a callback of the program can't leave the other atomic batches without an outcome.
func each[T any](all []T, f func(T)) {
	next := 0
	defer func() {
		if next < len(all) {
			each(all[next:], f)
		}
	}()
	for next < len(all) {
		next++
		f(all[next-1])
	}
}
