package suite

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/node/choraletest"
)

// TestCatchUpNeedsNoKeepAlive catches up after messages that don't match, which wake no subscription by themselves. If
// each round waited for a keep-alive, the test would run out of time.
func TestCatchUpNeedsNoKeepAlive(t *testing.T) {
	t.Parallel()
	const rounds, limit = 150, 2 * time.Minute
	c := choraletest.Start(t)
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()

	get := func(path string) *http.Response {
		target := "http://" + c.HTTPAddresses()[0] + "/v1/" + path
		response := must.Get(http.DefaultClient.Do(must.Get(http.NewRequestWithContext(ctx, "GET", target, nil))))
		t.Cleanup(func() { response.Body.Close() })
		return response
	}
	type answer struct {
		Seq uint64
		ID  string `json:"subscription_id"`
	}

	for topic, where := range map[string]string{"other": "", "a": "size(payload) > 0"} {
		s := subscribe(t, c.Client(), client.SubscribeOptions{Filters: []string{"a"}, Where: where, From: client.Tip()})
		go s.Next(ctx)

		query := url.Values{"filter": {"a"}, "from": {"tip"}, "report_handled": {"true"}}
		if where != "" {
			query.Set("where", where)
		}
		events := json.NewDecoder(bufio.NewReader(get("messages?" + query.Encode()).Body))
		var opened, position, end answer
		must.OK(t, events.Decode(&opened))

		for range rounds {
			store(t, c.Client(), topic)
			must.OK(t, s.CatchUp(ctx))

			must.OK(t, json.NewDecoder(get("catch-up/"+opened.ID).Body).Decode(&end))
			for position.Seq < end.Seq {
				must.OK(t, events.Decode(&position))
			}
			if got := s.Position().Seq(); got == 0 || got != end.Seq {
				t.Fatalf("the Go client is at seq %d, and the stream ends at %d", got, end.Seq)
			}
		}
	}
}

// TestCatchUpWithBatches has many callers, whose own messages must be applied when their calls return.
func TestCatchUpWithBatches(t *testing.T) {
	t.Parallel()
	c := choraletest.Start(t).Client()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()

	var applied atomic.Uint64
	s := subscribe(t, c, client.SubscribeOptions{Filters: []string{"a"}})
	go func() {
		for b, err := s.NextBatch(ctx); err == nil; b, err = s.NextBatch(ctx) {
			time.Sleep(2 * time.Millisecond) // gives an early return the time to show
			for d := range b.All() {
				applied.Store(d.Seq)
			}
		}
	}()

	p := must.Get(c.Publisher(client.PublisherOptions{}))
	var callers sync.WaitGroup
	for range 20 {
		callers.Go(func() {
			for range 10 {
				ack, err := p.Publish(ctx, client.Message{Topic: "a"}).Wait(ctx)
				if err = errors.Join(err, s.CatchUp(ctx)); err != nil || applied.Load() < ack.Seq {
					t.Errorf("seq %d was acknowledged, and %d is applied: %v", ack.Seq, applied.Load(), err)
				}
			}
		})
	}
	callers.Wait()

	if err := s.CatchUp(t.Context()); !errors.Is(err, client.ErrInvalid) {
		t.Errorf("without a deadline: got %v", err)
	}
}

// TestCatchUpIsNeverStale has a subscription that stays on a node without a majority.
func TestCatchUpIsNeverStale(t *testing.T) {
	t.Parallel()
	c := choraletest.Start(t, choraletest.Nodes(2))
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()

	leader := c.Leader()
	only := must.Get(client.Dial(c.Addresses()[leader:leader+1], client.Options{Nodes: client.GivenOnly}))
	defer only.Close()
	s := subscribe(t, only, client.SubscribeOptions{Filters: []string{"a"}, AllowStale: true})
	go s.Next(ctx)
	must.OK(t, s.CatchUp(ctx))

	c.Kill(1 - leader)
	for stale := false; !stale; {
		stale = s.Stale() // the last round begins when the node knows that it is cut off
		short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		err := s.CatchUp(short)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			t.Fatalf("got %v", err)
		}
	}
}
