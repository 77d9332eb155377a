package delivery

import (
	"context"
	"errors"
	"time"

	"chorale/internal/message"
	"chorale/node/admission/quota"
	"chorale/node/recovery/subscription"
	"chorale/segments"
)

// This file tells the two results of a diff apart. A topic has appeared if its first message comes after the diff's
// earlier moment. Otherwise it has changed.

// markAppeared sets Batch.Appeared, if the read is a diff.
func (r *reader) markAppeared(ctx context.Context, b *Batch) error {
	if r.since == nil {
		return nil
	}

	b.Appeared = make([]byte, 0, b.Count)
	for record := range message.Records(b.records) {
		appeared, err := r.beginsAfter(ctx, record, b.TopicName(record.Topic()), *r.since)
		if err != nil {
			return err
		}
		var flag byte
		if appeared {
			flag = 1
		}
		b.Appeared = append(b.Appeared, flag)
	}
	return nil
}

// beginsAfter reports whether the topic of a message is known to begin after a seq.
//
// If a name was deleted and used again before it was forgotten, the cluster knows only the seq of the deletion. With a
// deletion at 10 and a new first message at 20, only a read can tell that the topic begins after 15.
func (r *reader) beginsAfter(ctx context.Context, m message.Record, name string, seq uint64) (bool, error) {
	if m.Prev() == 0 {
		return m.Seq() > seq, nil
	}

	names := r.source.Topics.View()
	id, ok := names.Lookup(name)
	if forgottenMeanwhile := !ok || names.First(id) > m.Seq(); forgottenMeanwhile {
		return false, nil
	}

	afterDeletion := r.source.TrimPoints().Deletions().Of(id)
	earliest := max(names.First(id), afterDeletion)
	if earliest > seq || afterDeletion == 0 || m.Prev() <= seq {
		return earliest > seq, nil
	}

	first, err := r.readFirstSeq(ctx, name, afterDeletion-1, m.Seq())
	return first > seq, err
}

// readFirstSeq returns the seq of the message in (after, last] with which a topic begins, or 0 if it isn't kept.
func (r *reader) readFirstSeq(ctx context.Context, name string, after, last uint64) (uint64, error) {
	metered := r.node.Allow(r.client, []string{name})
	owner := segments.Owner{Tenant: uint64(metered.Tenant())}
	messages, err := r.node.Replica.Stream().ReadTopic(name, after, last, owner, time.Now().Add(quota.LongWait))
	if err != nil {
		return 0, err
	}
	defer func() {
		metered.Charge(messages.BytesExamined())
		messages.Close()
	}()

	var records []byte
	for len(records) == 0 && err == nil {
		records, err = messages.Next(ctx, records, MinBatchBytes)
	}
	if errors.Is(err, subscription.ErrTrimmed) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}

	if oldest := message.Record(records); oldest.Prev() == 0 {
		return oldest.Seq(), nil
	}
	return 0, nil
}
