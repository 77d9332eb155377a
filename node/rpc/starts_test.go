package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"

	"chorale/api"
	"chorale/client"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/raftfsm"
)

// These tests check where a reader begins in each subtree: it gets all that is stored there, or a gap.

// publishOne returns the seq of a new message.
func (p *past) publishOne(name string) uint64 {
	p.Publish("x", name)
	return p.State().End()
}

// expireBefore gives a subtree its own policy, which removes its messages before a seq.
func (p *past) expireBefore(filter string, seq uint64) {
	rule := retention.Rule{Filter: filter, Bytes: 1 << 50}
	must.Get(p.access.SetRetention(p.t.Context(), &api.SetRetentionRequest{
		Policy: &api.RetentionPolicy{Filter: filter, MaxBytes: uint64(rule.Bytes)},
	}))
	if !p.propose(raftfsm.Trim{Points: []raftfsm.RulePoint{{Rule: rule, Seq: seq}}}) {
		p.t.Fatalf("%s can't expire before seq %d", filter, seq)
	}
}

// publishTenants fills subtrees whose first message has expired, and returns the seqs of the others.
func (p *past) publishTenants(root string, count int) (kept []uint64) {
	for i := range count {
		tenant := fmt.Sprintf("%s/customer-%02d-0123456789abcdef", root, i)
		p.publishOne(tenant + "/log")
		kept = append(kept, p.publishOne(tenant+"/log"))
		p.expireBefore(tenant+"/**", kept[i])
	}
	return kept
}

// consume joins a group with one slot, and commits up to limit messages.
func (p *past) consume(o client.GroupOptions, limit int) (seqs []uint64, err error) {
	done := errors.New("done")
	err = p.c.JoinGroup(p.t.Context(), o, func(ctx context.Context, lease *client.Lease) error {
		sub, err := lease.Subscribe(ctx, client.SubscribeOptions{Until: client.AtTip()})
		if err != nil {
			return err
		}
		defer sub.Close()

		for len(seqs) < limit {
			d, err := sub.Next(ctx)
			if err == io.EOF {
				break
			} else if err != nil {
				return err
			}
			seqs = append(seqs, d.Seq)
			if err := lease.Commit(ctx, d.Position()); err != nil {
				return err
			}
		}
		return done
	})
	if errors.Is(err, done) {
		err = nil
	}
	return seqs, err
}

func (p *past) wantConsumed(o client.GroupOptions, limit int, want ...uint64) {
	p.t.Helper()
	if got, err := p.consume(o, limit); err != nil || !slices.Equal(got, want) {
		p.t.Fatalf("%s with %s: got %v and %v, want %v", o.Name, o.Filters, got, err, want)
	}
}

func (p *past) wantGap(o client.GroupOptions) {
	p.t.Helper()
	if got, err := p.consume(o, 1000); !errors.Is(err, client.ErrExpired) {
		p.t.Fatalf("%s with %s: got %v and %v, want a gap", o.Name, o.Filters, got, err)
	}
}

func TestAddedFilterStarts(t *testing.T) {
	t.Parallel()
	p := newPast(t, 0, nil)
	order := p.publishOne("shop/orders")
	position := must.Get(p.c.CreateGroup(t.Context(),
		client.GroupOptions{Name: "saved", Filters: []string{"shop/orders"}, From: client.Tip()})).Slots[0].Position
	old := []uint64{p.publishOne("shop/refunds/1"), p.publishOne("shop/refunds/1")}

	starts := map[string]struct {
		from client.Start
		want []uint64
	}{
		"first": {client.First(), old}, "seek": {client.First(), old}, "latest": {client.Latest(), old},
		"tip": {client.Tip(), nil}, "seq": {client.AfterSeq(old[0]), old[1:]}, "last": {client.Last(1), old[1:]},
		"position": {client.Resume(position), old},
	}
	handled := p.publishOne("shop/orders")
	for name := range starts {
		p.wantConsumed(client.GroupOptions{Name: name, Filters: []string{"shop/orders"}}, 9, order, handled)
	}

	waiting := p.publishOne("shop/orders")
	for name, c := range starts {
		o := client.GroupOptions{Name: name, Filters: []string{"shop/orders", "shop/refunds/**"}, From: c.from}
		if name == "seek" {
			must.Get(p.c.SetGroupFilters(t.Context(), name, o.Filters...))
			o.Filters = nil
		}
		p.wantConsumed(o, 9, append(slices.Clone(c.want), waiting)...)
		p.wantConsumed(o, 9)
	}
}

// TestGroupOfManySubtrees has more subtrees with their own policies than a position can list, or only a few. What has
// expired before a group asks for it is no gap, however often the group resumes. What expires later is one.
func TestGroupOfManySubtrees(t *testing.T) {
	t.Parallel()
	for _, tenants := range []int{2, 25} {
		p := newPast(t, 0, nil)
		archive := []uint64{p.publishOne("t/archive"), p.publishOne("t/archive"), p.publishOne("t/archive")}
		all := slices.Concat(archive, p.publishTenants("t", tenants))
		other := p.publishOne("other")

		var stopped []client.GroupOptions
		for _, way := range []string{"created", "sought", "added"} {
			for _, name := range []string{way, way + "-stopped"} {
				o := client.GroupOptions{Name: name, Filters: []string{"t/**"}}
				switch way {
				case "sought":
					must.Get(p.c.CreateGroup(t.Context(), client.GroupOptions{Name: name, Filters: o.Filters, From: client.Tip()}))
					must.Get(p.c.SeekGroup(t.Context(), name, client.First()))
				case "added":
					p.wantConsumed(client.GroupOptions{Name: name, Filters: []string{"other"}}, 9, other)
					o.Filters = append(o.Filters, "other")
				}

				if name != way {
					p.wantConsumed(o, 1, all[0])
					stopped = append(stopped, o)
					continue
				}
				for part := range slices.Chunk(all, 5) {
					p.wantConsumed(o, len(part), part...)
				}
				p.wantConsumed(o, 9)
			}
		}

		p.expireBefore("t/archive", archive[2])
		for _, o := range stopped {
			p.wantGap(o)
		}
	}
}

// TestWiderFilterHidesNoGap adds topics around those in which the group has lost a message.
func TestWiderFilterHidesNoGap(t *testing.T) {
	t.Parallel()
	p := newPast(t, 0, nil)
	p.publishOne("t/other")
	first := p.publishOne("t/own/1")
	p.wantConsumed(client.GroupOptions{Name: "g", Filters: []string{"t/own/**"}}, 1, first)

	p.publishOne("t/own/1")
	p.expireBefore("t/**", p.publishOne("t/own/1"))
	p.wantGap(client.GroupOptions{Name: "g", Filters: []string{"t/**"}})
}

// TestShortPositionHidesNoGap resumes as a client of the HTTP API does.
func TestShortPositionHidesNoGap(t *testing.T) {
	t.Parallel()
	p := newPast(t, 0, nil)
	archive := []uint64{p.publishOne("t/archive"), p.publishOne("t/archive"), p.publishOne("t/archive")}
	p.publishTenants("t", 25)

	q := &api.SubscribeRequest{Filters: []string{"t/**"}, UntilTip: true, AllowGaps: true}
	read := func() (messages []*api.Delivery, gaps []string) {
		stream := must.Get(api.NewMessagesClient(p.conn).Read(t.Context(), q))
		for r, err := stream.Recv(); err != io.EOF; r, err = stream.Recv() {
			must.OK(t, err)
			messages = append(messages, r.Messages...)
			for _, gap := range r.Expired {
				gaps = append(gaps, gap.Topic)
			}
		}
		return messages, gaps
	}

	messages, gaps := read()
	must.Equal(t, len(gaps), 0)
	p.expireBefore("t/archive", archive[2])
	q.Start = &api.SubscribeRequest_Position{Position: messages[0].Position}
	if _, gaps = read(); !slices.Contains(gaps, "t/archive") {
		t.Errorf("the gaps %v lack t/archive", gaps)
	}
}
