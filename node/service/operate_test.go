package service

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/must"
	"chorale/node/service/servicetest"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// forOperating lists the calls that the operate right adds to those of any token. Before you add one, make sure that
// it can neither reveal nor delete a message, and that it gives nobody a right.
var forOperating = []string{
	"BeginErasures", "ChangeMember", "ChangeSettings", "CheckObjects", "Drain", "GetLayout", "ListCertificates",
	"ListErasures", "ListTenants", "RevokeCertificates", "TransferLeadership", "VerifyFiles",
}

// TestOperatingRevealsNoPayload makes every call with the operate right, and searches the responses and errors. A token
// that may read shows that the search works.
func TestOperatingRevealsNoPayload(t *testing.T) {
	t.Parallel()
	const secret = "the-secret-payload"
	r := newRig(t, true)
	ops := r.token(r.root, "ops", &api.Rights{Operate: true})
	for range 3 {
		r.Publish(secret+strings.Repeat("x", 40<<10), "a/x")
	}
	r.Publish(secret, "a/x")
	r.Until("there is a file", func() bool { return len(r.Catalog().Files()) > 0 })
	must.Get(CreateGroup.Do(t.Context(), r.root, &api.GroupConfig{Name: "a/none", Filters: []string{"a/**"}}))
	hash := must.Get(protojson.Marshal(&api.FetchFileRequest{Hash: r.Catalog().Files()[0].Hash[:]}))
	requests := []string{
		`{}`, `{"filters":["**"],"until_tip":true}`, `{"filters":["_audit/**"],"until_tip":true}`, `{"topic":"a/x"}`,
		`{"filters":["a/x"],"until_tip":true,"where":"int(text) > 0"}`, `{"name":"a/none","lag":true}`, string(hash),
	}
	reveals := func(s *Caller, name string, requests ...string) (found bool) {
		for _, request := range requests {
			receive := func(q any) error {
				return protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(request), q.(proto.Message))
			}
			ctx, cancel := context.WithCancel(t.Context())
			err := Lookup(name).Serve(ctx, s, receive, func(response any) error {
				found = found || strings.Contains(fmt.Sprintf("%s", response), secret)
				cancel()
				return nil
			})
			cancel()
			found = found || strings.Contains(fmt.Sprint(err), secret)
		}
		return found
	}
	if !reveals(r.root, "Get", requests...) {
		t.Fatal("the test can't see a payload")
	}
	before := r.service.policy()
	var added []string
	for _, name := range slices.Sorted(maps.Keys(methods)) {
		rule := Lookup(name).rules()
		if rule.audience != users && ops.checkAudience(rule) == nil {
			added = append(added, name)
		}
		typical := cmp.Or(servicetest.Rights[name].Request, "{}")
		if name != GetMetrics.name && reveals(ops, name, append(requests, typical)...) {
			t.Errorf("%s reveals a payload", name)
		}
	}
	if !slices.Equal(added, forOperating) {
		t.Errorf("the operate right adds %v", added)
	}
	if topics := must.Get(r.Catalog().Topics("a/x")); r.service.policy() != before || topics[0].Messages != 4 {
		t.Errorf("the tokens, quotas or messages have changed: %v", topics)
	}
	if err := Profile.Do(t.Context(), ops, nil); kindOf(err) != Denied {
		t.Errorf("a profile: got %v", err)
	}
	for _, q := range []*api.CheckObjectsRequest{{TakeOver: true}, {Unpin: "backup-1"}} {
		if _, err := CheckObjects.Do(t.Context(), ops, q); kindOf(err) != Denied {
			t.Errorf("%v: got %v", q, err)
		}
	}
	if _, err := CheckObjects.Do(t.Context(), ops, &api.CheckObjectsRequest{DeleteOrphans: true}); kindOf(err) != Denied {
		t.Errorf("deleting objects: got %v", err)
	}

	if g := must.Get(GetGroup.Do(t.Context(), ops, &api.GetGroupRequest{Name: "a/none", Lag: true})); g.Lag == nil {
		t.Errorf("the lag is hidden: %s", g.LagError)
	}
}

// TestOperatingDoesNotSpread combines the operate right with the admin right for a subtree.
func TestOperatingDoesNotSpread(t *testing.T) {
	t.Parallel()
	r, ctx := newRig(t, true), t.Context()
	r.token(r.root, "reader", adminOf("**"))
	both := r.token(r.root, "both", &api.Rights{Operate: true, Admin: []string{"a/**"}})
	for what, q := range map[string]*api.CreateTokenRequest{
		"operate":     {Rights: &api.Rights{Operate: true}},
		"subscribe":   {Rights: &api.Rights{Subscribe: []string{"b/**"}}},
		"audit log":   {Rights: &api.Rights{Subscribe: []string{access.AuditTopic}}},
		"certificate": {Certificate: true},
		"group":       {Group: "staff"},
	} {
		q.Name = "child"
		if _, err := CreateToken.Do(ctx, both, q); kindOf(err) != Denied {
			t.Errorf("%s: got %v", what, err)
		}
	}
	if _, err := RotateToken.Do(ctx, both, &api.TokenName{Name: "reader"}); kindOf(err) != NotFound {
		t.Errorf("rotating another token: got %v", err)
	}
	fleet := &api.CreateTokenRequest{Name: "*", Certificate: true, Rights: &api.Rights{Operate: true}}
	if _, err := CreateToken.Do(ctx, r.root, fleet); kindOf(err) != Invalid {
		t.Errorf("a fleet: got %v", err)
	}
}
