package client

import (
	"context"
	"errors"
	"net"
	"reflect"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// These tests check documented behavior of options that no other test covers.

// TestMaxBytes: an atomic batch that is larger than MaxBytes is published alone.
func TestMaxBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		var paused atomic.Bool
		c.nodes[0].onBatch = func() verdict {
			for paused.Load() {
				time.Sleep(time.Second)
			}
			return take
		}
		p := publisher(t, c.dial(t, Options{StallAfter: time.Hour}), PublisherOptions{MaxBytes: 1000})
		for _, size := range []int{1, 5000, 5000, 1} {
			paused.Store(true)
			r := p.Publish(ctx, Message{Topic: "a", Payload: make([]byte, size)})
			if size > 1000 { // it leaves no room
				short, cancel := context.WithTimeout(ctx, time.Minute)
				if _, err := p.Publish(short, Message{Topic: "a"}).Wait(ctx); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("beside an atomic batch of %d bytes: %v", size, err)
				}
				cancel()
			}
			paused.Store(false)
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
			if _, err := r.Wait(ctx); !errors.Is(err, want) || !errors.Is(err, ErrUnavailable) ||
				time.Since(begin) != 2*time.Minute {
				t.Errorf("message %d after %v: %v, want %v", i, time.Since(begin), err, want)
			}
		}
	})
}

// TestFullBatchesInFlight checks that full batches are sent while smaller ones would wait, but only up to their limit.
func TestFullBatchesInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].onBatch = func() verdict { return mute }
		p := publisher(t, c.dial(t, Options{StallAfter: time.Hour}), PublisherOptions{})
		var results []*Result
		for range fullBatchesInFlight + 2 {
			results = append(results, p.Publish(ctx, Message{Topic: "a", Payload: make([]byte, batchBytes)}))
		}

		for i, r := range results {
			_, err := r.Wait(ctx)
			if wasSent := errors.Is(err, ErrUncertain); wasSent != (i < fullBatchesInFlight) {
				t.Errorf("batch %d: %v", i, err)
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
	for _, size := range []int{0, 1, 4 << 10, 4 << 20, 32 << 20} {
		subscribe(t, c.dial(t, Options{}), SubscribeOptions{Filters: []string{"a"}, BatchBytes: size}).Close()
		if got := asked.Load(); int(got) != size {
			t.Errorf("BatchBytes %d: the node is asked for %d", size, got)
		}
	}
	for _, size := range []int{-1, 32<<20 + 1} {
		if _, err := c.dial(t, Options{}).Subscribe(ctx,
			SubscribeOptions{Filters: []string{"a"}, BatchBytes: size}); !errors.Is(err, ErrInvalid) {
			t.Errorf("BatchBytes %d: %v", size, err)
		}
	}
}

// TestOptionsReachRequest sets one field of SubscribeOptions at a time, so it also covers those that are added later.
func TestOptionsReachRequest(t *testing.T) {
	examples := map[reflect.Type]any{}
	for _, v := range []any{true, 1, "b", []string{"b"}, Tip(), AtSeq(1), SkipOnError} {
		examples[reflect.TypeOf(v)] = v
	}
	plain := SubscribeOptions{Filters: []string{"a"}}
	without, _, err := plain.request()
	if err != nil {
		t.Fatal(err)
	}

	for _, field := range reflect.VisibleFields(reflect.TypeOf(plain)) {
		if !field.IsExported() || field.Type.Kind() == reflect.Func { // callbacks stay in the client
			continue
		}
		example, ok := examples[field.Type]
		if !ok {
			t.Fatalf("%s: add an example of the type %s", field.Name, field.Type)
		}

		o := plain
		reflect.ValueOf(&o).Elem().FieldByIndex(field.Index).Set(reflect.ValueOf(example))
		if with, _, err := o.request(); err != nil {
			t.Errorf("%s: %v", field.Name, err)
		} else if proto.Equal(with, without) {
			t.Errorf("%s doesn't reach the node: pass it on in SubscribeOptions.request", field.Name)
		}
	}
}

// TestGivenOnly: with GivenOnly, the other nodes of the cluster are never used.
func TestGivenOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.members = []*api.MemberStatus{member("node0", "node0"), member("node1", "node1")}
		p := publisher(t, dialFirst(t, Options{Nodes: GivenOnly}, c), PublisherOptions{GiveUpAfter: time.Minute})
		if _, err := p.Publish(ctx, Message{Topic: "a"}).Wait(ctx); err != nil {
			t.Fatal(err)
		}
		c.nodes[0].stop()
		if _, err := p.Publish(ctx, Message{Topic: "a"}).Wait(ctx); !errors.Is(err, ErrUnavailable) {
			t.Errorf("without the given node: %v", err)
		}
	})
}

// TestConnectTimeout: the client's own timeouts don't count as answers.
func TestConnectTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		drop := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		for _, call := range []string{"publish", "subscribe", "ask and subscribe"} {
			c, err := Dial([]string{"passthrough:///hole"}, Options{
				ConnectTimeout: 5 * time.Second, StallAfter: 100 * time.Millisecond, DialOptions: []grpc.DialOption{drop},
			})
			if err != nil {
				t.Fatal(err)
			}
			if call == "ask and subscribe" {
				lastNumber(c, ProducerID{1})
			}
			short, cancel := context.WithTimeout(ctx, time.Minute)
			begin := time.Now()
			if call == "publish" {
				_, err = publisher(t, c, PublisherOptions{}).Publish(ctx, Message{Topic: "a"}).Wait(short)
			} else {
				_, err = c.Subscribe(short, SubscribeOptions{Filters: []string{"a"}})
			}
			if took := time.Since(begin); !errors.Is(err, ErrUnavailable) || took < 5*time.Second ||
				took > 5*time.Second+2*pendingEvery+connectGrace {
				t.Errorf("%s after %v: %v", call, took, err)
			}
			cancel()
			c.Close()
		}
	})
}

// TestConnectTimeoutAfterAnAnswer: once a node has accepted a subscription, the limit no longer applies.
func TestConnectTimeoutAfterAnAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := subscribe(t, c.dial(t, Options{ConnectTimeout: time.Second}), SubscribeOptions{Filters: []string{"**"}})
		c.nodes[0].stop()
		time.Sleep(time.Minute)
		c.nodes[0].start()
		c.fill(1)
		if _, err := s.Next(ctx); err != nil {
			t.Error(err)
		}
	})
}

func TestPublisherOptionRanges(t *testing.T) {
	c := newCluster(t, 1).dial(t, Options{})
	for want, list := range map[error][]PublisherOptions{
		nil:        {{FirstNumber: 1}, {FirstNumber: 2, Producer: ProducerID{1}}, {MaxMessages: 1}, {MaxMessages: 16_384}},
		ErrInvalid: {{FirstNumber: 2}, {MaxMessages: -1}, {MaxMessages: 16_385}},
	} {
		for _, o := range list {
			if _, err := c.Publisher(o); !errors.Is(err, want) {
				t.Errorf("%+v: %v, want %v", o, err, want)
			}
		}
	}
}

// TestDefaultLimits: Publish blocks after 16,384 messages or 32 MiB.
func TestDefaultLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for size, want := range map[int]int{0: 16_384, 1<<20 - 1000: 32} {
			p := publisher(t, newCluster(t, 0).dial(t, Options{}, "dead"), PublisherOptions{})
			short, cancel := context.WithTimeout(ctx, time.Second)
			m, got := Message{Topic: "a", Payload: make([]byte, size)}, 0
			for got <= want && p.PublishFunc(short, m, nil) == nil {
				got++
			}
			cancel()
			if got != want {
				t.Errorf("accepted %d messages of %d bytes, want %d", got, size, want)
			}
		}
	})
}

// TestFlushReportsALimit: a feed that only checks Flush or Close learns of a row that has taken a number in vain.
func TestFlushReportsALimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for kind, want := range map[api.Outcome_Kind]error{
			api.Outcome_STORAGE_FULL: ErrStorageFull, api.Outcome_TOO_MANY_TOPICS: ErrTooManyTopics,
			api.Outcome_CONDITION_FAILED: nil,
		} {
			c := newCluster(t, 1)
			c.refusal = kind
			p := publisher(t, c.dial(t, Options{}), PublisherOptions{Producer: ProducerID{1}})
			p.Publish(ctx, Message{Topic: "a"})
			if first, second := p.Flush(ctx), p.Close(ctx); first != want || second != nil {
				t.Errorf("%v: Flush: %v; Close: %v", kind, first, second)
			}
		}
	})
}

// TestClientRefusal: a message that the client itself refuses ends the publisher only with StopOnInvalid or Producer.
func TestClientRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, test := range []struct {
			options PublisherOptions
			later   error
			closed  error
			stored  int
		}{
			{PublisherOptions{}, nil, nil, 2}, {PublisherOptions{StopOnInvalid: true}, ErrClosed, ErrInvalid, 1},
			{PublisherOptions{Producer: ProducerID{1}}, ErrClosed, ErrInvalid, 1},
		} {
			c := newCluster(t, 1)
			p := publisher(t, c.dial(t, Options{}), test.options)
			results := []*Result{
				p.Publish(ctx, Message{Topic: "a"}), p.Publish(ctx, Message{Topic: "a//b"}), p.Publish(ctx, Message{Topic: "a"}),
			}
			for i, want := range []error{nil, ErrInvalid, test.later} {
				if _, err := results[i].Wait(ctx); !errors.Is(err, want) {
					t.Errorf("%+v: message %d: %v, want %v", test.options, i, err, want)
				}
			}
			if err := p.Close(ctx); !errors.Is(err, test.closed) || len(c.payloads()) != test.stored {
				t.Errorf("%+v: %d stored: %v", test.options, len(c.payloads()), err)
			}
		}
	})
}
