package kafka

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"chorale/client"
	"chorale/client/admin"
	stored "chorale/client/checkpoint"
	"chorale/internal/human"
	"chorale/internal/message"
)

// checkpoint says which records of one Kafka topic are stored. Each is complete, and the cluster keeps a copy
// of the last one, so retention can remove the messages.
type checkpoint struct {
	Template   Template            `json:"template"`
	TopicID    []byte              `json:"topic_id,omitempty"`
	Partitions map[int32]*progress `json:"partitions"`
	CaughtUp   time.Time           `json:"caught_up,omitzero"`
	Doubts     doubts              `json:"doubts,omitzero"`
}

// progress says how far a partition is stored.
type progress struct {
	// Next can be higher than the offset after the last record. Otherwise Kafka would seem to have deleted a record
	// when it deletes the marker that ends a transaction.
	Next *int64 `json:"next"`

	// Version 0.1.0 has written the ranges of the stored offsets instead.
	Ranges []struct {
		Last int64 `json:"last"`
	} `json:"ranges,omitempty"`
}

// encodeCheckpoint returns a checkpoint with the current positions of a source.
func (im *Import) encodeCheckpoint(s *source) ([]byte, error) {
	c := checkpoint{Template: im.Template, TopicID: s.id[:], Partitions: map[int32]*progress{}, CaughtUp: s.caughtUp}
	if im.Follow { // otherwise an idle topic would get a checkpoint each second
		c.CaughtUp = c.CaughtUp.Truncate(time.Minute)
	}
	if s.doubts.Keys > 0 && !im.AllowGaps {
		c.Doubts = s.doubts
	}
	for number, p := range s.partitions {
		c.Partitions[number] = &progress{Next: new(p.position())}
	}
	return json.Marshal(c)
}

// checkpointMessage returns the message that stores the newest checkpoint of a source.
func checkpointMessage(s *source) client.Message {
	// If the value were only the topic, mirrors would take the message for one of their checkpoints, and not copy it.
	header := client.Header{Key: message.CheckpointHeader, Value: []byte("kafka " + s.checkpointTopic)}
	return client.Message{
		Topic: s.checkpointTopic, Headers: []client.Header{header}, Payload: s.checkpoint,
		ExpectedLastSeq: new(s.checkpointSeq),
	}
}

// decodeCheckpoint returns a checkpoint in which each partition has Next.
func decodeCheckpoint(payload []byte, t Template) (c checkpoint, err error) {
	errForeign := errors.New("its last message isn't a checkpoint of this version")
	if err := json.Unmarshal(payload, &c); err != nil || len(c.Partitions) == 0 {
		return c, errForeign
	}
	if c.Template != t {
		return c, fmt.Errorf("it belongs to an import with the template %q: "+
			"use that template, or choose new --checkpoints to store all records once more", c.Template)
	}

	for _, p := range c.Partitions {
		if p != nil && len(p.Ranges) > 0 {
			p.Next = new(p.Ranges[len(p.Ranges)-1].Last + 1)
		}
		if p == nil || p.Next == nil {
			return c, errForeign
		}
	}
	return c, nil
}

// restore makes a source continue after its last checkpoint, if it has one.
func (im *Import) restore(ctx context.Context, s *source) error {
	last, err := stored.Read(ctx, im.target, s.checkpointTopic, im.Publisher.OnWait)
	if err != nil {
		return err
	}
	if last.Seq() == 0 {
		return im.checkUnused(ctx, s.checkpointTopic)
	}

	payload := last.Message.Payload
	if last.EndsWithKept() {
		payload = last.Kept.Payload
	}
	c, err := decodeCheckpoint(payload, im.Template)
	if err != nil {
		return err
	}
	s.checkpointSeq, s.caughtUp, s.doubts = last.Seq(), c.CaughtUp, c.Doubts
	copy(s.id[:], c.TopicID)
	for number, p := range c.Partitions {
		im.reader.addPartition(s, number, *p.Next)
	}
	return nil
}

// checkUnused returns an error if a topic without a checkpoint may have lost one. Before feature level 2, a checkpoint
// could expire. An import then gave the topic its own policy with that limit, which reveals the loss.
func (im *Import) checkUnused(ctx context.Context, name string) error {
	policies, err := admin.New(im.target).Retention(ctx)
	if err != nil {
		return err
	}

	if own := admin.PolicyOf(policies, name); own.MaxAge > 0 || own.MaxBytes > 0 {
		return fmt.Errorf("it has its own retention policy, but no checkpoint, so that of an older version may have "+
			"expired. To store all of Kafka's records, first run: chorale retention delete %s", human.Argument(name))
	}
	return nil
}
