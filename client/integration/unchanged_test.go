package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"chorale/client"
	"chorale/node/choraletest"
)

func TestUnchanged(t *testing.T) {
	ctx, c := t.Context(), choraletest.Start(t).Client()
	p, err := c.Publisher(client.PublisherOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close(ctx)
	guarded := func(topic string, since uint64, filters ...string) client.Message {
		return client.Message{Topic: topic, Unchanged: &client.Unchanged{Filters: filters, Since: since}}
	}
	want := func(err error, want client.ChangedError) {
		t.Helper()
		if got, ok := errors.AsType[*client.ChangedError](err); !ok || *got != want {
			t.Errorf("got %v, want %v", err, &want)
		}
	}

	// Two bookings compete for each seat. They have more filters than fit into a batch.
	var results []*client.Result
	for i := range 100 {
		seat := fmt.Sprintf("seats/%d/", i/2)
		results = append(results, p.Publish(ctx, guarded(fmt.Sprint(seat, i), 0, seat+"*")))
	}
	var last client.Ack
	for pair := range slices.Chunk(results, 2) {
		if last, err = pair[0].Wait(ctx); err != nil {
			t.Fatal(err)
		}
		_, err := pair[1].Wait(ctx)
		want(err, client.ChangedError{Seq: last.Seq})
	}

	for _, filters := range [][]string{nil, {"a//b"}, slices.Repeat([]string{"a/*"}, 17)} {
		if _, err := p.Publish(ctx, guarded("t", 0, filters...)).Wait(ctx); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("%v: got %v", filters, err)
		}
	}

	var many []client.Message
	for i := range 4097 {
		many = append(many, client.Message{Topic: fmt.Sprint("many/", i)})
	}
	p.PublishAtomic(ctx, many...)
	_, err = p.PublishAtomic(ctx, client.Message{Topic: "t"}, guarded("t", 0, "many/*/none")).Wait(ctx)
	want(err, client.ChangedError{Index: 1, TooOld: true})

	// The outputs of a commit can have conditions, too.
	o := client.GroupOptions{Name: "g", Filters: []string{"seats/**"}, From: client.First()}
	err = c.JoinGroup(ctx, o, func(ctx context.Context, lease *client.Lease) error {
		s, err := lease.Subscribe(ctx, client.SubscribeOptions{})
		if err != nil {
			return err
		}
		defer s.Close()
		d, err := s.Next(ctx)
		if err != nil {
			return err
		}
		want(lease.Commit(ctx, d.Position(), guarded("t", 1, "seats/**")), client.ChangedError{Seq: last.Seq})
		want(lease.Commit(ctx, d.Position(), guarded("t", 0, "many/*/none")), client.ChangedError{TooOld: true})
		return lease.Commit(ctx, d.Position(), guarded("t", last.Seq, "seats/**"))
	})
	if _, missing := c.Get(ctx, "t", client.GetOptions{}); err != nil || missing != nil {
		t.Error(err, missing)
	}
}
