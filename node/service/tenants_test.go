package service

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/node/service/servicetest"
)

// auditLog returns the payloads of the audit log.
func (r *rig) auditLog() [][]byte {
	return must.Get(r.drain(&api.SubscribeRequest{Filters: []string{access.AuditTopic}, UntilTip: true}))
}

func TestAuditRecordsAreBounded(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	for i, size := range []int{maxAuditedBytes/6 - 10, maxAuditedBytes - 10, 1 << 20} { // each byte needs an escape of six
		tenant := r.token(r.root, "tenant"+strconv.Itoa(i), adminOf("a/**"))
		_, err := RevokeToken.Do(t.Context(), tenant, &api.TokenName{Name: strings.Repeat("\x0e", size)})
		if want := []Kind{NotFound, Invalid}[min(i, 1)]; kindOf(err) != want {
			t.Errorf("a name of %d bytes: got %v, want %v", size, err, want)
		}
	}
	if n := len(slices.MaxFunc(r.auditLog(), func(a, b []byte) int { return len(a) - len(b) })); n < 16_000 || n > 17_000 {
		t.Errorf("the largest record has %d bytes, want that of the first request", n)
	}
}

func TestAuditTellsNamesakesApart(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	shop := r.token(r.root, "shop", adminOf("shop/**"))
	first := r.token(r.root, "alice", adminOf("**"))
	firstID := must.Get(ListTokens.Do(t.Context(), first, &api.ListTokensRequest{})).Tokens[1].Id
	must.Get(RevokeToken.Do(t.Context(), first, &api.TokenName{Name: "alice"}))
	must.Get(RevokeToken.Do(t.Context(), r.token(shop, "alice", adminOf("shop/**")), &api.TokenName{Name: "alice"}))
	var got [][]auditToken
	for _, payload := range r.auditLog() {
		var record auditRecord
		must.Get(0, json.Unmarshal(payload, &record))
		if record.By == "token alice" && record.Request != nil {
			got = append(got, record.Tokens)
		}
	}
	if len(got) != 2 || !slices.Equal(got[0], []auditToken{{access.ID(firstID), "alice"}}) ||
		len(got[1]) != 2 || got[1][0].ID == got[0][0].ID || got[1][1].Name != "shop" {
		t.Errorf("got callers %v, want alice with ID %d, and another alice below shop", got, firstID)
	}
}

// TestStoredBytesOfTenant checks that a tenant can't evade its quota, and that only those who may list a
// quota see its metrics.
func TestStoredBytesOfTenant(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	root := r.root
	must.Get(SetQuota.Do(t.Context(), root, &api.Quota{Default: true, StoredBytes: 1500}))
	tenant := r.token(root, "tenant", adminOf("a/**"))
	other := r.token(root, "other", adminOf("b/**"))
	child := r.token(tenant, "child", &api.Rights{Publish: []string{"a/**"}})
	payload := strings.Repeat("x", 1000)
	forged := servicetest.Batch(payload, "a/x")
	message.SetProducer(forged, message.ProducerID{}, uint64(other.tenant())) // the other tenant has room
	got := []string{
		r.outcomes(tenant, servicetest.Batch(payload, "a/x")), r.outcomes(child, forged),
		r.outcomes(other, servicetest.Batch(payload, "b/x")),
	}
	if !slices.Equal(got, []string{"STORED", "STORAGE_FULL", "STORED"}) {
		t.Errorf("the tenant, its child and another tenant got %v", got)
	}
	if _, err := SetQuota.Do(t.Context(), tenant,
		&api.Quota{Token: "tenant", Remove: []string{"stored_bytes"}}); kindOf(err) != Denied {
		t.Errorf("the tenant removes its quota: got %v", err)
	}
	for _, c := range []struct {
		caller    *Caller
		token     string
		low, high float64
	}{{tenant, "tenant", 1000, 1099}, {child, "tenant", 1000, 1099}, {other, "other", 1000, 1099}} {
		got := r.metrics(c.caller, "chorale_quota_stored_bytes")
		if len(got) != 1 || got[c.token] < c.low || got[c.token] > c.high {
			t.Errorf("got the metrics %v, want only %s, from %v to %v", got, c.token, c.low, c.high)
		}
	}
}

// TestTenantsAreKnownFromTheLog checks who counts as another tenant for fair sharing.
func TestTenantsAreKnownFromTheLog(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	tenant := r.token(r.root, "tenant", adminOf("a/**"))
	other := r.token(r.root, "other", adminOf("b/**"))
	id := access.ID(must.Get(ListTokens.Do(t.Context(), tenant, &api.ListTokensRequest{})).Tokens[0].Id)
	r.outcomes(r.token(tenant, "child", adminOf("a/**")), servicetest.Batch("x", "a"))
	if r.Share().Crowded(id) {
		t.Error("the audit log or the tenant's own child counts as another tenant")
	}
	r.outcomes(other, servicetest.Batch("x", "b"))
	if !r.Share().Crowded(id) {
		t.Error("the other tenant doesn't count")
	}
}

// TestChangesOfGroupsAreAudited covers the calls that can skip or delete messages. That also limits their rate.
func TestChangesOfGroupsAreAudited(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	worker := r.token(r.root, "worker", &api.Rights{Publish: []string{"a/**"}, Subscribe: []string{"a/**"}})
	must.Get(CreateGroup.Do(t.Context(), worker, &api.GroupConfig{Name: "a/g", Filters: []string{"a/in"}}))
	must.Get(SeekGroup.Do(t.Context(), worker, &api.SeekGroupRequest{Name: "a/g", Start: &api.GroupStart{}}))
	must.Get(DeleteGroup.Do(t.Context(), worker, &api.DeleteGroupRequest{Name: "a/g"}))
	var got []string
	for _, payload := range r.auditLog() {
		var record auditRecord
		must.Get(0, json.Unmarshal(payload, &record))
		if record.By == "token worker" && record.Request != nil {
			got = append(got, record.Action)
		}
	}
	if want := []string{"SeekGroup", "DeleteGroup"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestGroupMovesWithoutRoomForMessages(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	worker := r.token(r.root, "worker", &api.Rights{Publish: []string{"a/**"}, Subscribe: []string{"in"}})
	must.Get(SetQuota.Do(t.Context(), r.root, &api.Quota{Token: "worker", StoredBytes: 1}))
	r.Publish("", "in")
	lease, inputs := r.leased(worker, &api.GroupConfig{Name: "a/g", Filters: []string{"in"}})
	q := &api.CommitRequest{Group: "a/g", Lease: lease.Lease, Position: inputs[0].Position, AfterSeq: &lease.Seq}
	q.Messages = []*api.Message{{Topic: "a/out"}}
	if _, err := Commit.Do(t.Context(), worker, q); kindOf(err) != Refused {
		t.Errorf("with an output: got %v", err)
	}
	q.Messages = nil
	if got, err := Commit.Do(t.Context(), worker, q); err != nil || got.Duplicate {
		t.Errorf("without outputs: got %v, %v", got, err)
	}
}

func TestRevokedMemberLosesItsSlots(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	worker := r.token(r.root, "worker", &api.Rights{Publish: []string{"a/**"}, Subscribe: []string{"in"}})
	r.Publish("", "in")
	config := &api.GroupConfig{Name: "a/g", Filters: []string{"in"}}
	lease, inputs := r.leased(worker, config) // it reads no further responses
	must.Get(RevokeToken.Do(t.Context(), r.root, &api.TokenName{Name: "worker"}))
	_, err := Commit.Do(t.Context(), worker,
		&api.CommitRequest{Group: "a/g", Lease: lease.Lease, Position: inputs[0].Position})
	if kindOf(err) != Unauthenticated {
		t.Errorf("its commit: got %v", err)
	}
	if next, again := r.leased(r.root, config); next.Lease <= lease.Lease || again[0].Seq != inputs[0].Seq {
		t.Errorf("the next member got lease %d after %d, and the message %v", next.Lease, lease.Lease, again[0])
	}
}

// TestWarningsStayInTheSubtree checks that a call doesn't search the topics of others before it is refused. Its
// duration would tell whether they exist.
func TestWarningsStayInTheSubtree(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	tenant := r.token(r.root, "tenant", adminOf("a/**"))
	for filter, want := range map[string]bool{"a/x/**": true, "b/**": false, "*/x/**": false} {
		policy := tenant.policyWarning(retention.Rule{Filter: filter, Age: 1}, [16]byte{})
		quota := tenant.quotaWarning(access.Change{
			Limit: &access.Limit{Scope: access.Scope{Subtree: filter}, Quota: access.Quota{Topics: 1}},
		})
		if (policy != nil) != want || (quota != nil) != want {
			t.Errorf("%s: the policy has a warning: %t, the quota: %t; want %t", filter, policy != nil, quota != nil, want)
		}
	}
}

// TestPublishersDeleteNoReaders checks that the right to a name isn't enough to delete a position.
func TestPublishersDeleteNoReaders(t *testing.T) {
	t.Parallel()
	r, ctx, all := newRig(t, true), t.Context(), []string{"a/**"}
	worker := r.token(r.root, "worker", &api.Rights{Publish: all, Subscribe: all})
	device := r.token(r.root, "device", &api.Rights{Publish: all, Subscribe: []string{"a/other"}})
	must.Get(CreateGroup.Do(ctx, worker, &api.GroupConfig{Name: "a/g", Filters: []string{"a/in"}}))

	errOf := func(_ any, err error) error { return err }
	for what, err := range map[string]error{
		"group":           errOf(DeleteGroup.Do(ctx, device, &api.DeleteGroupRequest{Name: "a/g"})),
		"group's preview": errOf(PreviewRemoval.Do(ctx, device, &api.PreviewRemovalRequest{Group: "a/g"})),
	} {
		if kindOf(err) != Denied {
			t.Errorf("%s: got %v", what, err)
		}
	}
	if !must.Get(DeleteGroup.Do(ctx, worker, &api.DeleteGroupRequest{Name: "a/g"})).Deleted {
		t.Error("the worker can't delete the group")
	}
}
