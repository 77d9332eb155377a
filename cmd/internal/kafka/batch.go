package kafka

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"

	"chorale/client"
	"chorale/internal/message"
)

// An import sends its pending messages when they reach one of these limits.
const (
	batchBytes    = 4 << 20
	batchMessages = 16384
)

// maxNamedRecords is how many skipped records an import names. It only counts the others.
const maxNamedRecords = 10

// batch is an atomic batch. The import fills one while the previous one is in flight.
type batch struct {
	messages []client.Message
	bytes    int
	counts   Status

	// These are set when the batch is sent.
	checkpoints []*source // their checkpoints follow the messages
	result      *client.Result
}

// badRecord says why no message can hold a record.
type badRecord struct{ error }

// add appends the message of a record to the pending batch.
func (im *Import) add(ctx context.Context, p *partition, r *record) error {
	m, err := im.messageOf(p, r)
	if err != nil {
		return im.refuse(fmt.Errorf("offset %d of %v: %w", r.offset, p, err))
	}

	size := len(m.Topic) + message.Draft{Headers: m.Headers, Payload: m.Payload}.EncodedBytes()
	if b := &im.pending; len(b.messages) == batchMessages || b.bytes+size > batchBytes {
		if err := im.send(ctx); err != nil {
			return err
		}
	}

	b := &im.pending
	name, firstChange, err := im.names.InTarget(ctx, m.Topic)
	if err != nil {
		return err
	}
	if firstChange {
		b.counts.Respelled++
	}
	m.Topic = name
	if r.key != nil && strings.Contains(string(im.Template), "{key}") {
		im.keys.note(p, r, name)
	}

	b.messages = append(b.messages, m)
	b.bytes += size
	b.counts.Stored++
	b.counts.Bytes += uint64(len(m.Payload))
	if r.hasTime() {
		b.counts.TimesKept++
	}
	return nil
}

// messageOf returns the message of a record. It checks the limits, because the cluster would refuse the whole batch.
func (im *Import) messageOf(p *partition, r *record) (client.Message, error) {
	m, err := im.Template.message(p, r)
	switch {
	case err != nil:
		return m, err
	case strings.HasPrefix(m.Topic, im.Checkpoints+"/"):
		return m, fmt.Errorf("the topic %s is among the checkpoints, which store the Kafka offsets: "+
			"change --topic, or choose other --checkpoints", m.Topic)
	case len(m.Payload) > im.payloadLimit:
		return m, im.tooLarge("payload", m.Payload)
	}
	return m, message.Draft{Headers: m.Headers}.Validate(0)
}

func (im *Import) tooLarge(what string, payload []byte) error {
	return fmt.Errorf("the %s has %s, but the limit is %s: raise it with chorale settings set payload-limit",
		what, message.Size(len(payload)), message.Size(im.payloadLimit))
}

// refuse skips a record or fails, as the options say.
func (im *Import) refuse(why error) error {
	if !im.SkipBad {
		return badRecord{fmt.Errorf("%w\nThe earlier records are stored, and you can repeat the import. "+
			"Use --skip-bad to leave such records out", why)}
	}

	im.pending.counts.Skipped++
	im.skipped++
	if im.skipped <= maxNamedRecords {
		im.Notify(fmt.Sprint("skipped ", why))
	}
	return nil
}

// send publishes the pending messages with the checkpoints that have changed. It first waits for the previous batch,
// whose seqs are the conditions.
func (im *Import) send(ctx context.Context) error {
	if err := im.await(ctx); err != nil {
		return err
	}

	b := im.pending
	for _, s := range im.reader.sources {
		checkpoint, err := im.encodeCheckpoint(s)
		switch {
		case err != nil:
			return err
		case len(checkpoint) > im.payloadLimit:
			return im.tooLarge("checkpoint", checkpoint)
		case bytes.Equal(checkpoint, s.checkpoint):
			continue
		}

		s.checkpoint = checkpoint
		b.checkpoints = append(b.checkpoints, s)
		b.messages = append(b.messages, checkpointMessage(s))
	}
	if len(b.messages) == 0 {
		return nil
	}

	b.counts.Lag = im.reader.lag()
	b.result = im.publisher.PublishAtomic(ctx, b.messages...)
	clear(b.messages) // the publisher has copied them
	im.pending, im.inFlight = batch{messages: b.messages[:0]}, b
	return nil
}

// flush sends the pending batch, and waits until it is stored.
func (im *Import) flush(ctx context.Context) error {
	if err := im.send(ctx); err != nil {
		return err
	}
	return im.await(ctx)
}

// await waits until the batch in flight is stored, if there is one.
func (im *Import) await(ctx context.Context) error {
	b := im.inFlight
	if b.result == nil {
		return nil
	}
	im.inFlight = batch{}

	ack, err := b.result.Wait(ctx)
	if conflict, ok := errors.AsType[*client.ConditionError](err); ok {
		name := b.checkpoints[conflict.Index-int(b.counts.Stored)].checkpointTopic
		if conflict.LastSeq == 0 {
			return fmt.Errorf("the checkpoints in %s were deleted, so a new run would store all records again", name)
		}
		return fmt.Errorf("another import has written to %s: run only one at a time", name)
	}
	if err != nil {
		return fmt.Errorf("%w\nYou can repeat the import: it continues after its last checkpoint", err)
	}

	for i, s := range b.checkpoints {
		s.checkpointSeq = ack.Seq + b.counts.Stored + uint64(i)
	}
	im.changeStatus(func(s *Status) {
		s.Stored += b.counts.Stored
		s.Bytes += b.counts.Bytes
		s.TimesKept += b.counts.TimesKept
		s.Skipped += b.counts.Skipped
		s.Respelled += b.counts.Respelled
		s.Lag = b.counts.Lag
	})
	return nil
}
