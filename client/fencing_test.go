package client

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
)

// TestUncertaintyEndsWithTheNextPublisher lets a node hold a batch back until a later publisher has stored a message.
func TestUncertaintyEndsWithTheNextPublisher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].misbehave(func() verdict { return cutLate })
		old := publisher(t, c.dial(t, Options{}), PublisherOptions{GiveUpAfter: time.Second})
		if _, err := old.Publish(ctx, Message{Topic: "a", Payload: []byte("old")}).Wait(ctx); !errors.Is(err, ErrUncertain) {
			t.Fatalf("got %v, want %v", err, ErrUncertain)
		}
		c.nodes[0].misbehave(nil)
		next := publisher(t, c.dial(t, Options{}), PublisherOptions{Producer: old.Producer()})
		if last, err := next.Open(ctx); last != 0 || err != nil {
			t.Fatalf("Open: got %d, %v", last, err)
		}
		c.applyLate()
		if _, err := next.Publish(ctx, Message{Topic: "a", Payload: []byte("new")}).Wait(ctx); err != nil {
			t.Fatal(err)
		}
		c.applyLate()
		if !slices.Equal(c.payloads(), []string{"new"}) {
			t.Errorf("stored %q", c.payloads())
		}
	})
}

func TestStandbyFences(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		o := PublisherOptions{Producer: ProducerID{1}}
		m := Message{Topic: "a"}
		old := publisher(t, c.dial(t, Options{}), o)
		standby := publisher(t, c.dial(t, Options{}), o)
		for i, p := range []*Publisher{old, old, standby} {
			if ack, err := p.Publish(ctx, m).Wait(ctx); err != nil || ack != (Ack{Seq: uint64(i + 1)}) {
				t.Fatalf("message %d: got %+v, %v", i, ack, err)
			}
		}
		for _, kind := range []error{ErrUnpublished, ErrClosed} {
			if _, err := old.Publish(ctx, m).Wait(ctx); !errors.Is(err, ErrFenced) || !errors.Is(err, kind) {
				t.Errorf("got %v, want %v and %v", err, ErrFenced, kind)
			}
		}
	})
}

// TestThrottlingIsNoOutage lets a quota refuse a message for much longer than a publisher waits for a node.
func TestThrottlingIsNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(t, 2), Message{Topic: "a"}
		until := time.Now().Add(5 * defaultGiveUpTime)
		for _, n := range c.nodes {
			n.misbehave(func() verdict {
				if time.Now().Before(until) {
					return throttled
				}
				return take
			})
		}
		patient := publisher(t, c.dial(t, Options{}), PublisherOptions{}).Publish(ctx, m)
		// The limit falls between two attempts. During one, the outcome would be unknown.
		limited := PublisherOptions{GiveUpAfter: time.Minute + time.Nanosecond}
		_, err := publisher(t, c.dial(t, Options{}), limited).Publish(ctx, m).Wait(ctx)
		if !errors.Is(err, ErrThrottled) || !errors.Is(err, ErrUnpublished) || errors.Is(err, ErrUnavailable) {
			t.Errorf("with GiveUpAfter: got %v", err)
		}
		brief, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if _, err := patient.Wait(brief); !errors.Is(err, ErrThrottled) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("with a deadline: got %v", err)
		}
		if ack, err := patient.Wait(ctx); err != nil || ack.Seq != 1 {
			t.Errorf("without a limit: got %+v, %v", ack, err)
		}
	})
}

// lastNumber asks for the last number of a producer, without fencing it.
func lastNumber(c *Client, id ProducerID) (uint64, error) {
	r, err := api.NewStreamClient(c.Conn()).GetProducer(ctx, &api.GetProducerRequest{ProducerId: id[:]})
	return r.GetLastNumber(), err
}
