package client

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
)

// These tests check documented behavior of options that no other test covers.

// TestMaxBytes: a unit that is larger than MaxBytes is published alone.
func TestMaxBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		var hold atomic.Bool
		c.nodes[0].onBatch = func() verdict {
			for hold.Load() {
				time.Sleep(time.Second)
			}
			return take
		}
		p := publisher(t, c.dial(t, Options{StallAfter: time.Hour}), PublisherOptions{MaxBytes: 1000})
		for _, size := range []int{1, 5000, 5000, 1} {
			hold.Store(true)
			r := p.Publish(ctx, Message{Topic: "a", Payload: make([]byte, size)})
			if size > 1000 { // it leaves no room
				short, cancel := context.WithTimeout(ctx, time.Minute)
				if _, err := p.Publish(short, Message{Topic: "a"}).Wait(ctx); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("beside a unit of %d bytes: %v", size, err)
				}
				cancel()
			}
			hold.Store(false)
			if _, err := r.Wait(ctx); err != nil {
				t.Errorf("%d bytes: %v", size, err)
			}
		}
	})
}

// TestGiveUpAfter: the default is two minutes, and messages that were never sent are unpublished.
func TestGiveUpAfter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].onBatch = func() verdict { return mute }
		p := publisher(t, c.dial(t, Options{StallAfter: time.Hour}), PublisherOptions{})
		begin := time.Now()
		var results []*Result
		for range batchesInFlight + 2 {
			results = append(results, p.Publish(ctx, Message{Topic: "a"}))
			time.Sleep(time.Second) // so that each is a batch
		}
		for i, r := range results {
			want := ErrUncertain
			if i >= batchesInFlight {
				want = ErrUnpublished
			}
			if _, err := r.Wait(ctx); !errors.Is(err, want) || !errors.Is(err, ErrUnavailable) || time.Since(begin) != 2*time.Minute {
				t.Errorf("message %d after %v: %v, want %v", i, time.Since(begin), err, want)
			}
		}
	})
}

// TestBatchBytes: the node is asked for what the option says. The rest is up to the node.
func TestBatchBytes(t *testing.T) {
	c := newCluster(t, 1)
	var asked atomic.Uint32
	c.nodes[0].onSubscribe = func(r *api.SubscribeRequest) error {
		asked.Store(r.MaxBatchBytes)
		return nil
	}
	for _, size := range []int{0, 4 << 10, 4 << 20} {
		subscribe(t, c.dial(t, Options{}), SubscribeOptions{Filters: []string{"a"}, BatchBytes: size}).Close()
		if got := asked.Load(); int(got) != size {
			t.Errorf("BatchBytes %d: the node is asked for %d", size, got)
		}
	}
}

// TestFixed: with Fixed, the other nodes of the cluster are never used.
func TestFixed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.members = []*api.MemberStatus{member("node0", "node0"), member("node1", "node1")}
		p := publisher(t, dialFirst(t, Options{Fixed: true}, c), PublisherOptions{GiveUpAfter: time.Minute})
		if _, err := p.Publish(ctx, Message{Topic: "a"}).Wait(ctx); err != nil {
			t.Fatal(err)
		}
		c.nodes[0].stop()
		if _, err := p.Publish(ctx, Message{Topic: "a"}).Wait(ctx); !errors.Is(err, ErrUnavailable) {
			t.Errorf("without the given node: %v", err)
		}
	})
}
