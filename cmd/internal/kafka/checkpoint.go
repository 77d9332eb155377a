package kafka

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/human"
	"chorale/internal/topic"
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

// policyFor returns the policy that keeps only the last message of a topic of checkpoints, or nil if the topic has its
// own policy, or a limit on its number of messages. It fails if that message could expire, unless that is allowed.
func (im *Import) policyFor(ctx context.Context, name string) (*admin.RetentionPolicy, error) {
	current, err := admin.New(im.target).Retention(ctx)
	if err != nil {
		return nil, err
	}

	policy, needed := &admin.RetentionPolicy{Filter: name, KeepLast: 1}, true
	for _, p := range current.Policies {
		if !topic.Covers(p.Filter, name) {
			continue
		}
		if (p.MaxAge.AsDuration() > 0 || p.MaxBytes > 0) && !im.AllowExpiry {
			return nil, fmt.Errorf("the retention policy for %s would delete the last checkpoint, and the next run would "+
				"store all records again. Choose other --checkpoints, or limit narrower subtrees instead. If the import "+
				"never pauses for as long as that policy keeps messages, add --allow-expiry", p.Filter)
		}
		needed = needed && p.Filter != name && p.KeepLast == 0

		// The cluster refuses the policy unless it repeats the lowest limits of the wider ones.
		policy.MaxAge = lowerLimit(policy.MaxAge, p.MaxAge.AsDuration())
		policy.MaxBytes = lowerLimit(policy.MaxBytes, p.MaxBytes)
	}

	if !needed {
		return nil, nil
	}
	return policy, nil
}

// lowerLimit returns the stricter of two limits, of which 0 means none.
func lowerLimit[T time.Duration | uint64](a, b T) T { return cmp.Or(min(a, b), max(a, b)) }

// setPolicies sets the policies of policyFor. They also protect the last checkpoint, because the cluster refuses a
// wider policy that would defeat them. That takes the admin right, without which the import still works.
func (im *Import) setPolicies(ctx context.Context) {
	limited, cancel := context.WithTimeout(ctx, im.Timeout)
	defer cancel()

	for _, policy := range im.policies {
		if _, err := admin.New(im.target).SetRetention(limited, *policy); err != nil && ctx.Err() == nil {
			im.Notify(fmt.Sprintf("warning: old checkpoints aren't removed, and a later policy could delete the last one: "+
				"%v\nAsk an administrator to run: chorale retention set --keep-last 1 %s", err, human.Argument(policy.Filter)))
		}
	}
	im.policies = nil
}
