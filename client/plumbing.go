package client

import (
	"context"
	"fmt"
	"time"

	"chorale/internal/wait"

	"google.golang.org/grpc"
)

// This file has the methods of plumbing.Conn, which documents them. Other modules can't name that interface.

func (conn) LiveSeq(s *Subscription) uint64 { return s.feed.live }

func (c conn) StallAfter() time.Duration { return c.stall }

// attempt is plumbing.Attempt.
type attempt = func(ctx context.Context, node grpc.ClientConnInterface, served func(cluster string) error) error

func (c conn) Insistent(onWait func(Wait)) func(context.Context, attempt) error {
	waits := newWaiter(onWait)
	return func(ctx context.Context, try attempt) error { return c.client.insist(ctx, waits, try) }
}

// insist makes an attempt on one node after the other, until it succeeds or a node refuses it for good.
func (c *Client) insist(ctx context.Context, waits *waiter, try attempt) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.ctx, cancel)()
	for {
		n, err := c.nodes.next(ctx)
		if err == nil {
			err = try(ctx, n.conn, func(cluster string) error {
				waits.serve(n.address)
				c.nodes.worked(n)
				return c.nodes.belongs(n, cluster)
			})
		}
		switch {
		case err == nil:
			return nil
		case c.ctx.Err() != nil:
			return fmt.Errorf("%w: the client", ErrClosed)
		case ctx.Err() != nil:
			return waits.withLastError(ctx.Err())
		}
		switch e := n.failure(err); {
		case e.kind == ErrThrottled:
			waits.throttle(e)
			wait.Sleep(ctx, e.retryAfter)
		case e.retry, e.kind == ErrUncertain:
			if err := c.failed(n, e, waits); err != nil {
				return err
			}
		default:
			c.nodes.worked(n)
			return e.full()
		}
	}
}
