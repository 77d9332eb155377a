package service

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/service/servicetest"
)

// counters returns the series of a counter that a caller sees, by tenant. A total has the key "".
func (r *rig) counters(s *Caller, name string) map[string]float64 {
	values := map[string]float64{}
	for _, family := range must.Get(must.Get(GetMetrics.Do(r.t.Context(), s, nil)).Gather()) {
		if family.GetName() != "chorale_"+name+"_total" {
			continue
		}
		for _, m := range family.Metric {
			var tenant string
			if len(m.Label) > 0 {
				tenant = m.Label[0].GetValue()
			}
			values[tenant] = m.Counter.GetValue()
		}
	}
	return values
}

// countedBytes returns which kinds of bytes have been counted for a tenant, such as "delivered examined".
func (r *rig) countedBytes(tenant string) string {
	var kinds []string
	for _, kind := range []string{"published", "delivered", "examined"} {
		if r.counters(r.root, "tenant_"+kind+"_bytes")[tenant] > 0 {
			kinds = append(kinds, kind)
		}
	}
	return strings.Join(kinds, " ")
}

// TestEveryCallCountsForItsTenant makes every call as an adapter does. The token's rights allow only some of them.
func TestEveryCallCountsForItsTenant(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	shop := r.token(r.root, "shop", adminOf("a/**"))
	app := r.token(shop, "app", &api.Rights{Publish: []string{"a/**"}, Subscribe: []string{"a/**"}})
	credentials := Credentials{Authorization: "Bearer " + app.secret}

	calls := map[string]Call{"Publish": Publish}
	for name, call := range methods {
		calls[name] = call
	}
	delete(calls, GetMetrics.name) // try can't make its request

	before := r.counters(r.root, "tenant_calls")["shop"]
	for name, call := range calls {
		if s, err := r.service.Authenticate(t.Context(), credentials, call); err == nil {
			try(t.Context(), s, name)
		}

		want := 1.0
		if name == "Publish" {
			want = 2 // the stream, and its batch
		}
		after := r.counters(r.root, "tenant_calls")["shop"]
		if after-before != want {
			t.Errorf("%s counts as %v calls, want %v", name, after-before, want)
		}
		before = after
	}
}

// TestTenantsAddUpToTheTotals uses each way to publish and to read with a tenant of its own.
func TestTenantsAddUpToTheTotals(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish("x", "a/x", "a/x", "a/y")
	complete := func(call, request string) func(*Caller) {
		return func(s *Caller) {
			must.OK(t, Lookup(call).Serve(t.Context(), s, receiving(request), func(any) error { return nil }))
		}
	}
	const read = "delivered examined"

	for _, c := range []struct {
		tenant string
		use    func(*Caller)
		want   string
	}{
		{"publish", func(s *Caller) { r.outcomes(s, servicetest.Batch("x", "a/x")) }, "published"},
		{"refused", func(s *Caller) { r.outcomes(s, servicetest.Batch("x", "b")) }, "published"},
		{"send", complete("Send", `{"messages":[{"topic":"a/x"}]}`), "published"},
		{"subscribe", complete("Subscribe", `{"filters":["a/**"],"until_tip":true}`), read},
		{"window", complete("Read", `{"filters":["a/**"],"after_seq":1,"until_seq":2}`), read},
		{"backward", complete("Read", `{"filters":["a/**"],"backward":true}`), read},
		{"search", complete("Read", `{"filters":["a/**"],"until_tip":true,"where":"topic == 'none'"}`), "examined"},
		{"get", complete("Get", `{"topic":"a/x"}`), read},
		{"get-at", complete("Get", `{"topic":"a/x","at":{"seq":2}}`), read},
		{"load", complete("Load", `{"topic":"a/x"}`), read},
		{"list", complete("ListTopics", `{}`), "examined"},
		{"browse", complete("BrowseTopics", `{}`), "examined"},
		{"explain", complete("Explain", `{"filters":["a/**"]}`), "examined"},
		// The member's stream is still open when the test looks at the counters.
		{"group", func(s *Caller) { r.leased(s, &api.GroupConfig{Name: "a/g", Filters: []string{"a/**"}}) },
			"published " + read},
	} {
		c.use(r.token(r.root, c.tenant, adminOf("a/**")))
		if got := r.countedBytes(c.tenant); got != c.want {
			t.Errorf("%s: got %q, want %q", c.tenant, got, c.want)
		}
	}

	for part, total := range map[string]string{
		"tenant_calls":           "calls",
		"tenant_published_bytes": "publish_bytes",
		"tenant_delivered_bytes": "delivered_bytes",
		"tenant_examined_bytes":  "examined_bytes",
	} {
		r.Until(part+" add up to "+total, func() bool { // the member can still be working
			var sum float64
			for _, value := range r.counters(r.root, part) {
				sum += value
			}
			return sum == r.counters(r.root, total)[""]
		})
	}

	// A read prepays far more of its quota than these few messages have.
	for tenant, examined := range r.counters(r.root, "tenant_examined_bytes") {
		if tenant != "search" && examined > 4<<10 {
			t.Errorf("%s has examined %v bytes", tenant, examined)
		}
	}
}

// TestForwardedWorkCountsOnce plays a follower, which has already counted the call and the batch.
func TestForwardedWorkCountsOnce(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	shop := r.token(r.root, "shop", adminOf("a/**"))
	calls := r.counters(r.root, "calls")[""]

	for _, c := range []Credentials{
		{Forwarded: true},
		{Forwarded: true, OnBehalf: shop.token.Credential().Encode()},
	} {
		r.outcomes(must.Get(r.service.Authenticate(t.Context(), c, Publish)), servicetest.Batch("x", "a/x"))
	}
	must.Get(r.service.Authenticate(t.Context(), Credentials{CheckHello: func() error { return nil }}, GetHealth))

	must.Equal(t, r.counters(r.root, "calls")[""], calls)
	must.Equal(t, r.countedBytes("shop")+r.countedBytes(clusterTenant), "")
}

func TestNamesOfTenantsAndClients(t *testing.T) {
	r := newUserRig(t)
	app := r.token(r.token(r.root, "shop", adminOf("a/**")), "app", adminOf("a/**"))
	r.Publish(strings.Repeat("x", 100<<10), "a/x")

	for _, c := range []Credentials{
		{Address: "10.0.0.1:1", Authorization: "Bearer " + app.secret},
		{Address: "10.0.0.2:1", Authorization: "Bearer " + r.issue("alice")},
		{Address: "10.0.0.3:1"},
		{Address: "10.0.0.4:1", Authorization: "Basic wrong"},
	} {
		if s, err := r.service.Authenticate(t.Context(), c, Read); err == nil {
			q := &api.SubscribeRequest{Filters: []string{"a/x"}, UntilTip: true, Name: "replay"}
			must.OK(t, Read.Do(t.Context(), s, q, func(*api.ReadResponse) error { return nil }))
		}
	}

	got := map[string]string{}
	for _, row := range must.Get(ListTenants.Do(t.Context(), r.root, &api.ListTenantsRequest{})).Tenants {
		got[row.Tenant] = row.BusiestClient
	}
	for tenant, want := range map[string]string{
		"shop":                `token app at 10.0.0.1, subscription "replay"`,
		issuerName:            fmt.Sprintf(`token %s (user alice) at 10.0.0.2, subscription "replay"`, issuerName),
		"host 10.0.0.3":       `anonymous at 10.0.0.3, subscription "replay"`,
		unauthenticatedTenant: "caller at 10.0.0.4",
	} {
		must.Equal(t, got[tenant], want)
	}
}

func TestMetricsNameTenantsOnlyForOperators(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	tenant := r.token(r.root, "tenant", adminOf("a/**"))
	rightless := r.token(r.root, "rightless", &api.Rights{})
	operating := r.token(r.root, "operating", &api.Rights{Operate: true})

	for s, want := range map[*Caller]bool{tenant: false, rightless: false, operating: true} {
		if names := slices.Collect(maps.Keys(r.counters(s, "tenant_calls"))); (len(names) > 0) != want {
			t.Errorf("%s sees the tenants %q", s.who, names)
		}
	}
}
