package client

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"
)

// TestWindow publishes some messages one by one, and then counts the full batches that are sent to a silent node.
func TestWindow(t *testing.T) {
	quick := func() verdict { return take }
	after := func(d time.Duration) func() verdict {
		return func() verdict {
			time.Sleep(d)
			return take
		}
	}
	cutOnce := func() func() verdict {
		next := cutBefore
		return func() (v verdict) {
			v, next = next, take
			return v
		}
	}

	for _, c := range []struct {
		name     string
		messages int
		answer   func() verdict
		want     int
	}{
		{"new", 0, quick, 8},
		{"each quick answer adds one", 3, after(slowBatch), 11},
		{"up to the limit", 20, quick, 16},
		{"a slow answer halves it", 1, after(slowBatch + 1), 4},
		{"down to two", 5, after(2 * slowBatch), 2},
		{"it begins small after a failure", 1, cutOnce(), 3},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t, 1)
				cluster.nodes[0].misbehave(c.answer)
				p := publisher(t, cluster.dial(t, Options{StallAfter: time.Hour}), PublisherOptions{})
				for range c.messages {
					must.Get(p.Publish(ctx, Message{Topic: "a"}).Wait(ctx))
				}

				cluster.nodes[0].misbehave(func() verdict { return mute })
				results := make([]*Result, 20)
				for i := range results {
					results[i] = p.Publish(ctx, Message{Topic: "a", Payload: make([]byte, batchBytes)})
				}
				for i, r := range results {
					_, err := r.Wait(ctx)
					if wasSent := errors.Is(err, ErrUncertain); wasSent != (i < c.want) {
						t.Errorf("batch %d: %v", i, err)
					}
				}
			})
		})
	}
}
