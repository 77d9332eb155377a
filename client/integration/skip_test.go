package integration

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/wait"
)

func (s *shop) untilGroup(what string, holds func(client.Group) bool) (g client.Group) {
	s.t.Helper()
	if !wait.Until(s.ctx, 10*time.Millisecond, func() bool {
		g, _ = s.c.Group(s.ctx, "billing", client.DescribeOptions{Lag: true})
		return g.Lag != nil && holds(g)
	}) {
		s.t.Fatalf("never true: %s", what)
	}
	return g
}

// TestSkipAfterLayoutChanges lets one message hang through two changes of the layout and a rollback.
func TestSkipAfterLayoutChanges(t *testing.T) {
	s := newShop(t)
	s.order(0, 50)
	p, err := s.c.Publisher(client.PublisherOptions{})
	s.must(err)
	p.Publish(s.ctx, client.Message{Topic: "orders/3/bad"})
	s.must(p.Close(s.ctx))
	bad := s.read("orders/3/bad", 1)[0].Seq
	handle := func(ctx context.Context, in client.Input) ([]client.Message, error) {
		if in.Seq == bad {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return copyOrder(ctx, in)
	}
	stop := func() error { return nil }
	for i, slots := range []int{4, 7, 2, 4} {
		s.order(50+50*i, 100+50*i)
		stopNext := s.start(s.c, billing(slots), handle)
		s.must(stop())
		stop = stopNext
		s.untilGroup("only one slot waits", func(g client.Group) bool {
			waits := func(slot client.GroupSlot) bool { return slot.Lag.Messages.High > 0 && slot.Lag.OldestSeq != bad }
			return len(g.Slots) == slots && !slices.ContainsFunc(g.Slots, waits)
		})
	}
	for _, again := range []bool{false, true} {
		got, err := s.c.Skip(s.ctx, "billing", client.Skip{Seq: bad})
		if err != nil || got.Duplicate != again {
			t.Fatalf("got %+v, %v", got, err)
		}
	}
	s.untilGroup("no lag", func(g client.Group) bool { return g.Lag.Messages.High == 0 && len(g.Skips) == 1 })
	s.wantCopies(250)
	for _, seq := range []uint64{0, bad - 1, bad + 1, 1 << 40} {
		if _, err := s.c.PreviewSkip(s.ctx, "billing", seq); !errors.Is(err, client.ErrRefused) {
			t.Errorf("seq %d: got %v", seq, err)
		}
	}
}

func TestSkipOfAnEventNamesAllItsSlots(t *testing.T) {
	s := newShop(t)
	o := quiet(16)
	o.OnDeleted = func(_ context.Context, d client.Deletion) error {
		if d.Matches("orders/3/x") {
			return errors.New("down")
		}
		return nil
	}
	s.put("orders/1", "error") // this slot doesn't reach the event
	s.start(s.c, o, misbehave)
	s.blockedBy("an error")
	_, eraseErr := admin.New(s.c).EraseForgotten(s.ctx, "orders/*/x")
	s.must(eraseErr)
	if got, err := s.c.PreviewSkip(s.ctx, "billing", s.blockedBy("deletion").Seq); err != nil || len(got.Slots) < 2 {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestErasureNamesAGroupThatPassedItsEvent(t *testing.T) {
	s := newShop(t)
	o := quiet(1)
	o.OnDeleted = func(context.Context, client.Deletion) error { return errors.New("down") }
	s.start(s.c, o, copyOrder)
	s.groupUntil("a member", func(g client.Group) bool { return len(g.Members) == 1 })
	for _, how := range []string{"skip", "seek"} {
		done, err := admin.New(s.c).EraseForgotten(s.ctx, "orders/"+how)
		s.must(err)
		if how == "skip" {
			_, err = s.c.Skip(s.ctx, "billing", client.Skip{Seq: done.Seq})
		} else {
			_, err = s.c.SeekGroup(s.ctx, "billing", client.Tip())
		}
		s.must(err)
		b, err := admin.New(s.c).Erasure(s.ctx, done.Erasure)
		if !slices.ContainsFunc(b.GetGroups(), func(g *api.ErasureGroup) bool { return g.State == api.ErasureGroup_KEEPS }) {
			t.Errorf("after a %s: got %+v, %v", how, b, err)
		}
	}
}

func TestSkipOfReportedFailures(t *testing.T) {
	s := newShop(t)
	s.order(0, 3)
	o := billing(1).Group
	for _, f := range []client.Failure{{Seq: 2}, {Seq: 2, Gap: true}} {
		f.Reason = "a\x1bb"
		s.must(s.c.JoinGroup(s.ctx, o, func(ctx context.Context, lease *client.Lease) error { return lease.Fail(ctx, f) }))
		preview, err := s.c.PreviewSkip(s.ctx, o.Name, 0)
		s.must(err)
		got, err := s.c.Skip(s.ctx, o.Name, preview.Skip)
		if err != nil || got.Duplicate || (got.GapThrough != 0) != f.Gap || got.Reason != "a b" {
			t.Fatalf("%+v: got %+v, %v", f, got, err)
		}
	}
}
