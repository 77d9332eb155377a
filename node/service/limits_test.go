package service

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/node/service/servicetest"
	"chorale/node/status"
)

// TestTenantWithoutQuotaCreatesManyTopics checks that only the cluster's limit on topics applies to a tenant.
func TestTenantWithoutQuotaCreatesManyTopics(t *testing.T) {
	t.Parallel()
	const topics, perBatch = 200_000, 20_000
	r := newRig(t, true)
	shop := r.token(r.root, "shop", &api.Rights{Publish: []string{"shop/**"}})

	for first := 0; first < topics; first += perBatch {
		names := make([]string, perBatch)
		for i := range names {
			names[i] = fmt.Sprint("shop/orders/", first+i)
		}
		r.outcomes(shop, servicetest.Batch("created", names...))
	}

	if got := r.Replica.State().View().Topics; got < topics {
		t.Errorf("the tenant has created %d of %d topics", got, topics)
	}
}

func TestTenantWithoutQuotaCreatesManyTokens(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, true)
		measure := func(parent *Caller, prefix string, tokens int) (each time.Duration) { // in virtual time
			start := time.Now()
			for i := range tokens {
				r.token(parent, fmt.Sprint(prefix, i), adminOf("shop/**"))
			}
			return time.Since(start) / time.Duration(tokens)
		}

		operator := measure(r.root, "tenant", 10)
		tenant := measure(r.token(r.root, "shop", adminOf("shop/**")), "visitor", 1100)
		if tenant > operator+10*time.Millisecond {
			t.Errorf("a call takes %v for a tenant, but %v for an operator", tenant, operator)
		}
	})
}

func TestFullRegisters(t *testing.T) {
	t.Parallel()
	r := newRigOn(t, servicetest.WithRegistersLimit(t, 10_000))
	tenant := r.token(r.root, "tenant", adminOf("a/**"))
	warns := func() bool {
		problems := must.Get(GetStatus.Do(t.Context(), tenant, &api.GetStatusRequest{})).Problems
		return slices.ContainsFunc(problems, func(p *api.Problem) bool { return p.Kind == string(status.KindStateLimit) })
	}

	if warns() {
		t.Error("the status warns of an empty cluster")
	}
	filler := message.Write{Key: "filler", Value: make([]byte, 9500)}
	must.Get(tenant.writeAtomic(t.Context(), []message.Entry{filler.Entry()}))
	if !warns() {
		t.Error("the status doesn't warn")
	}

	_, err := CreateGroup.Do(t.Context(), tenant, &api.GroupConfig{Name: "a/g", Filters: []string{"a/**"}})
	if !strings.Contains(fmt.Sprint(err), "chorale groups delete") {
		t.Errorf("got %v, want the command that frees space", err)
	}
	if got := r.outcomes(tenant, servicetest.Batch("", "a/new")); got != "STORED" {
		t.Errorf("a message to a new topic: got %s", got)
	}
	if got := r.verdict(r.signIn(tenant)); got != "" || r.signIns() != 0 {
		t.Errorf("a sign-in: got %q, and %d registers", got, r.signIns())
	}
}
