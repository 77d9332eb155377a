package service

import (
	"fmt"
	"testing"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/node/recovery/subscription"
)

// TestDeletionStopsOnlySlotsThatMissSomething deletes topics of one slot, while the group has no members.
func TestDeletionStopsOnlySlotsThatMissSomething(t *testing.T) {
	t.Parallel()
	const slots = 4
	r := newRig(t, true)
	cluster := fmt.Sprintf("%x", r.State().Cluster())
	for _, c := range []struct {
		name     string
		others   int    // topics that are deleted too, and that the group doesn't read
		requests []bool // whether each is an erasure
	}{
		{"few", 0, []bool{false}},
		{"many", 20, []bool{false}},
		{"erased", 0, []bool{true}},
		{"erased-later", 0, []bool{false, true}},
	} {
		filter, unread := c.name+"/*/orders", c.name+"/42/orders"
		r.createGroup(c.name, slots, filter)
		r.Publish("", unread)
		for i := range c.others {
			r.Publish("", fmt.Sprint(c.name, "/42/", i))
		}
		for _, erase := range c.requests {
			must(Delete.Do(t.Context(), r.root, &api.DeleteRequest{Filter: c.name + "/42/**", Erase: erase}))
		}
		state := r.root.groups.State()
		for number := range slots {
			position := must(state.Group(c.name)).Resume(must(state.Slot(c.name, number)), cluster)
			_, gaps, _, err := r.readAll(&api.ReadRequest{
				Filters: []string{filter}, Slot: &api.Slot{Number: uint32(number), Count: slots},
				Start: &api.ReadRequest_Position{Position: position.String()}, UntilTip: true, AllowGaps: true,
			})
			if want := number == topic.SlotOf(unread, slots, 0); err != nil || len(gaps) > 0 != want {
				t.Errorf("%s, slot %d: got the gaps %q and %v; want a gap: %v", c.name, number, gaps, err, want)
			}
		}
	}
}

// TestIdleSubscriptionKnowsThatItIsOvertaken deletes topics in a cluster that then stays quiet.
func TestIdleSubscriptionKnowsThatItIsOvertaken(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish("", "a/1")
	subscribe := func(filter string) *subscription.Subscription {
		sub := must(r.root.replica.Stream().Subscribe(t.Context(), subscription.Request{Filters: []string{filter}}))
		t.Cleanup(sub.Close)
		return sub
	}
	a, b := subscribe("a/**"), subscribe("b/**")
	must(Delete.Do(t.Context(), r.root, &api.DeleteRequest{Filter: "a/1"}))
	if !a.Overtaken() || b.Overtaken() {
		t.Errorf("got %v for the deleted subtree, and %v for another one", a.Overtaken(), b.Overtaken())
	}
}
