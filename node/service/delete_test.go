package service

import (
	"fmt"
	"slices"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/internal/topic"
)

// readEvents returns the seqs of a read's messages and deletions, sorted within each response, and the deletions.
func (r *rig) readEvents(t *testing.T, q *api.SubscribeRequest) (seqs []uint64, events []*api.Deletion) {
	t.Helper()
	err := r.root.read(t.Context(), q, func(response *api.ReadResponse) error {
		start := len(seqs)
		for _, m := range response.Messages {
			seqs = append(seqs, m.Seq)
		}
		for _, d := range response.Deletions {
			seqs = append(seqs, d.Seq)
		}
		slices.Sort(seqs[start:])
		events = append(events, response.Deletions...)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return seqs, events
}

func TestDeletionReachesItsSlot(t *testing.T) {
	t.Parallel()
	const slots, name = 4, "c/42/orders"
	r := newRig(t, true)
	r.Publish("", name)
	must.Get(Delete.Do(t.Context(), r.root, &api.DeleteRequest{Filter: "c/42/**"}))
	for number := range slots {
		_, events := r.readEvents(t, &api.SubscribeRequest{
			Filters: []string{"c/*/orders"}, Slot: &api.Slot{Number: uint32(number), Count: slots},
			Start: &api.SubscribeRequest_AfterSeq{}, UntilTip: true,
		})
		if want := number == topic.SlotOf(name, slots, 0); len(events) == 1 != want || want && events[0].Filter != name {
			t.Errorf("slot %d: got %v; want an event: %v", number, events, want)
		}
	}
}

// TestEachReadGetsAllEvents has more events than fit into one response, with messages in between.
func TestEachReadGetsAllEvents(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	filters := []string{"kept/*"}
	for i := range 200 {
		filters = append(filters, fmt.Sprint("c/*/", i))
	}
	var want []uint64
	for i := range 5 {
		r.Publish("", fmt.Sprint("c/", i, "/0"))
		done := must.Get(Delete.Do(t.Context(), r.root, &api.DeleteRequest{Filter: fmt.Sprint("c/", i, "/**")}))
		r.Publish("", fmt.Sprint("kept/", i))
		want = append(want, slices.Repeat([]uint64{done.Seq}, 200)...)
		want = append(want, r.State().LastSeqOf(fmt.Sprint("kept/", i)))
	}
	for name, q := range map[string]*api.SubscribeRequest{
		"plain":    {Start: &api.SubscribeRequest_AfterSeq{}},
		"first":    {StopAtDeleted: true},
		"search":   {Where: "seq > 0"},
		"backward": {Start: &api.SubscribeRequest_AfterSeq{}, Backward: true},
		"diff":     {Start: &api.SubscribeRequest_FromLatest{FromLatest: true}, Since: api.AtSeq(0)},
	} {
		q.Filters, q.Until = filters, &api.Moment{}
		got, _ := r.readEvents(t, q)
		if q.Backward {
			slices.Reverse(got)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %d with the seqs %v, want %d", name, len(got), slices.Compact(got), len(want))
		}
	}
	_, events := r.readEvents(t, &api.SubscribeRequest{Filters: filters, UntilTip: true})
	for handled, left := range map[int]int{199: 1000, 200: 800} {
		start := &api.SubscribeRequest_Position{Position: events[handled-1].Position}
		_, rest := r.readEvents(t, &api.SubscribeRequest{Filters: filters, Start: start, UntilTip: true})
		if len(rest) != left {
			t.Errorf("after %d events, a resume gives %d more, want %d", handled, len(rest), left)
		}
	}
}
