package kafka

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"chorale/client"
)

// checkpoint says which records of one Kafka topic are stored. Each is complete, so retention can remove older ones.
type checkpoint struct {
	Template   Template            `json:"template"`
	TopicID    []byte              `json:"topic_id,omitempty"`
	Partitions map[int32]*progress `json:"partitions"`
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
func encodeCheckpoint(s *source, t Template) ([]byte, error) {
	c := checkpoint{Template: t, TopicID: s.id[:], Partitions: map[int32]*progress{}}
	for number, p := range s.partitions {
		c.Partitions[number] = &progress{Next: new(p.position())}
	}
	return json.Marshal(c)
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
	sub, err := im.target.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{s.checkpointTopic}, From: client.Latest(), Until: client.AtTip(),
		OnExpired: func(client.Gap) {}, OnWait: im.Publisher.OnWait,
	})
	if err != nil {
		return err
	}
	defer sub.Close()

	var last client.Delivery
	for d, err := range sub.Messages(ctx) {
		if err != nil {
			return err
		}
		last = d
	}
	if last.Seq == 0 {
		return nil
	}

	c, err := decodeCheckpoint(last.Payload, im.Template)
	if err != nil {
		return err
	}
	s.checkpointSeq = last.Seq
	copy(s.id[:], c.TopicID)
	for number, p := range c.Partitions {
		im.reader.addPartition(s, number, *p.Next)
	}
	return nil
}
