package service

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"
	"unsafe"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// This file handles Send, the unary way to publish. Its clients, such as those of the HTTP API, don't know the binary
// format of a batch. So the node encodes their messages, submits the batch as Publish does, and waits for the result.

// SendBatchesRequest is like an api.SendRequest, but can have several atomic batches of any length.
type SendBatchesRequest struct {
	Producer         string
	Number, Instance uint64
	Entries          []message.Entry
	// Lengths has the number of messages in each atomic batch. They are positive, and add up to len(Entries).
	Lengths []int
}

func (s *Caller) send(ctx context.Context, q *api.SendRequest) (_ *api.SendResponse, err error) {
	if err := s.call.ChargeMemory(entriesBytes(q.Messages)); err != nil {
		return nil, err
	}

	batches := &SendBatchesRequest{
		Producer: q.Producer, Number: q.Number, Instance: q.Instance,
		Entries: make([]message.Entry, len(q.Messages)), Lengths: []int{len(q.Messages)},
	}
	if !q.Atomic {
		batches.Lengths = slices.Repeat([]int{1}, len(q.Messages))
	}
	for i, m := range q.Messages {
		if m.InputTopic != "" || m.InputSeq != 0 || m.Failure != "" {
			return nil, fmt.Errorf("%w: message %d: input_topic, input_seq and failure can only be set in the commit of a "+
				"consumer group: leave them out", replica.ErrInvalid, i)
		}
		batches.Entries[i], err = toEntry(m)
		if err != nil {
			return nil, fmt.Errorf("%w: message %d: %w", replica.ErrInvalid, i, err)
		}
	}

	answer, err := s.sendBatches(ctx, batches)
	if err != nil {
		return nil, err
	}
	return acknowledge(answer.Outcomes), nil
}

// sendBatches returns outcomes only if all atomic batches have used their numbers.
func (s *Caller) sendBatches(ctx context.Context, q *SendBatchesRequest) (*api.PublishResponse, error) {
	batch, err := encodeBatch(q)
	if err != nil {
		return nil, err
	}

	// A batch of Publish that is too large for a quota is refused, so that the client splits it. These clients can't.
	outcomes, err := s.submitAndWait(ctx, batch, unsplittable)
	switch {
	case errors.Is(err, replica.ErrUnknown):
		return nil, unknownOutcome(err.Error() + "; a retry is safe only with the same producer and number")
	case err != nil:
		return nil, err
	}
	answer := publishResponse(0, outcomes, nil)
	return answer, checkNumbering(answer.Outcomes, q.Number)
}

// submitAndWait is like submit, but returns the result.
func (s *Caller) submitAndWait(ctx context.Context, batch []byte, kind batchKind) (_ []raftfsm.Outcome, err error) {
	var outcomes []raftfsm.Outcome
	start := time.Now()
	done := make(chan error, 1)
	s.submit(ctx, batch, kind, func(result []raftfsm.Outcome, err error) {
		outcomes = result
		s.published(len(batch), time.Since(start), publishResponse(0, nil, err).Error)
		done <- err
	})

	select {
	case err = <-done:
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", replica.ErrUnknown, ctx.Err())
	}
	if payload, ok := errors.AsType[*replica.PayloadError](err); ok {
		return nil, TooLarge(payload.Text, payload.Limit)
	}
	return outcomes, err
}

// encodeBatch checks a request and returns it as a batch.
func encodeBatch(q *SendBatchesRequest) (_ []byte, err error) {
	if n := len(q.Entries); n == 0 || n > message.MaxBatchMessages {
		return nil, fmt.Errorf("%w: %d messages: 1 to %d are allowed", replica.ErrInvalid, n, message.MaxBatchMessages)
	}
	onlyOneGiven := (q.Producer == "") != (q.Number == 0)
	overflows := q.Number+uint64(len(q.Entries)) < q.Number
	if onlyOneGiven || overflows {
		return nil, fmt.Errorf("%w: give both a producer and a number that counts from 1, or neither: "+
			"deduplication needs both fields", replica.ErrInvalid)
	}
	if q.Producer == "" && q.Instance != 0 {
		return nil, fmt.Errorf("%w: instance (the producer's epoch, from OpenProducer) is set, but producer is empty: "+
			"set producer too, or leave out instance", replica.ErrInvalid)
	}

	var producer message.ProducerID
	var step uint64 // without a producer, all numbers are 0
	if q.Producer != "" {
		if producer, err = namedProducer(q.Producer); err != nil {
			return nil, err
		}
		step = 1
	}

	recordBytes := 0
	for i := range q.Entries {
		e := &q.Entries[i]
		if err := checkEntry(e, i > 0 && e.Topic == q.Entries[i-1].Topic); err != nil {
			return nil, fmt.Errorf("%w: message %d: %w", replica.ErrInvalid, i, err)
		}
		recordBytes += e.Draft.EncodedBytes()
	}

	var b message.Builder
	if err := b.FiltersWith(q.Entries...).Check(); err != nil {
		return nil, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	b.Grow(recordBytes)
	rest := q.Entries
	for i, n := range q.Lengths {
		b.Add(q.Number+step*uint64(i), rest[:n]...)
		rest = rest[n:]
	}
	if err := checkBatchBytes(&b); err != nil {
		return nil, err
	}
	return b.EncodeInstance(make([]byte, 0, b.Bytes()), producer, q.Instance), nil
}

func checkBatchBytes(b *message.Builder) error {
	if b.Bytes() <= message.MaxBatchBytes {
		return nil
	}
	text := fmt.Sprintf("the messages have %s, but at most %s are allowed: send fewer at a time",
		message.Size(b.Bytes()), message.Size(message.MaxBatchBytes))
	return TooLarge(text, message.MaxBatchBytes)
}

// entriesBytes returns the memory that batchEntry needs for the messages, without their texts.
func entriesBytes(messages []*api.Message) (bytes int64) {
	for _, m := range messages {
		bytes += int64(unsafe.Sizeof(message.Entry{})) + int64(len(m.Headers))*int64(unsafe.Sizeof(message.Header{}))
	}
	return bytes
}

// batchEntry converts and checks a message.
func batchEntry(m *api.Message) (message.Entry, error) {
	e, err := toEntry(m)
	if err != nil {
		return e, err
	}
	return e, checkEntry(&e, false)
}

// checkEntry checks a message. It leaves out the topic if that is known to be valid.
func checkEntry(e *message.Entry, validTopic bool) error {
	if e.Unchanged != nil {
		if err := topic.CheckFilters(e.Unchanged.Filters...); err != nil {
			return fmt.Errorf("condition: %w", err)
		}
	}

	var topicErr error
	if !validTopic {
		topicErr = topic.CheckPublishable(e.Topic)
	}
	return errors.Join(topicErr, e.Draft.Validate(message.MaxPayloadBytes))
}

// toEntry converts a message. Its payload, header keys and header values can each be text or bytes.
func toEntry(m *api.Message) (message.Entry, error) {
	var both bool
	either := func(text string, b []byte) []byte {
		if text == "" {
			return b
		}
		both = both || len(b) > 0
		return []byte(text)
	}

	e := message.Entry{
		Topic: m.Topic, Expected: m.ExpectedLastSeq, Draft: message.Draft{Payload: either(m.Text, m.Payload)},
	}
	e.Draft.Headers = slices.Grow(e.Draft.Headers, len(m.Headers))
	for _, h := range m.Headers {
		e.Draft.Headers = append(e.Draft.Headers, message.Header{
			Key: string(either(h.Key, h.BinaryKey)), Value: either(h.Text, h.Value),
		})
	}
	if both {
		return e, errors.New("a payload, key or value is given both as text and as bytes: leave out one of them")
	}

	if u := m.Unchanged; u != nil {
		e.Unchanged = &message.Unchanged{Filters: u.Filters, Since: u.SinceSeq}
	}
	return e, nil
}

// acknowledge turns the outcomes of a batch into one Ack per atomic batch. The batch must come from send, which puts
// either all messages into one atomic batch, or each message into its own.
// One outcome can stand for several consecutive atomic batches.
func acknowledge(outcomes []*api.Outcome) *api.SendResponse {
	out := &api.SendResponse{}
	for _, o := range outcomes {
		for i := range uint64(o.AtomicBatches) {
			ack := &api.Ack{Outcome: o.Kind}
			switch o.Kind {
			case api.Outcome_STORED, api.Outcome_DUPLICATE:
				ack.Seq = o.Seq + i
			case api.Outcome_CONDITION_FAILED, api.Outcome_CHANGED, api.Outcome_TOO_OLD:
				ack.Index = uint32(len(out.Acks)) + o.Index
				ack.LastSeq = o.Seq
			}
			out.Acks = append(out.Acks, ack)
		}
	}
	return out
}

// checkNumbering returns an error if the cluster has refused a batch because of its producer or its numbers.
func checkNumbering(outcomes []*api.Outcome, firstNumber uint64) error {
	for _, o := range outcomes {
		switch o.Kind {
		case api.Outcome_NUMBER_GAP:
			return wrongNumber(o.Kind, "the producer has skipped a number, but must number its messages without gaps", o.Seq)
		case api.Outcome_PRODUCER_UNKNOWN:
			return wrongNumber(o.Kind, "the producer is new, or the cluster has forgotten it and its deduplication state", 1)
		case api.Outcome_FENCED:
			return errFenced
		case api.Outcome_NUMBER_REUSED:
			return reusedNumber(firstNumber+uint64(o.Index), o.Seq)
		}
	}
	return nil
}

func wrongNumber(kind api.Outcome_Kind, why string, next uint64) error {
	text := fmt.Sprintf("this request stored nothing: %s; send number %d next", why, next)
	return newError(Refused, kind.String(), text, map[string]string{"next_number": strconv.FormatUint(next, 10)})
}

func reusedNumber(number, next uint64) error {
	text := fmt.Sprintf("this request stored nothing: the producer has used number %d for a different message. "+
		"Open the producer when your program starts, and continue after its last number", number)
	return newError(Refused, api.Outcome_NUMBER_REUSED.String(), text, map[string]string{
		"number": strconv.FormatUint(number, 10), "next_number": strconv.FormatUint(next, 10),
	})
}
