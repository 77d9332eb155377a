package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"chorale/client"
	"chorale/internal/message"
	"chorale/internal/topic"
)

// Config says what a mirror copies. It can't be changed later.
type Config struct {
	// Filters selects the topics of the source.
	Filters []string
	// Prefix, if set, is one or more levels. With "eu", the topic orders/1 becomes eu/orders/1.
	Prefix string
	// From is where the mirror starts in the source.
	From client.Start
	// LocalOnly skips the messages that other mirrors have brought into the source. Set it if several paths lead from one
	// cluster to another. Messages that come from the target are skipped in any case.
	LocalOnly bool
}

// Create stores the first checkpoint of a mirror in the target's topic with this name. The target's token must be
// allowed to publish and subscribe to it. The error is ErrExists if the topic has a message or a checkpoint.
//
// Don't call Create at every start of a program. If the topic was deleted, that would copy everything again.
// To remove a mirror, delete its topic.
func Create(ctx context.Context, source, target *client.Client, name string, c Config) error {
	if err := c.check(); err != nil {
		return fmt.Errorf("%w: %w", client.ErrInvalid, err)
	}
	checkpoints, err := openCheckpoints(target, name, nil)
	if err != nil {
		return err
	}
	defer checkpoints.close(ctx)

	// The subscription reads nothing. It turns the start into a position, which also has the source's ID and the filters.
	sub, err := source.Subscribe(ctx, client.SubscribeOptions{Filters: c.Filters, From: c.From})
	if err != nil {
		return inSource(err)
	}
	sub.Close()
	first := checkpoint{Position: sub.Position(), Prefix: c.Prefix, LocalOnly: c.LocalOnly}

	last, err := checkpoints.last(ctx)
	if err != nil {
		return inTarget(err)
	}
	targetID := last.Cluster
	if targetID == first.Position.Cluster() {
		return fmt.Errorf("%w: the source and the target are the same cluster, %s: check their addresses",
			client.ErrInvalid, targetID)
	}
	first.Targets = []string{message.OriginID(targetID)} // the mirror never copies a message back to these clusters

	// The last seq 0 is the condition that the topic is empty.
	_, err = checkpoints.publish(ctx, nil, first, 0)
	if _, exists := errors.AsType[*client.ConditionError](err); exists {
		err = fmt.Errorf("%w: the topic %s has messages or a checkpoint: run that mirror, or choose another name",
			ErrExists, name)
	}
	if err != nil {
		return inTarget(err)
	}
	return nil
}

func (c Config) check() error {
	if c.Prefix != "" {
		if err := topic.Validate(c.Prefix); err != nil {
			return fmt.Errorf("the prefix must have the form of a topic, such as eu or sites/17: %w", err)
		}
	}

	for _, filter := range c.Filters {
		if first := cmp.Or(c.Prefix, filter); topic.Reserved(first) {
			return fmt.Errorf("names that begin with %s are reserved in the target: use a prefix such as eu",
				topic.Head(first, 1))
		}
	}
	return nil
}
