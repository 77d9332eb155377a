package integration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"chorale/api"
	"chorale/client"
	"chorale/internal/must"
)

// TestOutputsNeedAPositionAfterTheirInputs commits outputs with each kind of position. With one that is before the
// input in hand, the next owner would store that input's outputs again.
func TestOutputsNeedAPositionAfterTheirInputs(t *testing.T) {
	s := newShop(t)
	commit := func(lease *client.Lease, p client.Position, payload string) error {
		return lease.Commit(s.ctx, p, client.Message{Topic: "out", Payload: []byte(payload)})
	}
	wantStored := func(lease *client.Lease, p client.Position, what string) {
		if err := commit(lease, p, what); err != nil {
			t.Errorf("%s: %v", what, err)
		}
	}
	wantRefused := func(lease *client.Lease, p client.Position, what string) {
		var parsed client.Position
		if err := parsed.UnmarshalText([]byte(p.String())); err != nil {
			t.Error(err)
		}
		for _, p := range []client.Position{p, parsed} {
			err := commit(lease, p, "twice")
			if !errors.Is(err, client.ErrInvalid) || !strings.Contains(err.Error(), "Delivery.Position") {
				t.Errorf("%s: got %v, want a refusal that names the right call", what, err)
			}
		}
	}

	s.order(0, 5)
	s.must(s.c.JoinGroup(s.ctx, billing(1).Group, func(ctx context.Context, lease *client.Lease) error {
		sub := must.Get(lease.Subscribe(ctx, client.SubscribeOptions{}))
		defer sub.Close()
		first, second := must.Get(sub.Next(ctx)), must.Get(sub.Next(ctx))
		behind := sub.Position()
		wantRefused(lease, behind, "after Next")
		wantStored(lease, first.Position(), "ahead") // the same seq, for a program that reads ahead

		must.Get(sub.Next(ctx))
		wantRefused(lease, behind, "after a later Next")
		if err := lease.Commit(ctx, sub.Position()); err != nil {
			t.Errorf("without outputs: %v", err)
		}

		other := must.Get(s.c.Subscribe(ctx, client.SubscribeOptions{From: client.Resume(second.Position())}))
		defer other.Close()
		must.Get(other.Next(ctx))
		batch := must.Get(other.NextBatch(ctx))
		wantRefused(lease, other.Position(), "after NextBatch of another subscription")
		wantStored(lease, batch.Position(), "batch")
		return nil
	}))

	s.put("orders/deleted", "")
	s.must(s.c.JoinGroup(s.ctx, billing(1).Group, func(ctx context.Context, lease *client.Lease) error {
		sub := must.Get(lease.Subscribe(ctx, client.SubscribeOptions{Until: client.AtTip()}))
		defer sub.Close()
		for range sub.Messages(ctx) {
		}
		wantStored(lease, sub.Position(), "end")

		reading, stop := context.WithCancel(ctx)
		defer stop()
		o := client.SubscribeOptions{From: client.Resume(sub.Position())}
		o.OnDeleted = func(d client.Deletion) {
			wantRefused(lease, sub.Position(), "in OnDeleted")
			wantStored(lease, d.Position(), "deletion")
			stop()
		}
		sub = must.Get(s.c.Subscribe(ctx, o))
		defer sub.Close()
		s.eraseNow("orders/deleted")
		for range sub.Messages(reading) {
		}
		return nil
	}))
	s.wantPayloads("out", "ahead batch end deletion")
}

// TestOutputsOfEventsWithOneSeq deletes topics of two filters at once, which gives two events with the same seq. No
// position lies between them, so only the second one's position covers the outputs of the first.
func TestOutputsOfEventsWithOneSeq(t *testing.T) {
	s := newShop(t)
	s.put("users/1/cart", "")
	s.put("users/1/profile", "")
	group := client.GroupOptions{Name: "g", Filters: []string{"users/*/cart", "users/*/profile"}, Slots: 1}

	var results []error
	s.must(s.c.JoinGroup(s.ctx, group, func(ctx context.Context, lease *client.Lease) error {
		reading, stop := context.WithCancel(ctx)
		defer stop()
		commit := func(d client.Deletion) {
			results = append(results, lease.Commit(ctx, d.Position(), client.Message{Topic: "out"}))
			if len(results) == 2 {
				stop()
			}
		}
		sub := must.Get(lease.Subscribe(ctx, client.SubscribeOptions{OnDeleted: commit}))
		defer sub.Close()
		must.Get(sub.Next(ctx))
		must.Get(sub.Next(ctx))

		s.eraseNow("users/1/**")
		for range sub.Messages(reading) {
		}
		return nil
	}))
	if len(results) != 2 || !errors.Is(results[0], client.ErrInvalid) || results[1] != nil {
		t.Errorf("the commits returned %v, want a refusal and a success", results)
	}
}

// TestAMovedSlotIsNoBadMessage commits by hand under the lease of Consume. That ends Consume, and blames no input.
func TestAMovedSlotIsNoBadMessage(t *testing.T) {
	s := newShop(t)
	from := client.AfterSeq(s.put("other", ""))
	sub := must.Get(s.c.Subscribe(s.ctx, client.SubscribeOptions{Filters: []string{"orders/**"}, From: from}))
	defer sub.Close()
	s.order(0, 1)

	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	o := billing(1)
	o.OnFailure = func(in client.Input, err error) {
		t.Errorf("message %d is blamed: %v", in.Seq, err)
		cancel()
	}

	err := s.c.Consume(ctx, o, func(ctx context.Context, in client.Input) ([]client.Message, error) {
		q := &api.CommitRequest{Group: "billing", Lease: in.Lease, Position: sub.Position().String()}
		must.Get(api.NewGroupsClient(s.c.Conn()).Commit(ctx, q))
		return copyOrder(ctx, in)
	})
	if api.Reason(err) != api.ReasonPositionDiffers {
		t.Errorf("got %v, want %s", err, api.ReasonPositionDiffers)
	}
}

// TestNoErrorOfAHandlerEndsConsume returns the errors with which the consumer's own work can end.
func TestNoErrorOfAHandlerEndsConsume(t *testing.T) {
	s := newShop(t)
	failures := []error{
		context.Canceled, context.DeadlineExceeded, io.EOF,
		client.ErrLeaseLost, client.ErrClosed, client.ErrNoGroup, client.ErrExpired,
	}
	s.order(0, len(failures))

	next := 0
	o := billing(1)
	o.OnFailure = func(client.Input, error) { next++ }
	stop := s.start(s.c, o, func(ctx context.Context, in client.Input) ([]client.Message, error) {
		if in.Attempt == 1 {
			return nil, fmt.Errorf("another client: %w", failures[next])
		}
		return copyOrder(ctx, in)
	})
	s.wantCopies(len(failures))
	s.must(stop())
}

// TestABatchHandlerMayChangeItsInputs overwrites all inputs of a batch, and fails. Its halves get the stored messages.
func TestABatchHandlerMayChangeItsInputs(t *testing.T) {
	s := newShop(t)
	s.order(0, 20)

	ctx, cancel := context.WithCancel(s.ctx)
	ended := make(chan error, 1)
	handle := func(_ context.Context, inputs []client.Input) (outputs [][]client.Message, err error) {
		for _, in := range inputs {
			outputs = append(outputs, []client.Message{{Topic: "out", Payload: bytes.Clone(in.Payload)}})
			clear(in.Payload)
		}
		if len(inputs) > 2 {
			return nil, errors.New("too many")
		}
		return outputs, nil
	}
	go func() { ended <- s.c.ConsumeBatches(ctx, billing(1), handle) }()

	s.wantCopies(20)
	cancel()
	s.must(<-ended)
}
