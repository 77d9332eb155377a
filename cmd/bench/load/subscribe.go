package load

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"chorale/client"

	"golang.org/x/sync/errgroup"
)

// SubscribeOptions describe live subscribers.
type SubscribeOptions struct {
	Subscribers int
	Filters     []string // every subscriber uses all of these filters
	// Messages ends the test when each subscriber has received this many. 0 means no limit.
	Messages int
	// For limits the duration of the test, even if Messages is set. The time starts at the first message.
	For time.Duration
	// Progress is called with the number of messages that arrived since the last call.
	Progress func(messages int)
}

// Subscribe receives new messages. It measures latency from the timestamp that Publish puts in each payload, so the
// clocks of the publisher and the subscriber must agree.
func Subscribe(ctx context.Context, c *client.Client, o SubscribeOptions) (*Report, error) {
	tallies := make([]*tally, o.Subscribers)
	var first atomic.Int64 // arrival of the first message, ns since 1970
	outer, cancel := context.WithCancel(ctx)
	defer cancel()
	g, ctx := errgroup.WithContext(outer)

	for i := range tallies {
		tallies[i] = newTally()
		s, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: o.Filters, From: client.Tip()})
		if err != nil {
			return nil, err
		}
		defer s.Close()
		g.Go(func() error {
			return receive(ctx, s, tallies[i], true, func(now time.Time, messages int) bool {
				if first.CompareAndSwap(0, now.UnixNano()) {
					time.AfterFunc(o.For, cancel)
				}
				o.Progress(messages)
				return o.Messages == 0 || tallies[i].messages < int64(o.Messages)
			})
		})
	}

	err := g.Wait()
	if errors.Is(err, context.Canceled) {
		err = nil // o.For has elapsed, or the user has interrupted the test
	}

	took := time.Duration(0)
	if at := first.Load(); at != 0 {
		took = time.Since(time.Unix(0, at))
	}
	return newReport(tallies, took, "from publish to delivery"), err
}

// receive counts the messages of a subscription until the subscription ends or the callback returns false. If live is
// true, it also measures their latencies.
func receive(
	ctx context.Context, s *client.Subscription, t *tally, live bool, more func(now time.Time, messages int) bool,
) error {
	for {
		b, err := s.NextBatch(ctx)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}

		now := time.Now()
		for d := range b.All() {
			t.bytes += int64(len(d.Payload))
			if !live {
				continue
			}
			if sent, ok := stamped(d.Payload); ok {
				t.latency.Add(now.Sub(sent))
			}
		}

		n := b.Len()
		t.messages += int64(n)
		b.Release()
		if !more(now, n) {
			return nil
		}
	}
}

// RecoverOptions describe clients that recover (catch up on past messages) at the same time.
type RecoverOptions struct {
	Clients int
	Filters []string // each client uses one of them
	From    client.Start
	Dial    func() (*client.Client, error)
	// Compress sets client.SubscribeOptions.Compress.
	Compress bool
	// Progress is called with the number of messages that arrived since the last call.
	Progress func(messages int)
}

// Recover runs all clients concurrently, and each client reads up to the newest message. The latencies in the report
// are the clients' total recovery times.
func Recover(ctx context.Context, o RecoverOptions) (*Report, error) {
	tallies := make([]*tally, o.Clients)
	clients := make([]*client.Client, o.Clients)
	for i := range clients {
		c, err := o.Dial()
		if err != nil {
			return nil, err
		}
		defer c.Close()
		clients[i] = c
	}

	g, ctx := errgroup.WithContext(ctx)
	begun := time.Now()
	for i, c := range clients {
		tallies[i] = newTally()
		filter := o.Filters[i%len(o.Filters)]
		g.Go(func() error {
			if err := recoverOne(ctx, c, tallies[i], filter, o); err != nil {
				return fmt.Errorf("client %d, %s: %w", i+1, filter, err)
			}
			tallies[i].latency.Add(time.Since(begun))
			return nil
		})
	}

	err := g.Wait()
	return newReport(tallies, time.Since(begun), "for a client to recover"), err
}

func recoverOne(ctx context.Context, c *client.Client, t *tally, filter string, o RecoverOptions) error {
	s, err := c.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{filter}, From: o.From, Until: client.AtTip(), Compress: o.Compress,
	})
	if err != nil {
		return err
	}
	defer s.Close()
	return receive(ctx, s, t, false, func(_ time.Time, messages int) bool {
		o.Progress(messages)
		return true
	})
}
