package service

import (
	"testing"

	"chorale/api"
)

// checkDryRun checks that a dry run changes nothing, and that it ends like the real call.
func checkDryRun[Q, R any](r *rig, by *Caller, try *Unary[Q, struct{}], call *Unary[Q, R], q *Q, accepted bool) {
	r.t.Helper()
	policy, settings := r.root.policy(), r.State().Settings()
	_, tried := try.Do(r.t.Context(), by, q)
	if r.root.policy() != policy || r.State().Settings() != settings {
		r.t.Errorf("the dry run of %v has changed something", q)
	}
	if _, done := call.Do(r.t.Context(), by, q); (tried == nil) != accepted || kindOf(tried) != kindOf(done) {
		r.t.Errorf("%v: the dry run says %v, and the call %v", q, tried, done)
	}
}

func TestDryRuns(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	tenant := r.token(r.root, "tenant", adminOf("a/**"))
	token := func(name, filter string, accepted bool) {
		q := &api.CreateTokenRequest{Name: name, Rights: adminOf(filter)}
		checkDryRun(r, tenant, TryCreateToken, CreateToken, q, accepted)
	}
	token("new", "a/b", true)
	token("new", "a/b", false)
	token("bad name", "a/b", false)
	token("wider", "b/**", false)
	token("malformed", "a/**/b", false)
	checkDryRun(r, tenant, TryRotateToken, RotateToken, &api.TokenName{Name: "new"}, true)
	checkDryRun(r, tenant, TryRotateToken, RotateToken, &api.TokenName{Name: "nobody"}, false)

	checkDryRun(r, r.root, TrySetQuota, SetQuota, &api.Quota{Subtree: "a/**", Topics: 5}, true)
	checkDryRun(r, r.root, TrySetQuota, SetQuota, &api.Quota{Token: "tenant", Topics: 5}, false)
	checkDryRun(r, r.root, TrySetQuota, SetQuota, &api.Quota{Token: "nobody", Subscriptions: 5}, false)

	checkDryRun(r, r.root, TryChangeSettings, ChangeSettings, &api.ChangeSettingsRequest{PayloadLimit: 2 << 20}, true)
	checkDryRun(r, r.root, TryChangeSettings, ChangeSettings, &api.ChangeSettingsRequest{PayloadLimit: 1 << 30}, false)
	checkDryRun(r, tenant, TryChangeSettings, ChangeSettings, &api.ChangeSettingsRequest{PayloadLimit: 1 << 20}, false)
}
