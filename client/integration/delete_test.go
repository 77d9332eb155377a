package integration

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/choraletest"
)

// published is a message or a deletion of the model in TestDeletionsAgainstModel.
type published struct {
	seq       uint64
	topic     string // or the filter of a deletion
	event     bool
	deletedAt uint64
}

// returningReader reads a few messages at a time, each time with a new subscription on any node.
type returningReader struct {
	filter    string
	from      client.Start
	passed    uint64
	keptUntil uint64 // it has asked only for what the cluster keeps up to this seq
}

// TestDeletionsAgainstModel publishes, deletes and reads at random. A reader must get exactly the messages that are
// left and the events, in order. With StopAtDeleted, it must pass no deleted message.
func TestDeletionsAgainstModel(t *testing.T) {
	t.Parallel()
	cluster, random := choraletest.Start(t, choraletest.Nodes(3)), rand.New(rand.NewPCG(1, 2))
	var nodes []*client.Client
	for _, address := range cluster.Addresses() {
		c := must.Get(client.Dial([]string{address}, client.Options{Nodes: client.GivenOnly}))
		defer c.Close()
		nodes = append(nodes, c)
	}
	pick := func(list ...string) string { return list[random.IntN(len(list))] }
	anyNode := func() *client.Client { return nodes[random.IntN(len(nodes))] }
	p := must.Get(cluster.Client().Publisher(client.PublisherOptions{}))
	var stream []published
	var readers []*returningReader
	for range 300 {
		switch step := random.IntN(10); {
		case step < 3:
			var messages []client.Message
			for range 1 + random.IntN(8) {
				messages = append(messages, client.Message{Topic: fmt.Sprint(pick("a", "b"), "/", random.IntN(12))})
			}
			first := must.Get(p.PublishAtomic(t.Context(), messages...).Wait(t.Context())).Seq
			for i, m := range messages {
				stream = append(stream, published{seq: first + uint64(i), topic: m.Topic})
			}
		case step == 3:
			filter := pick("a/1", "a/2", "b/1", "*/3", "*/4", "a/**")
			done := must.Get(admin.New(anyNode()).Delete(t.Context(), filter))
			for i, m := range stream {
				if !m.event && m.deletedAt == 0 && topic.Covers(filter, m.topic) {
					stream[i].deletedAt = done.Seq
				}
			}
			if done.Topics > 0 {
				stream = append(stream, published{seq: done.Seq, topic: filter, event: true})
			}
		case step == 4 || len(readers) == 0:
			r := &returningReader{filter: pick("**", "a/**", "a/1", "*/3"), from: client.AfterSeq(0)}
			if random.IntN(2) == 0 {
				r.from, r.keptUntil = client.First(), uint64(len(stream))
			}
			r.visit(t, anyNode(), stream, 1, false)
			readers = append(readers, r)
		default:
			readers[random.IntN(len(readers))].visit(t, anyNode(), stream, random.IntN(6), random.IntN(2) == 0)
		}
	}
	for _, r := range readers {
		r.visit(t, anyNode(), stream, len(stream)+1, false)
	}
}

// visit reads up to n messages, or batches if n is odd.
func (r *returningReader) visit(t *testing.T, c *client.Client, stream []published, n int, stop bool) {
	pass := func(seq uint64) {
		for _, m := range stream[r.passed:seq] {
			if topic.Overlap(r.filter, m.topic) && (m.deletedAt == 0 || stop && m.deletedAt > r.keptUntil) {
				t.Fatalf("%s has passed %+v", r.filter, m)
			}
		}
		r.passed = seq
	}
	take := func(got published) {
		pass(got.seq - 1)
		want := stream[r.passed]
		want.topic = topic.Intersect(r.filter, want.topic)
		if got != want {
			t.Fatalf("%s: got %+v, want %+v", r.filter, got, want)
		}
		r.passed++
	}
	var s *client.Subscription
	o := client.SubscribeOptions{Filters: []string{r.filter}, From: r.from, Until: client.AtTip(), StopAtDeleted: stop}
	o.OnDeleted = func(d client.Deletion) {
		take(published{seq: d.Seq, topic: d.Filter, event: true})
		if s.Position().Seq() != d.Seq-1 || d.Position().Seq() != d.Seq || !d.Exact {
			t.Errorf("%v: got the positions %v and %v", d, s.Position(), d.Position())
		}
	}
	s = must.Get(c.Subscribe(t.Context(), o))
	defer s.Close()
	var err error
	after := s.Position()
	for i := 0; i < n && err == nil; i++ {
		var messages []client.Delivery
		messages, after, err = nextMessages(t.Context(), s, n%2 == 1)
		for _, m := range messages {
			take(published{seq: m.Seq, topic: m.Topic})
		}
	}
	gap, _ := errors.AsType[*client.GapError](err)
	if err != nil && err != io.EOF && (!stop || gap == nil || gap.Cause != client.CauseDeleted) {
		t.Fatal(err)
	}
	pass(after.Seq())
	r.from = client.Resume(after)
}

// nextMessages returns the result of one read, and the position after it.
func nextMessages(ctx context.Context, s *client.Subscription, batch bool) ([]client.Delivery, client.Position, error) {
	if batch {
		b, err := s.NextBatch(ctx)
		if err != nil {
			return nil, s.Position(), err
		}
		return slices.Collect(b.All()), b.Position(), nil
	}
	d, err := s.Next(ctx)
	if err != nil {
		return nil, s.Position(), err
	}
	return []client.Delivery{d}, d.Position(), nil
}

// TestDeletionSparesQuietSubscriber deletes many topics at once. The subscriber of one of them is waiting for
// a message, so it has missed nothing, however long ago its position last moved.
func TestDeletionSparesQuietSubscriber(t *testing.T) {
	t.Parallel()
	c := choraletest.Start(t).Client()
	p := must.Get(c.Publisher(client.PublisherOptions{}))
	o := client.SubscribeOptions{Filters: []string{"a/quiet"}, From: client.Tip(), StopAtDeleted: true}
	s := must.Get(c.Subscribe(t.Context(), o))
	defer s.Close()
	for range 5 {
		want := must.Get(p.Publish(t.Context(), client.Message{Topic: "a/quiet"}).Wait(t.Context())).Seq
		if got, err := s.Next(t.Context()); err != nil || got.Seq != want || got.Prev != 0 {
			t.Fatalf("got %+v, %v; want seq %d in a new topic", got, err, want)
		}
		for i := range 20 {
			must.Get(p.Publish(t.Context(), client.Message{Topic: fmt.Sprint("a/busy/", i)}).Wait(t.Context()))
		}
		must.Get(admin.New(c).Delete(t.Context(), "a/**"))
	}
}
