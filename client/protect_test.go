package client

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"
)

// TestCallbackEndsItsGoroutine: the other callbacks are made, later messages are published,
// and Close returns.
func TestCallbackEndsItsGoroutine(t *testing.T) {
	c := newCluster(t, 1)
	p := publisher(t, c.dial(t, Options{}), PublisherOptions{})
	done := make(chan int, 100)
	for i := range 100 {
		if err := p.PublishFunc(ctx, Message{Topic: "a"}, func(_ Ack, err error) {
			if err != nil {
				t.Error(err)
			}
			done <- i
			if i%10 == 3 {
				runtime.Goexit()
			}
		}); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 100 {
		if got := <-done; got != i {
			t.Fatalf("callback %d came in place of %d", got, i)
		}
	}
	if err := p.Close(ctx); err != nil {
		t.Error(err)
	}
}

// TestNilCallbacks: callbacks may be nil.
func TestNilCallbacks(t *testing.T) {
	c := newCluster(t, 1)
	p := publisher(t, c.dial(t, Options{}), PublisherOptions{})
	if err := p.PublishFunc(ctx, Message{Topic: "a"}, nil); err != nil {
		t.Fatal(err)
	}
	if err := p.Flush(ctx); err != nil || len(c.payloads()) != 1 {
		t.Error(err, c.payloads())
	}
}

// TestOnWaitPanics: the caller of Subscribe can recover, and go on with the client.
func TestOnWaitPanics(t *testing.T) {
	c := newCluster(t, 1)
	cl := c.dial(t, Options{}, "dead")
	dead, err := Dial([]string{"127.0.0.1:1"}, Options{Nodes: GivenOnly, ConnectTimeout: -1})
	if err != nil {
		t.Fatal(err)
	}
	defer dead.Close()
	func() {
		defer func() {
			if r := recover(); r != "mine" {
				t.Errorf("recovered %v", r)
			}
		}()
		_, err := dead.Subscribe(ctx, SubscribeOptions{Filters: []string{"a"}, OnWait: func(Wait) { panic("mine") }})
		t.Errorf("no panic: %v", err)
	}()
	subscribe(t, cl, SubscribeOptions{Filters: []string{"a"}}).Close()
}

// TestClosedClient: every call on a closed client is ErrClosed.
func TestClosedClient(t *testing.T) {
	c := newCluster(t, 1)
	cl := c.dial(t, Options{})
	if _, err := statusOf(cl, ""); err != nil {
		t.Fatal(err)
	}
	cl.Close()
	_, status := statusOf(cl, "")
	_, named := statusOf(cl, cl.Addresses()[0])
	_, last := lastNumber(cl, ProducerID{1})
	_, subscription := cl.Subscribe(ctx, SubscribeOptions{Filters: []string{"a"}})
	_, publisher := cl.Publisher(PublisherOptions{})
	errs := map[string]error{
		"Status": status, "Status of one": named, "LastNumber": last, "Subscribe": subscription, "Publisher": publisher,
	}
	for _, err := range cl.Topics(ctx) {
		errs["Topics"] = err
	}
	for name, err := range errs {
		if !errors.Is(err, ErrClosed) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestNothingIsRemembered checks that a cancelled Flush and a finished wait leave no stale state.
func TestNothingIsRemembered(t *testing.T) {
	c := newCluster(t, 1)
	dead, err := Dial([]string{"127.0.0.1:1"}, Options{Nodes: GivenOnly, ConnectTimeout: -1})
	if err != nil {
		t.Fatal(err)
	}
	p := publisher(t, dead, PublisherOptions{})
	p.Publish(ctx, Message{Topic: "a"})
	for range 100 {
		ended, cancel := context.WithCancel(ctx)
		cancel()
		if err := p.Flush(ended); !errors.Is(err, context.Canceled) {
			t.Fatal(err)
		}
	}
	dead.Close()

	s := subscribe(t, c.dial(t, Options{}, "dead"), SubscribeOptions{Filters: []string{"a"}})
	s.fetcher.waits.fail(&nodeError{node: "node9", text: "refused"})
	s.fetcher.waits.serve("node9")
	short, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
	defer cancel()
	if _, err := s.Next(short); err == nil || strings.Contains(err.Error(), "node9") {
		t.Errorf("%v", err)
	}
}

// TestPublisherKeepsItsCluster: a publisher doesn't continue in another cluster.
func TestPublisherKeepsItsCluster(t *testing.T) {
	a, b := newCluster(t, 2), newCluster(t, 0)
	b.id = "c2"
	a.nodes[1].cluster = b
	cl := a.dial(t, Options{Nodes: GivenOnly})
	p := publisher(t, cl, PublisherOptions{})
	if _, err := p.Publish(ctx, Message{Topic: "a"}).Wait(ctx); err != nil {
		t.Fatal(err)
	}
	first, second := a.nodes[0], b
	if len(a.payloads()) == 0 {
		first, second = a.nodes[1], a
	}
	first.stop()
	if _, err := p.Publish(ctx, Message{Topic: "a"}).Wait(ctx); !errors.Is(err, ErrOtherCluster) ||
		!errors.Is(err, ErrUnpublished) && !errors.Is(err, ErrUncertain) {
		t.Errorf("in another cluster: %v", err)
	}
	if n := len(second.payloads()); n > 0 {
		t.Errorf("%d messages are in the other cluster", n)
	}
}

// TestCloseDuringFailover: Next returns ErrClosed, not the error of a context that the caller never cancelled.
func TestCloseDuringFailover(t *testing.T) {
	c := newCluster(t, 1)
	cl := c.dial(t, Options{})
	var all []*Subscription
	var waiting sync.WaitGroup
	for range 20 { // a select decides which error is returned
		waiting.Add(1)
		done := sync.OnceFunc(waiting.Done)
		all = append(all, subscribe(t, cl, SubscribeOptions{Filters: []string{"a"}, OnWait: func(Wait) { done() }}))
	}
	c.nodes[0].stop()
	waiting.Wait()
	for _, s := range all {
		time.AfterFunc(time.Millisecond, s.Close)
		if _, err := s.Next(ctx); !errors.Is(err, ErrClosed) {
			t.Fatalf("got %v, want ErrClosed", err)
		}
	}
}

// TestNothingAfterClose checks that a closed subscription doesn't return the messages that it has buffered.
func TestNothingAfterClose(t *testing.T) {
	c := newCluster(t, 1)
	for range 10 {
		c.store("a", "x")
	}
	s := subscribe(t, c.dial(t, Options{}), SubscribeOptions{Filters: []string{"a"}})
	if _, err := s.Next(ctx); err != nil {
		t.Fatal(err)
	}
	s.Close()
	if d, err := s.Next(ctx); !errors.Is(err, ErrClosed) {
		t.Errorf("got seq %d and error %v, want ErrClosed", d.Seq, err)
	}
}
