package main

import (
	"context"
	"errors"
	"io"

	"chorale/client"
	"chorale/jepsen/procs"
)

// choraleDesks is Chorale's side of the scenario large: one node with default settings.
type choraleDesks struct{ choraleArchive }

func (c *choraleDesks) Fill(ctx context.Context, dir string, s *deskStream, last uint64) error {
	if err := c.Start(ctx, dir); err != nil {
		return err
	}
	if err := c.publish(ctx, s.message, last); err != nil {
		return err
	}
	return awaitStatus(ctx, c.control, compactionIsIdle) // like PostgreSQL, which has finished its index
}

func (c *choraleDesks) Address() string { return c.node.HTTP }

func (c *choraleDesks) ReadDesk(ctx context.Context, check *deskCheck) error {
	conn, err := procs.Dial(c.node)
	if err != nil {
		return err
	}
	defer conn.Close()

	history := client.SubscribeOptions{Filters: []string{largeFilter}, From: client.First(), Until: client.AtTip()}
	s, err := conn.Subscribe(ctx, history)
	if err != nil {
		return err
	}
	defer s.Close()

	for {
		batch, err := s.NextBatch(ctx)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}

		for m := range batch.All() {
			if err := checkNext(check, m.Seq, m.Topic, m.Payload); err != nil {
				return err
			}
		}
		batch.Release()
	}
}
