package suite

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/choraletest"
)

// store publishes one message to each topic, in one batch. The payload is empty.
func store(t *testing.T, c *client.Client, topics ...string) {
	t.Helper()
	p, err := c.Publisher(client.PublisherOptions{})
	must.OK(t, err)
	var messages []client.Message
	for _, name := range topics {
		messages = append(messages, client.Message{Topic: name})
	}
	_, err = p.PublishAtomic(t.Context(), messages...).Wait(t.Context())
	must.OK(t, err)
	must.OK(t, p.Close(t.Context()))
}

func subscribe(t *testing.T, c *client.Client, o client.SubscribeOptions) *client.Subscription {
	t.Helper()
	s, err := c.Subscribe(t.Context(), o)
	must.OK(t, err)
	t.Cleanup(s.Close)
	return s
}

// topicsOf reads a subscription to the tip, and returns the topics of its messages.
func topicsOf(t *testing.T, c *client.Client, o client.SubscribeOptions) (topics []string) {
	t.Helper()
	o.Until = client.AtTip()
	for d, err := range subscribe(t, c, o).Messages(t.Context()) {
		must.OK(t, err)
		topics = append(topics, d.Topic)
	}
	return topics
}

func same(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// httpEvent has the fields of an event that the tests look at.
type httpEvent struct {
	Event, Topic, Position, Message string
	SubscriptionID                  string `json:"subscription_id"`
}

// httpEvents starts a subscription over HTTP, and returns a function that reads the next event. That function skips
// "progress" and "epoch".
func httpEvents(t *testing.T, c *choraletest.Cluster, query string) func() httpEvent {
	t.Helper()
	web := http.Client{Timeout: patience}
	response, err := web.Get("http://" + c.HTTPAddresses()[0] + "/v1/messages?" + query)
	must.OK(t, err)
	t.Cleanup(func() { response.Body.Close() })
	lines := bufio.NewReader(response.Body)
	return func() httpEvent {
		t.Helper()
		for {
			var e httpEvent
			line, err := lines.ReadBytes('\n')
			must.OK(t, err)
			must.OK(t, json.Unmarshal(line, &e))
			if e.Event != "progress" && e.Event != "epoch" {
				return e
			}
		}
	}
}

// TestOnLive checks that the event comes once, between the messages from before and after the call to Subscribe.
func TestOnLive(t *testing.T) {
	t.Parallel()
	c := choraletest.Start(t)
	for i, test := range []struct {
		from   client.Start
		before []string // "other" doesn't match
		want   []string
	}{
		{client.First(), nil, nil}, // the stream is empty
		{client.First(), []string{"other"}, nil},
		{client.First(), []string{"a", "b"}, []string{"a", "b"}},
		{client.First(), []string{"a", "other"}, []string{"a"}},
		{client.Latest(), []string{"a", "b", "a", "other"}, []string{"b", "a"}},
		{client.Tip(), []string{"a"}, nil},
	} {
		for _, batches := range []bool{false, true} {
			root := fmt.Sprintf("%d-%v/", i, batches)
			for _, name := range test.before {
				if name != "other" {
					name = root + name
				}
				store(t, c.Client(), name)
			}
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			var got []string
			s := subscribe(t, c.Client(), client.SubscribeOptions{
				Filters: []string{root + "**"}, From: test.from, OnLive: func() {
					got = append(got, "live")
					store(t, c.Client(), root+"new", root+"last") // so the event must not need a newer message
				},
			})
			for !slices.Contains(got, "last") {
				if !batches {
					d, err := s.Next(ctx)
					must.OK(t, err)
					got = append(got, d.Topic[len(root):])
					continue
				}
				b, err := s.NextBatch(ctx)
				must.OK(t, err)
				for d := range b.All() {
					got = append(got, d.Topic[len(root):])
				}
			}
			same(t, got, append(test.want, "live", "new", "last")...)
		}
	}

	calls := 0
	s := subscribe(t, c.Client(), client.SubscribeOptions{
		Filters: []string{"none"}, Until: client.AtTip(), OnLive: func() { calls++ },
	})
	if _, err := s.Next(t.Context()); err != io.EOF || calls != 1 {
		t.Errorf("with AtTip: %d calls before %v", calls, err)
	}

	store(t, c.Client(), "web/old", "other")
	for query, want := range map[string][]string{
		"filter=web/**":          {"opened", "message", "live"},
		"filter=web/**&from=tip": {"opened", "live"},
		"filter=none":            {"opened", "live"},
	} {
		next := httpEvents(t, c, query+"&report_live=true")
		var got []string
		for range want {
			got = append(got, next().Event)
		}
		same(t, got, want...)
	}
}

// TestDeliveryPosition resumes after each message of a batch, when the subscription has long passed it.
func TestDeliveryPosition(t *testing.T) {
	t.Parallel()
	c := choraletest.Start(t).Client()
	topics := []string{"a/1", "a/2", "a/3"}
	store(t, c, topics...)
	for _, from := range []client.Start{client.First(), client.Latest(), client.FromTime(time.Unix(1, 0))} {
		b, err := subscribe(t, c, client.SubscribeOptions{Filters: []string{"a/**"}, From: from}).NextBatch(t.Context())
		must.OK(t, err)
		var kept []client.Delivery
		for d := range b.All() {
			kept = append(kept, d.Clone())
		}
		b.Release()
		for i, d := range kept {
			var p client.Position
			must.OK(t, p.UnmarshalText([]byte(d.Position().String())))
			same(t, topicsOf(t, c, client.SubscribeOptions{From: client.Resume(p)}), topics[i+1:]...)
		}
	}
}

// TestOnLiveAfterGap checks that a subscription reports its gaps before it counts as live.
func TestOnLiveAfterGap(t *testing.T) {
	t.Parallel()
	c := choraletest.Start(t).Client()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	store(t, c, "brief/a", "other")
	_, err := admin.New(c).SetRetention(ctx, admin.RetentionPolicy{Filter: "brief/**", MaxAge: 1})
	must.OK(t, err)
	wait.Until(ctx, pollEvery, func() bool {
		_, err := c.Get(ctx, "brief/a", client.GetOptions{})
		return errors.Is(err, client.ErrNoMessage)
	})
	var got []string
	var s *client.Subscription
	o := client.SubscribeOptions{
		Filters: []string{"brief/**"}, From: client.AfterSeq(0), OnLive: func() { got = append(got, "live"); s.Close() },
	}
	s = subscribe(t, c, o)
	if _, err := s.Next(ctx); !errors.Is(err, client.ErrExpired) || got != nil {
		t.Errorf("without OnExpired: got %q and %v", got, err)
	}
	got = nil
	o.OnExpired = func(client.Gap) { got = append(got, "gap") }
	s = subscribe(t, c, o)
	if _, err := s.Next(ctx); !errors.Is(err, client.ErrClosed) {
		t.Errorf("with OnExpired: got %v", err)
	}
	same(t, got, "gap", "live")
}
