package service

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/internal/wait"
	"chorale/node/service/servicetest"
)

// leased joins a group with one slot, and returns the lease and the first messages.
func (r *rig) leased(s *Caller, config *api.GroupConfig) (*api.SlotEvent, []*api.Delivery) {
	var lease *api.SlotEvent
	for stream := open(r, JoinGroup, s, &api.JoinGroupRequest{Group: config, Deliver: true}); ; {
		response := must.Get(stream.Recv())
		if response.Event.GetKind() == api.SlotEvent_LEASED {
			lease = response.Event
		}
		if response.Delivered != nil {
			return lease, response.Delivered.Read.Messages
		}
	}
}

func TestNodeDeliversEachSlot(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	want := map[uint32][]string{}
	for i := range 60 {
		name := fmt.Sprintf("a/%d/%d", i%20, i)
		r.Publish("", name, "b")
		slot := uint32(topic.SlotOf(name, 4, 2))
		want[slot] = append(want[slot], name)
	}
	config := &api.GroupConfig{Name: "g", Filters: []string{"a/**"}, Slots: 4, KeyLevels: 2}
	stream := open(r, JoinGroup, r.root, &api.JoinGroupRequest{Group: config, Deliver: true})
	leases := map[uint32]uint64{}
	for left := 60; left > 0; {
		response := must.Get(stream.Recv())
		if e := response.Event; e != nil {
			leases[e.Slot.Number] = e.Lease
		}
		for _, m := range response.Delivered.GetRead().GetMessages() {
			d := response.Delivered
			if d.Lease != leases[d.Slot] || len(want[d.Slot]) == 0 || m.Topic != want[d.Slot][0] {
				t.Fatalf("slot %d with lease %d got %s; want lease %d and %q",
					d.Slot, d.Lease, m.Topic, leases[d.Slot], want[d.Slot])
			}
			want[d.Slot] = want[d.Slot][1:]
			left--
		}
	}
}

// TestRefusedCommitsStoreNothing also checks that the position stays, so that no input is skipped.
func TestRefusedCommitsStoreNothing(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	worker := r.token(r.root, "worker", &api.Rights{Publish: []string{"a/**"}, Subscribe: []string{"in"}})
	blind := r.token(r.root, "blind", &api.Rights{Publish: []string{"a/**"}})
	r.Publish("", "in")
	lease, inputs := r.leased(worker, &api.GroupConfig{Name: "a/g", Filters: []string{"in"}})
	position := func(edit func(*verify.Position)) func(*api.CommitRequest) {
		p := must.Get(verify.ParsePosition(inputs[0].Position))
		edit(&p)
		return func(q *api.CommitRequest) { q.Position = p.String() }
	}
	commit := func(s *Caller, edit func(*api.CommitRequest)) (*api.CommitResponse, error) {
		q := &api.CommitRequest{
			Group: "a/g", Lease: lease.Lease, Position: inputs[0].Position, AfterSeq: &lease.Seq,
			Messages: []*api.Message{{Topic: "a/out"}, {Topic: "a/out"}},
		}
		edit(q)
		return Commit.Do(t.Context(), s, q)
	}
	for what, c := range map[string]struct {
		edit func(*api.CommitRequest)
		want Kind
	}{
		"foreign output":  {func(q *api.CommitRequest) { q.Messages[1].Topic = "b" }, Denied},
		"register":        {func(q *api.CommitRequest) { q.Messages[1].Topic = message.RegisterPrefix + "x" }, Invalid},
		"condition":       {func(q *api.CommitRequest) { q.Messages[1].ExpectedLastSeq = new(uint64(9)) }, Refused},
		"large payload":   {func(q *api.CommitRequest) { q.Messages[1].Payload = make([]byte, 2<<20) }, Invalid},
		"no after_seq":    {func(q *api.CommitRequest) { q.AfterSeq = nil }, Invalid},
		"no lease":        {func(q *api.CommitRequest) { q.Lease = 0 }, Refused},
		"no such slot":    {func(q *api.CommitRequest) { q.Slot = 1 }, Invalid},
		"no such group":   {func(q *api.CommitRequest) { q.Group = "a/h" }, NotFound},
		"cut position":    {func(q *api.CommitRequest) { q.Position = q.Position[:30] }, Invalid},
		"future position": {position(func(p *verify.Position) { p.Seq = 1e9 }), OutOfRange},
		"lost position":   {position(func(p *verify.Position) { p.Epoch++ }), OutOfRange},
		"other filters":   {position(func(p *verify.Position) { p.FiltersSum = "x" }), Invalid},
		"other cluster":   {position(func(p *verify.Position) { p.Cluster = strings.Repeat("a", 32) }), Refused},
	} {
		if _, err := commit(worker, c.edit); kindOf(err) != c.want {
			t.Errorf("%s: got %v, want %s", what, err, c.want)
		}
	}
	if _, err := commit(blind, func(*api.CommitRequest) {}); kindOf(err) != Denied {
		t.Errorf("a token that can't read the filters: got %v", err)
	}
	if r.State().LastSeqOf("a/out") != 0 {
		t.Error("an output was stored")
	}
	got := must.Get(commit(worker, func(*api.CommitRequest) {}))
	if got.Duplicate || got.Seq != inputs[0].Seq || got.FirstSeq+1 != r.State().LastSeqOf("a/out") {
		t.Errorf("the right commit got %v", got)
	}
}

// TestThrottledMemberKeepsItsLease matters because the next owner would have to wait for the same quota.
func TestThrottledMemberKeepsItsLease(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	worker := r.token(r.root, "worker", &api.Rights{Publish: []string{"a/**"}, Subscribe: []string{"in"}})
	r.Publish("", "in")
	lease, inputs := r.leased(worker, &api.GroupConfig{Name: "a/g", Filters: []string{"in"}})
	must.Get(SetQuota.Do(t.Context(), r.root, &api.Quota{Token: "worker", MessagesPerSecond: 2}))
	must.Get(Commit.Do(t.Context(), worker, &api.CommitRequest{
		Group: "a/g", Lease: lease.Lease, Position: inputs[0].Position, AfterSeq: &lease.Seq,
		Messages: slices.Repeat([]*api.Message{{Topic: "a/out"}}, 1000),
	}))
	renewal := &api.CommitRequest{Group: "a/g", Lease: lease.Lease}
	if _, err := Commit.Do(t.Context(), worker, renewal); err != nil {
		t.Fatalf("a renewal after many outputs: %v", err)
	}
	must.Get(CreateGroup.Do(t.Context(), worker, &api.GroupConfig{Name: "a/h", Filters: []string{"in"}, Slots: 256}))
	if _, err := Commit.Do(t.Context(), worker, renewal); kindOf(err) != Exhausted {
		t.Errorf("a renewal after many writes to registers: got %v", err)
	}
}

// TestRenewalsLetThrottledCommitPass renews the lease several times during each wait for the quota.
func TestRenewalsLetThrottledCommitPass(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	worker := r.token(r.root, "worker", &api.Rights{Publish: []string{"a/**"}, Subscribe: []string{"in"}})
	r.Publish("", "in", "in")
	lease, inputs := r.leased(worker, &api.GroupConfig{Name: "a/g", Filters: []string{"in"}})
	must.Get(SetQuota.Do(t.Context(), r.root, &api.Quota{Token: "worker", MessagesPerSecond: 100}))
	ctx, cancel := context.WithTimeout(t.Context(), servicetest.Timeout)
	var renewing sync.WaitGroup
	defer renewing.Wait()
	defer cancel()
	renewing.Go(func() {
		wait.Until(ctx, 400*time.Millisecond, func() bool {
			_, _ = Commit.Do(ctx, worker, &api.CommitRequest{Group: "a/g", Lease: lease.Lease})
			return false
		})
	})
	for i, after := range []uint64{lease.Seq, inputs[0].Seq} {
		q := &api.CommitRequest{
			Group: "a/g", Lease: lease.Lease, Position: inputs[i].Position, AfterSeq: &after,
			Messages: slices.Repeat([]*api.Message{{Topic: "a/out"}}, 200),
		}
		if err := wait.Retry(ctx, 10*time.Millisecond, func() error {
			_, err := Commit.Do(ctx, worker, q)
			return err
		}); err != nil {
			t.Fatal(err)
		}
	}
}

func TestClientsCannotWriteRegisters(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	const name = message.RegisterPrefix + "groups/g"
	for _, s := range []*Caller{r.root, r.token(r.root, "operator", adminOf("**"))} {
		for _, topics := range [][]string{{name}, {name, "a"}, {"a", name}} {
			if got := r.outcomes(s, servicetest.Batch("{}", topics...)); got != "INVALID" {
				t.Errorf("%q: got %s", topics, got)
			}
		}
		_, err := Send.Do(t.Context(), s, &api.SendRequest{Messages: []*api.Message{{Topic: name, Text: "{}"}}})
		if kindOf(err) != Invalid {
			t.Errorf("Send: got %v", err)
		}
	}
}

// TestClientsCannotUseReservedNames tries each call that would create or remove something under such a name.
func TestClientsCannotUseReservedNames(t *testing.T) {
	t.Parallel()
	r, ctx := newRig(t, true), t.Context()
	callers := []*Caller{
		r.root,
		r.token(r.root, "operator", adminOf("**")),
		r.token(r.root, "wildcards", &api.Rights{Publish: []string{"*", "*/a"}, Subscribe: []string{"in"}}),
		r.token(r.root, "named", &api.Rights{Admin: []string{"in", topic.Audit + "/**", topic.Deletions + "/**"}}),
	}

	for _, s := range callers {
		for _, name := range []string{topic.Audit, topic.Audit + "/a", topic.Deletions, "_invented", "_invented/a"} {
			if got := r.outcomes(s, servicetest.Batch("x", name)); got != "INVALID" && got != "DENIED" {
				t.Errorf("%s publishes to %s: got %s", s.who, name, got)
			}
			_, err := Send.Do(ctx, s, &api.SendRequest{Messages: []*api.Message{{Topic: name}}})
			if kindOf(err) != Invalid && kindOf(err) != Denied {
				t.Errorf("%s sends to %s: got %v", s.who, name, err)
			}

			_, deletion := Delete.Do(ctx, s, &api.DeleteRequest{Filter: name})
			_, erasure := Delete.Do(ctx, s, &api.DeleteRequest{Filter: name, Erase: true})
			_, group := CreateGroup.Do(ctx, s, &api.GroupConfig{Name: name, Filters: []string{"in"}})
			for what, err := range map[string]error{"deletion": deletion, "erasure": erasure, "group": group} {
				if kindOf(err) != Invalid && kindOf(err) != Denied {
					t.Errorf("%s, %s %s: got %v", s.who, what, name, err)
				}
			}
		}
	}
}

func TestTenantsSeeOnlyTheirGroups(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	for _, name := range []string{"a/z", "b/x", "a/x y", "a/x/y"} {
		must.Get(CreateGroup.Do(t.Context(), r.root, &api.GroupConfig{Name: name, Filters: []string{"**"}}))
	}
	tenant := r.token(r.root, "tenant", adminOf("a/**"))
	var got []string
	for _, g := range must.Get(open(r, ListGroups, tenant, &api.ListGroupsRequest{}).Recv()).Groups {
		got = append(got, g.Name)
	}
	if want := []string{"a/x y", "a/x/y", "a/z"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	// The name is the tenant's, but the filters aren't.
	join := &api.JoinGroupRequest{Group: &api.GroupConfig{Name: "a/z"}}
	if err := finalError(open(r, JoinGroup, tenant, join)); kindOf(err) != Denied {
		t.Errorf("join: got %v", err)
	}
	_, err := SeekGroup.Do(t.Context(), tenant, &api.SeekGroupRequest{Name: "a/z", Filters: []string{"a/**"}})
	if kindOf(err) != Denied {
		t.Errorf("seek: got %v", err)
	}
}

// TestGapBlocksOneSlot lets a message of one slot expire. The other slot must move, with or without a member.
func TestGapBlocksOneSlot(t *testing.T) {
	if testing.Short() {
		t.Skip("it waits for retention")
	}
	t.Parallel()
	r := newRig(t, true)
	var watching sync.WaitGroup
	t.Cleanup(watching.Wait)
	watching.Go(func() { r.root.groupWatch.Run(t.Context()) })
	config := &api.GroupConfig{Name: "g", Filters: []string{"jobs/**", "kept/**"}, Slots: 2}
	must.Get(CreateGroup.Do(t.Context(), r.root, config))
	r.Publish("", "jobs/1", "other")
	must.Get(SetRetention.Do(t.Context(), r.root,
		&api.SetRetentionRequest{Policy: &api.RetentionPolicy{Filter: "jobs/**", MaxAge: api.Duration(time.Second)}}))
	blocked := topic.SlotOf("jobs/1", 2, 0)
	slots := func() []*api.GroupSlot {
		return must.Get(GetGroup.Do(t.Context(), r.root, &api.GetGroupRequest{Name: "g"})).Slots
	}
	r.Until("the idle slot has moved", func() bool { return slots()[1-blocked].Seq > 0 })
	preview := must.Get(PreviewSkip.Do(t.Context(), r.root, &api.SkipRequest{Name: "g"}))
	if preview.Skip.GapThrough == 0 || len(preview.Slots) != 1 || slots()[blocked].Seq != 0 {
		t.Fatalf("got %v and %v", preview, slots())
	}

	stream := open(r, JoinGroup, r.root,
		&api.JoinGroupRequest{Group: config, Deliver: true, Deletions: true, Timeout: api.Duration(10 * time.Minute)})
	must.Get(stream.Recv())
	must.Get(Delete.Do(t.Context(), r.root, &api.DeleteRequest{Filter: "kept/**", Erase: true, Forgotten: true}))
	wantEvent := func(slot int) {
		for {
			if d := must.Get(stream.Recv()).Delivered; len(d.GetRead().GetDeletions()) > 0 {
				if int(d.Slot) != slot {
					t.Fatalf("slot %d got the deletion, want slot %d", d.Slot, slot)
				}
				return
			}
		}
	}
	wantEvent(1 - blocked)
	skipped := make(chan struct{})
	go func() { // the node may need the stream to be read
		defer close(skipped)
		r.Until("the gap is reported", func() bool { return slots()[blocked].Failure.GetGap() })
		must.Get(SkipInGroup.Do(t.Context(), r.root, &api.SkipRequest{Name: "g", Seq: slots()[blocked].Failure.Seq}))
	}()
	wantEvent(blocked)
	<-skipped
}
