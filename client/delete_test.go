package client_test

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"chorale/client"
	"chorale/internal/topic"
	"chorale/node/choraletest"
)

// published is a message of the model in TestDeletionsAgainstModel.
type published struct {
	seq     uint64
	topic   string
	deleted bool
}

// returningReader reads a few messages at a time, each time with a new subscription on any node.
type returningReader struct {
	filter    string
	from      client.Start
	next      int    // index of the first message that it hasn't passed
	keptUntil uint64 // it has asked only for what the cluster keeps up to this seq
	gaps      []client.Expired
	read      map[uint64]bool
}

// TestDeletionsAgainstModel publishes, deletes and reads at random. A reader must get exactly the messages that are
// left, and be told of each deleted one that it hasn't read. A report that names a topic must be true.
func TestDeletionsAgainstModel(t *testing.T) {
	t.Parallel()
	cluster, random := choraletest.Start(t, choraletest.Nodes(3)), rand.New(rand.NewPCG(1, 2))
	var nodes []*client.Client
	for _, address := range cluster.Addresses() {
		c := sure(client.Dial([]string{address}, client.Options{Fixed: true}))
		defer c.Close()
		nodes = append(nodes, c)
	}
	pick := func(list ...string) string { return list[random.IntN(len(list))] }
	anyNode := func() *client.Client { return nodes[random.IntN(len(nodes))] }
	p := sure(cluster.Client().Publisher(client.PublisherOptions{}))
	var stream []published
	var readers []*returningReader
	for range 300 {
		switch step := random.IntN(10); {
		case step < 3:
			var unit []client.Message
			for range 1 + random.IntN(8) {
				unit = append(unit, client.Message{Topic: fmt.Sprint(pick("a", "b"), "/", random.IntN(12))})
			}
			first := sure(p.PublishAtomic(t.Context(), unit...).Wait(t.Context())).Seq
			for i, m := range unit {
				stream = append(stream, published{seq: first + uint64(i), topic: m.Topic})
			}
		case step == 3:
			filter := pick("a/1", "a/2", "b/1", "*/3", "*/4", "a/**")
			sure(anyNode().Admin().Delete(t.Context(), filter))
			for i, m := range stream {
				stream[i].deleted = m.deleted || topic.Covers(filter, m.topic)
			}
		case step == 4 || len(readers) == 0:
			r := &returningReader{filter: pick("**", "a/**", "a/1", "*/3"), from: client.AfterSeq(0), read: map[uint64]bool{}}
			if random.IntN(2) == 0 {
				r.from, r.keptUntil = client.First(), uint64(len(stream))
			}
			r.visit(t, anyNode(), stream, 1, true)
			readers = append(readers, r)
		default:
			readers[random.IntN(len(readers))].visit(t, anyNode(), stream, random.IntN(6), random.IntN(2) == 0)
		}
	}
	for _, r := range readers {
		r.visit(t, anyNode(), stream, len(stream)+1, true)
		r.check(t, stream)
	}
}

// visit reads up to n messages.
func (r *returningReader) visit(t *testing.T, c *client.Client, stream []published, n int, allowGaps bool) {
	o := client.SubscribeOptions{Filters: []string{r.filter}, From: r.from, UntilTip: true}
	if allowGaps {
		o.OnExpired = func(e client.Expired) { r.gaps = append(r.gaps, e) }
	}
	s := sure(c.Subscribe(t.Context(), o))
	defer s.Close()
	defer func() { r.from = client.Resume(s.Position()) }()
	for range n {
		got, err := s.Next(t.Context())
		i := slices.IndexFunc(stream[r.next:], func(m published) bool {
			return !m.deleted && topic.Covers(r.filter, m.topic)
		})
		switch {
		case errors.Is(err, client.ErrExpired) && !allowGaps, err == io.EOF && i < 0:
			return
		case err != nil || i < 0 || got.Seq != stream[r.next+i].seq:
			t.Fatalf("%s: got seq %d and %v, want the first one left of %v", r.filter, got.Seq, err, stream[r.next:])
		}
		r.next, r.read[got.Seq] = r.next+i+1, true
	}
}

func (r *returningReader) check(t *testing.T, stream []published) {
	reports := func(e client.Expired, m published) bool {
		return e.Cause == client.CauseDeleted && topic.Covers(e.Topic, m.topic) && e.After < m.seq && m.seq <= e.Last
	}
	missed := slices.DeleteFunc(slices.Clone(stream), func(m published) bool {
		return r.read[m.seq] || !topic.Covers(r.filter, m.topic)
	})
	for _, m := range missed {
		if m.seq > r.keptUntil && !slices.ContainsFunc(r.gaps, func(e client.Expired) bool { return reports(e, m) }) {
			t.Errorf("%s wasn't told of %+v", r.filter, m)
		}
	}
	for _, e := range r.gaps {
		if !strings.Contains(e.Topic, "*") && r.filter != e.Topic && r.filter != "*/3" &&
			!slices.ContainsFunc(missed, func(m published) bool { return reports(e, m) }) {
			t.Errorf("%s has a false alarm: %v", r.filter, e)
		}
	}
}

// TestDeletionSparesQuietSubscriber deletes too many topics to name each. The subscriber of one of them is waiting for
// a message, so it has missed nothing, however long ago its position last moved.
func TestDeletionSparesQuietSubscriber(t *testing.T) {
	t.Parallel()
	c := choraletest.Start(t).Client()
	p := sure(c.Publisher(client.PublisherOptions{}))
	s := sure(c.Subscribe(t.Context(), client.SubscribeOptions{Filters: []string{"a/quiet"}, From: client.Tip()}))
	defer s.Close()
	for range 5 {
		want := sure(p.Publish(t.Context(), client.Message{Topic: "a/quiet"}).Wait(t.Context())).Seq
		if got, err := s.Next(t.Context()); err != nil || got.Seq != want || got.Prev != 0 {
			t.Fatalf("got %+v, %v; want seq %d in a new topic", got, err, want)
		}
		for i := range 20 {
			sure(p.Publish(t.Context(), client.Message{Topic: fmt.Sprint("a/busy/", i)}).Wait(t.Context()))
		}
		sure(c.Admin().Delete(t.Context(), "a/**"))
	}
}

func sure[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
