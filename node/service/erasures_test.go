package service

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/recovery"
)

// handleDeletions creates a group whose member handles deletions, but never commits.
func (r *rig) handleDeletions(name string, filters ...string) {
	group := &api.GroupConfig{Name: name, Filters: filters, Slots: 4}
	must.Get(open(r, JoinGroup, r.root, &api.JoinGroupRequest{Group: group, Deletions: true}).Recv())
}

func (r *rig) remove(filter string, erase bool) *api.DeleteResponse {
	return must.Get(Delete.Do(r.t.Context(), r.root, &api.DeleteRequest{Filter: filter, Erase: erase}))
}

// stores reports whether the node still has a payload, deleted or not.
func (r *rig) stores(payload string) bool {
	source := r.Stream().Source()
	source.TrimPoints, source.Lifetimes = nil, nil
	cursor := recovery.NewCursor(source, topic.EveryTopic(), 0)
	defer cursor.Close()
	for cursor.Position() < r.State().End() {
		records, _, err := cursor.Next(r.t.Context(), nil, 1<<20)
		if strings.Contains(string(must.Get(records, err)), payload) {
			return true
		}
	}
	return false
}

// awaitErasure hurries the erasures until one has a state and groups such as "DONE a/g LATE".
func (r *rig) awaitErasure(number uint64, want string) {
	r.t.Helper()
	r.Until(fmt.Sprint("erasure ", number, " is ", want), func() bool {
		if e, _ := r.State().Erasures(); e.Permitted < number {
			must.Get(BeginErasures.Do(r.t.Context(), r.root, &api.BeginErasuresRequest{}))
		}
		b := must.Get(ListErasures.Do(r.t.Context(), r.root, &api.ListErasuresRequest{Number: number})).Batches[0]
		got := b.State.String()
		for _, g := range b.Groups {
			got += fmt.Sprint(" ", g.Name, " ", g.State)
		}
		return got == want
	})
}

func (r *rig) awaitSettled(seq uint64) {
	r.t.Helper()
	r.Until("the deletion awaits nobody", func() bool { return r.State().TrimPoints().Deletions().At(seq) == nil })
}

// TestDeletionWithoutTopics stands for topics that have expired, but of which groups have copies.
func TestDeletionWithoutTopics(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish("", "other")
	r.handleDeletions("first", "a/**")
	r.handleDeletions("second", "b/*")
	r.createGroup("ignores-deletions", 1, "c/*")
	for filter, want := range map[string]int{"a/x": 1, "b/**": 1, "c/x": 0} {
		due := must.Get(PreviewDeletion.Do(t.Context(), r.root, &api.PreviewDeletionRequest{Filter: filter, Impacts: true}))
		for range 2 {
			must.Get(Delete.Do(t.Context(), r.root, &api.DeleteRequest{Filter: filter, UnlessDeletedSince: &due.Seq}))
		}
		if events := r.State().TrimPoints().Deletions().Since(due.Seq); len(events) != want || len(due.Impacts) != want {
			t.Errorf("%s: got %d events and the impacts %v, want %d", filter, len(events), due.Impacts, want)
		}
	}
	before := r.State().End()
	r.Publish("new", "a/y")
	outdated := &api.DeleteRequest{Filter: "a/y", UnlessDeletedSince: &before}
	if done := must.Get(Delete.Do(t.Context(), r.root, outdated)); done.Topics > 0 {
		t.Error("a late request has deleted a newer topic")
	}
}

// exactTombstones returns the filters that the state still has of its deletions.
func (r *rig) exactTombstones() (filters []string) {
	for _, n := range r.State().TrimPoints().Deletions().Since(0) {
		if n.Exact() {
			filters = append(filters, n.Filter)
		}
	}
	return filters
}

func (r *rig) lastBatch() uint64 {
	all, _ := r.State().Erasures()
	return all.Begun().Number
}

// A batch empties the caches of all nodes, so an erasure must not get a second one without need.
func TestErasureWithoutGroupsTakesOneBatch(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.createGroup("ignores-deletions", 1, "a/**")
	r.handleDeletions("has-other-topics", "b/**")
	r.Publish("secret", "a/x")

	r.awaitErasure(r.remove("a/x", true).Erasure, "DONE")
	if r.lastBatch() != 1 || len(r.exactTombstones()) > 0 {
		t.Errorf("after %d batches, the state has the names %q", r.lastBatch(), r.exactTombstones())
	}
}

func TestOnlyTheNameWaitsForAGroup(t *testing.T) {
	if testing.Short() {
		t.Skip("it waits for several batches")
	}
	t.Parallel()
	r := newRig(t, true)
	r.handleDeletions("billing", "a/**")
	r.Publish("secret", "a/x")

	erasure := r.remove("a/x", true).Erasure
	r.awaitErasure(erasure, "AWAITING billing AWAITED")
	if r.stores("secret") {
		t.Error("the message waits for the group")
	}
	r.Until("a metric names the group", func() bool {
		for _, family := range must.Get(r.root.groupMetrics().Gather()) {
			if family.GetName() == "chorale_deletion_wait_seconds" {
				return strings.Contains(family.String(), `"billing"`)
			}
		}
		return false
	})

	must.Get(ChangeSettings.Do(t.Context(), r.root, &api.ChangeSettingsRequest{EraseWait: api.Duration(time.Second)}))
	r.awaitErasure(erasure, "DONE billing LATE")
	if got := r.exactTombstones(); !slices.Equal(got, []string{"a/x"}) {
		t.Errorf("the late group can learn the names %q, want a/x", got)
	}

	before := r.lastBatch()
	must.Get(DeleteGroup.Do(t.Context(), r.root, &api.DeleteGroupRequest{Name: "billing"}))
	r.awaitErasure(erasure, "DONE")
	if len(r.exactTombstones()) > 0 || r.lastBatch() == before {
		t.Error("the name that was kept for the group wasn't purged")
	}
}
