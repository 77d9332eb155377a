package service

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/must"
	"chorale/node/service/servicetest"
)

// takeAll empties a queue, and returns its records and the number of refusals that they stand for.
func takeAll(q *refusalQueue) (records []*refusal, calls int) {
	for r := q.take(); r != nil; r = q.take() {
		records = append(records, r)
		if calls += int(r.Suppressed); r.caller != "" {
			calls++
		}
	}
	return records, calls
}

// TestEachRefusalIsNotedOnce makes every call as callers that lack the right.
func TestEachRefusalIsNotedOnce(t *testing.T) {
	t.Parallel()
	r, callers := securedRig(t)
	names := append(slices.Collect(maps.Keys(methods)), "Publish")
	for _, name := range slices.DeleteFunc(names, func(name string) bool { return name == GetMetrics.name }) {
		letters := "sb"
		if name == "Subscribe" { // these fail before the call matters, and some must wait for the leader
			letters += servicetest.Unauthenticated
		}
		for _, letter := range letters {
			c := callers[letter]
			c.Address = "10.0.0.1:1"
			before := len(r.auditLog())
			if strings.ContainsRune(servicetest.Rights[name].Allowed, letter) {
				continue
			}
			if s, err := r.service.Authenticate(t.Context(), c, GetStatus); err == nil {
				try(t.Context(), s, name)
			}
			_, known := takeAll(&r.service.refusedKnown)
			_, unauthenticated := takeAll(&r.service.refusedUnauthenticated)
			known += (len(r.auditLog()) - before) / 2 // an audited call has its own records
			if known+unauthenticated != 1 || (unauthenticated == 1) != strings.ContainsRune("012", letter) {
				t.Errorf("%s by %c: %d refusals of known callers, and %d of unauthenticated callers",
					name, letter, known, unauthenticated)
			}
		}
	}
}

// TestRefusalQueueIsBoundedAndFair floods a queue from one caller, from one tenant, and from many tenants.
func TestRefusalQueueIsBoundedAndFair(t *testing.T) {
	t.Parallel()
	const flood = 20_000
	for what, c := range map[string]struct {
		flooder func(i int) (tenant, caller string)
		victim  string // its tenant
		most    int
	}{
		"caller":  {func(int) (string, string) { return "a", "x" }, "a", refusalsPerCaller},
		"tenant":  {func(i int) (string, string) { return "a", fmt.Sprint(i) }, "b", refusalsPerTenant + 1},
		"tenants": {func(i int) (string, string) { return fmt.Sprint(i % 100), fmt.Sprint(i) }, "b", maxRefusals + 2*100},
	} {
		var q refusalQueue
		var flooders sync.WaitGroup
		for half := range 2 {
			flooders.Go(func() {
				for i := half; i < flood; i += 2 {
					tenant, caller := c.flooder(i)
					q.add(refusal{tenant: tenant, caller: caller, auditRecord: auditRecord{Action: fmt.Sprint(i % 7)}})
				}
			})
		}
		flooders.Wait()
		q.add(refusal{tenant: c.victim, caller: "victim"})
		records, calls := takeAll(&q)
		if last := records[len(records)-1]; len(records) > c.most+1 || calls != flood+1 || last.caller != "victim" {
			t.Errorf("%s: %d records for %d calls, the last by %q", what, len(records), calls, last.caller)
		}
		if len(q.byTenant) > 0 {
			t.Errorf("%s: the empty queue remembers %d tenants", what, len(q.byTenant))
		}
	}
}

// TestRefusalsInTheAuditLog floods a node with wrong tokens, while a known caller sends secrets where they don't
// belong. Nothing writes the records until the calls have returned.
func TestRefusalsInTheAuditLog(t *testing.T) {
	t.Parallel()
	r, callers := securedRig(t)
	const flood, jwt = 500, "eyJhbGciOiJub25lIn0.eyJzdWIiOiJ4In0.c2ln"
	secret := strings.TrimPrefix(callers['o'].Authorization, "Bearer ")
	for i := range flood {
		c := Credentials{Authorization: secret, Address: fmt.Sprintf("10.0.%d.%d:1", i/250, i%250), Protocol: "http"}
		_, _ = r.service.Authenticate(t.Context(), c, Subscribe) // it lacks "Bearer"
	}
	c := callers['s']
	c.Address, c.Protocol = "10.1.0.1:1", "grpc"
	s := must.Get(r.service.Authenticate(t.Context(), c, GetStatus))
	name := secret + "/" + jwt + "/" + strings.Repeat("\u2028", 40)
	_, _ = Get.Do(t.Context(), s, &api.GetRequest{Topic: name})

	ctx, cancel := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	defer writer.Wait()
	defer cancel()
	writer.Go(func() { r.service.RecordRefusals(ctx) })
	var known auditRecord
	r.Until("the log accounts for all refusals", func() bool {
		unauthenticated, records := 0, 0
		for _, b := range r.auditLog() {
			var record auditRecord
			must.Get(0, json.Unmarshal(b, &record))
			if len(b) > 1000 || strings.Contains(string(b), secret[:20]) || strings.Contains(string(b), jwt[:20]) {
				t.Fatalf("record %s", b)
			}
			switch record.By {
			case "unauthenticated":
				unauthenticated, records = unauthenticated+1+int(record.Suppressed), records+1
			case "others":
				unauthenticated += int(record.Suppressed)
			case "token s":
				known = record
			}
		}
		return unauthenticated == flood && records == refusalsPerTenant && known.Refused
	})
	if got := fmt.Sprintln(known.Action, known.Result, known.Protocol, known.From, known.Tokens[0].Name); got !=
		"Get PermissionDenied grpc 10.1.0.1:1 s\n" || !strings.Contains(known.Error, "[secret]/[secret]/") {
		t.Errorf("got %+v", known)
	}
}

// TestLeaderChecksCertificate sends the record of a call that a lagging node has accepted.
func TestLeaderChecksCertificate(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	q := &api.AuditRequest{Record: []byte("{}"), Fingerprint: "key-" + access.HashSecret("stolen")}
	must.Get(Audit.Do(t.Context(), r.root, q))
	must.Get(RevokeCertificates.Do(t.Context(), r.root, &api.RevokeCertificatesRequest{
		Certificates: []*api.Certificate{{Fingerprint: q.Fingerprint}},
	}))
	if _, err := Audit.Do(t.Context(), r.root, q); kindOf(err) != Unauthenticated {
		t.Errorf("got %v", err)
	}
}
