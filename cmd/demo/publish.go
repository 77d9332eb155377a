package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/internal/tsv"
	"chorale/internal/wait"
	"chorale/jepsen/procs"

	"golang.org/x/sync/errgroup"
)

// This step of the demo shows a failover. It has no code for retries: the client's publisher repeats unanswered batches
// by itself. The longest wait between two acknowledgements shows how long publishing has stopped.

// acks counts acknowledgements, and measures the longest wait between two of them.
type acks struct {
	count atomic.Int64
	// Until the publisher is closed, only its callbacks may access these fields.
	last    time.Time
	longest time.Duration
}

func (a *acks) add() {
	now := time.Now()
	if !a.last.IsZero() {
		a.longest = max(a.longest, now.Sub(a.last))
	}
	a.last = now
	a.count.Add(1)
}

func (a *acks) printLongest() {
	fmt.Printf("          the longest wait between two acknowledgements was %.2f s\n", a.longest.Seconds())
}

func (a *acks) await(ctx context.Context, n int) error {
	if !wait.Until(ctx, time.Millisecond, func() bool { return a.count.Load() >= int64(n) }) {
		return ctx.Err()
	}
	return nil
}

// publishAll publishes the stream. It kills the leader when half of the messages are acknowledged, and restarts that
// node when three quarters are acknowledged. It returns the node that it killed.
func publishAll(ctx context.Context, c *procs.Cluster, stream []tsv.Line) (killed *procs.Node, err error) {
	all, err := dial(c.Nodes...)
	if err != nil {
		return nil, err
	}
	defer all.Close()

	total := len(stream)
	a := &acks{}
	begun := time.Now()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return publish(ctx, all, stream, a) })
	g.Go(func() error {
		if err := a.await(ctx, total/2); err != nil {
			return err
		}
		var err error
		if killed, err = c.Leader(ctx); err != nil { // on a busy machine, the leader may have changed
			return err
		}
		if err := killed.Kill(); err != nil {
			return err
		}
		step(begun, "%s messages acknowledged; the leader, %s, is killed", count(total/2), killed.Name)

		if err := a.await(ctx, total*3/4); err != nil {
			return err
		}
		step(begun, "%s acknowledged; %s is started again", count(total*3/4), killed.Name)
		return killed.Start()
	})
	if err := g.Wait(); err != nil {
		return nil, err
	}

	step(begun, "%s acknowledged, each on the disks of at least two nodes: %s messages/s",
		count(total), count(int(float64(total)/time.Since(begun).Seconds())))
	a.printLongest()
	return killed, nil
}

// publish sends the stream and waits for all acknowledgements.
func publish(ctx context.Context, c *client.Client, stream []tsv.Line, a *acks) error {
	pub, err := c.Publisher(client.PublisherOptions{})
	if err != nil {
		return err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	var payload []byte
	for _, line := range stream {
		payload = line.Payload(payload[:0], payloadCap)
		err := pub.PublishFunc(ctx, client.Message{Topic: line.Topic, Payload: payload}, func(_ client.Ack, err error) {
			if err != nil {
				fail(fmt.Errorf("line %d: %w", line.Number, err))
				return
			}
			a.add()
		})
		if err != nil {
			fail(fmt.Errorf("line %d: %w", line.Number, err))
			break
		}
	}

	closed := pub.Close(ctx)
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return closed
}
