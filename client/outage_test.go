package client

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"
)

// TestErrorsOfAnOutageAreTemporary makes the calls that a handler could make, with a deadline, while the only node is
// down or frozen. None of their errors may make a dead letter.
func TestErrorsOfAnOutageAreTemporary(t *testing.T) {
	outages := map[string]dialer{
		"down": func(context.Context, string) (net.Conn, error) { return nil, errors.New("connection refused") },
		"frozen": func(context.Context, string) (net.Conn, error) {
			own, node := net.Pipe()
			go io.Copy(io.Discard, node)
			return own, nil
		},
	}

	m, filters := Message{Topic: "a"}, []string{"a"}
	errorOf := func(_ any, err error) error { return err }
	calls := map[string]func(context.Context, *Client) error{
		"Get":    func(ctx context.Context, c *Client) error { return errorOf(c.Get(ctx, "a", GetOptions{})) },
		"Load":   func(ctx context.Context, c *Client) error { return errorOf(c.Load(ctx, "a", LoadOptions{})) },
		"Append": func(ctx context.Context, c *Client) error { return errorOf(c.Append(ctx, "a", 0, Message{})) },
		"Group":  func(ctx context.Context, c *Client) error { return errorOf(c.Group(ctx, "g", DescribeOptions{})) },
		"Subscribe": func(ctx context.Context, c *Client) error {
			return errorOf(c.Subscribe(ctx, SubscribeOptions{Filters: filters}))
		},
		"Backward": func(ctx context.Context, c *Client) (err error) {
			for _, err = range c.Backward(ctx, BackwardOptions{Filters: filters}) {
			}
			return err
		},
		"Wait": func(ctx context.Context, c *Client) error {
			return errorOf(must.Get(c.Publisher(PublisherOptions{})).Publish(ctx, m).Wait(ctx))
		},
		"Flush": func(ctx context.Context, c *Client) error {
			p := must.Get(c.Publisher(PublisherOptions{}))
			p.Publish(ctx, m)
			return p.Flush(ctx)
		},
	}

	for outage, dial := range outages {
		for name, call := range calls {
			for _, limit := range []time.Duration{time.Millisecond, 5 * time.Second, time.Hour} {
				synctest.Test(t, func(t *testing.T) {
					ctx, cancel := context.WithTimeout(t.Context(), limit)
					defer cancel()
					err := call(ctx, dialWith(t, dial, Options{}, "node:1"))
					if mark := markOf(err); mark == nil || mark.permanent {
						t.Errorf("%s with a limit of %v, while the node is %s: %v", name, limit, outage, err)
					}
				})
			}
		}
	}
}
