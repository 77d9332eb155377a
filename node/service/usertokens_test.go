package service

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/verify"
	"chorale/node/admission/budget"
	"chorale/node/delivery"
	"chorale/node/service/servicetest"
	"chorale/node/service/usertoken"

	"github.com/hashicorp/go-hclog"
)

// In these tests, all that a user must not learn has "hidden" in its name. TestUserTokenMakesEveryCall in package node
// tries all calls through the adapters.

const issuerName = "hidden-issuer"

// userRig has an issuer that administers a/** and hidden/** for two days.
type userRig struct {
	*rig
	issuer *Caller
}

func newUserRig(t *testing.T) userRig {
	t.Parallel()
	r := newRig(t, true)
	return userRig{r, r.with(must.Get(CreateToken.Do(t.Context(), r.root, &api.CreateTokenRequest{
		Name: issuerName, Rights: &api.Rights{Admin: []string{"a/**", "hidden/**"}}, Ttl: api.Duration(48 * time.Hour),
	})))}
}

// issue returns a user token that reads a/x.
func (r userRig) issue(user string) string {
	q := &api.IssueUserTokenRequest{User: user, Subscribe: []string{"a/x"}}
	return must.Get(IssueUserToken.Do(r.t.Context(), r.issuer, q)).Token
}

func (r userRig) authenticate(jwt string) (*Caller, error) {
	return r.service.Authenticate(r.t.Context(), Credentials{Authorization: "Bearer " + jwt, Address: "host:1"}, Read)
}

func (r userRig) user(name string) *Caller { return must.Get(r.authenticate(r.issue(name))) }

// refuses expects an error with a reason, which reveals nothing.
func (r userRig) refuses(what string, err error, reason string) {
	r.t.Helper()
	e, ok := errors.AsType[*Error](err)
	if !ok || e.Reason != reason || strings.Contains(fmt.Sprint(e, e.Details), "hidden") {
		r.t.Errorf("%s: got %#v, want %s", what, err, reason)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func readOwn() *api.SubscribeRequest { return &api.SubscribeRequest{Filters: []string{"a/x"}} }

func TestWhoIssuesUserTokens(t *testing.T) {
	r := newUserRig(t)
	session := must.Get(SignIn.Do(t.Context(), r.issuer, &SignInRequest{}))
	for what, s := range map[string]*Caller{
		"anonymous":   r.root,
		"a session":   r.with(&api.TokenSecret{Secret: session.Secret}),
		"a user":      r.user("alice"),
		"a publisher": r.token(r.root, "p", &api.Rights{Publish: []string{"a/**"}}),
	} {
		if got := try(t.Context(), s, "IssueUserToken"); got != Denied {
			t.Errorf("%s: got %q", what, got)
		}
	}

	operator := r.token(r.root, "o", adminOf("**"))
	reader := r.token(r.root, "s", &api.Rights{Subscribe: []string{"a/**"}})
	must.Equal(t, tryWith(t.Context(), operator, "IssueUserToken", `{"user":"u","subscribe":["_audit"]}`), Denied)
	must.Equal(t, tryWith(t.Context(), reader, "IssueUserToken", `{"user":"u","subscribe":["b/x"]}`), Denied)

	for _, name := range []string{"", "*", "**", "bob*", "bob/inbox", "/"} {
		q := &api.IssueUserTokenRequest{User: name, Subscribe: []string{"a/x"}}
		r.refuses("the name "+name, errorOf(IssueUserToken.Do(t.Context(), reader, q)), "INVALID")
	}

	rooms := &api.IssueUserTokenRequest{User: "alice"}
	for i := range 200 {
		rooms.Subscribe = append(rooms.Subscribe, fmt.Sprintf("chat/rooms/%036d", i))
	}
	must.Get(r.authenticate(must.Get(IssueUserToken.Do(t.Context(), operator, rooms)).Token))
	rooms.Subscribe = append(rooms.Subscribe, rooms.Subscribe...)
	r.refuses("too many rooms", errorOf(IssueUserToken.Do(t.Context(), operator, rooms)), "INVALID")
}

// TestUserTokensSignedOffline has genuine signatures under claims that no node would sign.
func TestUserTokensSignedOffline(t *testing.T) {
	r := newUserRig(t)
	now := r.Clock().Time()
	valid := usertoken.Claims{User: "alice", Subscribe: []string{"a/x"}, Expires: now.Add(maxUserTTL)}
	must.Get(r.authenticate(must.Get(usertoken.Sign(r.issuer.secret, valid))))

	for what, edit := range map[string]func(*usertoken.Claims){
		"reads more":         func(c *usertoken.Claims) { c.Subscribe = []string{"a/x", "*/x"} },
		"a star as the name": func(c *usertoken.Claims) { c.User = "*" },
		"a name with levels": func(c *usertoken.Claims) { c.User = "bob/inbox" },
		"a reserved topic":   func(c *usertoken.Claims) { c.Subscribe = []string{"_audit/a/x"} },
		"a bad filter":       func(c *usertoken.Claims) { c.Subscribe = []string{"a/**/x"} },
		"no filter":          func(c *usertoken.Claims) { c.Subscribe = nil },
		"a bad name":         func(c *usertoken.Claims) { c.User = "a\nb" },
		"lasts too long":     func(c *usertoken.Claims) { c.Expires = now.Add(25 * time.Hour) },
		"not valid yet":      func(c *usertoken.Claims) { c.NotBefore = now.Add(time.Hour) },
	} {
		claims := valid
		edit(&claims)
		r.refuses(what, errorOf(r.authenticate(must.Get(usertoken.Sign(r.issuer.secret, claims)))), "UNAUTHENTICATED")
	}

	fromBackup := must.Get(usertoken.Sign(r.issuer.token.Hash, valid))
	r.refuses("another key", errorOf(r.authenticate(fromBackup)), "UNAUTHENTICATED")
	header, _, _ := strings.Cut(r.issue("alice"), ".")
	_, rest, _ := strings.Cut(fromBackup, ".")
	r.refuses("another signature", errorOf(r.authenticate(header+"."+rest)), "UNAUTHENTICATED")
}

func TestUserStaysWithinFilters(t *testing.T) {
	r := newUserRig(t)
	r.Publish("", "a/x", "a/y")
	must.Get(CreateGroup.Do(t.Context(), r.root, &api.GroupConfig{Name: "a/g", Filters: []string{"a/**"}}))
	alice := r.user("alice")

	own := must.Get(open(r.rig, Read, alice, readOwn()).Recv()).Position
	forged := verify.Position{Cluster: r.service.cluster(), Filters: []string{"a/y"}}.String()
	for _, c := range []struct{ call, request string }{
		{"Read", `{"filters":["a/*"]}`},
		{"Read", `{"filters":["a/x","a/y"],"backward":true}`},
		{"Read", fmt.Sprintf(`{"position":%q}`, forged)},
		{"Read", fmt.Sprintf(`{"filters":["a/x"],"position":%q,"add_filters":["a/y"]}`, own)},
		{"Read", `{"filters":["a/x"],"slot":{"count":1,"group":"a/g"}}`},
		{"Subscribe", `{"filters":["a/x"],"slot":{"count":1,"group":"a/g"}}`},
		{"Subscribe", `{"filters":["a/x","a/y"]}`},
		{"Get", `{"topic":"a/y"}`},
		{"Get", `{"topic":"a/y","at":{}}`},
		{"Load", `{"topic":"a/y"}`},

		// Even within its filters, a user has only plain reads.
		{"Read", `{"filters":["a/x"],"where":"true"}`},
		{"Read", `{"filters":["a/x"],"where":"true","backward":true}`},
		{"Subscribe", `{"filters":["a/x"],"where":"true"}`},
		{"Subscribe", `{"filters":["a/x"],"slot":{"count":1}}`},
		{"ListTopics", `{"filters":["a/x"]}`},
		{"Send", `{"messages":[{"topic":"a/x"}]}`},
		{"OpenProducer", `{"producer":"p"}`},
	} {
		byUser, byIssuer := tryWith(t.Context(), alice, c.call, c.request), tryWith(t.Context(), r.issuer, c.call, c.request)
		if byUser != Denied || byIssuer != "" {
			t.Errorf("%s %s: the user got %q, and the issuer %q", c.call, c.request, byUser, byIssuer)
		}
	}
	must.Equal(t, tryWith(t.Context(), alice, "Read", fmt.Sprintf(`{"filters":["a/x"],"position":%q}`, forged)), Invalid)
	r.refuses("Publish", Publish.Do(t.Context(), alice, &oneBatch{batch: servicetest.Batch("", "a/x")}), "DENIED")

	// These calls have no method in package api.
	for _, call := range []Call{GetMetrics, Profile, Describe, SignIn, SignOut} {
		r.refuses(call.rules().name, alice.toError(alice.authorize(t.Context(), call.rules())), "DENIED")
	}
	must.Equal(t, r.service.refusedKnown.len(), 0)
}

func TestUserLearnsNoOtherNames(t *testing.T) {
	r := newUserRig(t)
	r.Publish("", "a/x", "a/hidden")
	for _, filter := range []string{"a/hidden", "a/**"} {
		must.Get(Delete.Do(t.Context(), r.root, &api.DeleteRequest{Filter: filter}))
	}
	r.Publish("", "a/x", "a/hidden")
	alice := r.user("alice")

	seen := ""
	q := readOwn()
	q.UntilTip = true
	must.OK(t, Read.Do(t.Context(), alice, q, func(response *api.ReadResponse) error {
		seen += fmt.Sprint(response)
		return nil
	}))
	seen += fmt.Sprint(delivery.TrimPoints(alice.token, []retention.TrimPoint{{Filter: "a/hidden", Seq: 1}}, 0))
	for word, want := range map[string]bool{"deletions": true, "hidden": false, "a/**": false, "node_id": false} {
		if strings.Contains(seen, word) != want {
			t.Errorf("has %s: %v, in %s", word, !want, seen)
		}
	}

	r.service.options.Members = func() []*api.MemberStatus {
		return []*api.MemberStatus{{NodeId: "hidden", Gossip: "alive", ApiAddress: "hidden:1"}}
	}
	outage := alice.run(t.Context(), &Get.rule, nil, func(context.Context) error {
		return alice.noLeader("hidden is down")
	})
	r.refuses("an outage", outage, "UNAVAILABLE")
}

func TestUserTokenEnds(t *testing.T) {
	name := &api.TokenName{Name: issuerName}
	for what, c := range map[string]struct {
		end    func(userRig)
		reason string
	}{
		"expiry":          {func(r userRig) { r.setTime(47 * time.Hour) }, api.ReasonTokenExpired},
		"issuer's expiry": {func(r userRig) { r.setTime(49 * time.Hour) }, "UNAUTHENTICATED"},
		"rotation":        {func(r userRig) { must.Get(RotateToken.Do(r.t.Context(), r.root, name)) }, "UNAUTHENTICATED"},
		"revocation":      {func(r userRig) { must.Get(RevokeToken.Do(r.t.Context(), r.root, name)) }, "UNAUTHENTICATED"},
	} {
		t.Run(what, func(t *testing.T) {
			r := newUserRig(t)
			r.token(r.root, "other", nil) // without any token, this cluster would keep no audit log
			r.setTime(40 * time.Hour)
			jwt := r.issue("alice")
			if c.reason != api.ReasonTokenExpired { // only a backend can sign a token that would outlast its issuer
				jwt = must.Get(usertoken.Sign(r.issuer.secret, usertoken.Claims{
					User: "alice", Subscribe: []string{"a/x"}, Expires: r.Clock().Time().Add(maxUserTTL),
				}))
			}
			stream := open(r.rig, Subscribe, must.Get(r.authenticate(jwt)), readOwn())
			must.Get(stream.Recv())

			c.end(r)
			r.refuses("an open stream", finalError(stream), c.reason)
			r.refuses("a new caller", errorOf(r.authenticate(jwt)), c.reason)
			recorded := r.service.refusedKnown.len()+r.service.refusedUnauthenticated.len() > 0
			must.Equal(t, recorded, c.reason != api.ReasonTokenExpired)
		})
	}
}

func TestUserIsListedWithoutReports(t *testing.T) {
	r := newUserRig(t)
	q := readOwn()
	q.ReportHandled = true
	must.Equal(t, must.Get(open(r.rig, Read, r.user("alice"), q).Recv()).Opened.GetSubscriptionId(), "")

	listed := must.Get(ListSubscriptions.Do(t.Context(), r.issuer, &api.ListSubscriptionsRequest{}))
	must.Equal(t, listed.Subscriptions[0].Client, "token hidden-issuer (user alice)")
}

// TestUserHasNoCredential checks what would stop a user if a call that writes or forwards were opened by mistake.
func TestUserHasNoCredential(t *testing.T) {
	r := newUserRig(t)
	must.Equal(t, r.service.policy().Accepts(r.user("alice").token.Credential()), false)
}

func TestExpiredTokenGetsNoNewSecret(t *testing.T) {
	r := newUserRig(t)
	r.setTime(49 * time.Hour)
	must.Equal(t, kindOf(errorOf(RotateToken.Do(t.Context(), r.root, &api.TokenName{Name: issuerName}))), Invalid)
}

// TestUserCannotKeepOthersOut fills a node's connections with those of one user.
func TestUserCannotKeepOthersOut(t *testing.T) {
	r := newUserRig(t)
	b := budget.New(budget.Limits{Bytes: 1 << 30, Connections: 100, Processors: 1}, hclog.NewNullLogger())
	connect := func(s *Caller) (isOpen func() bool) {
		near, far := net.Pipe()
		asRequest(t, b.Add(far), s, func(context.Context, *Caller) {})
		return func() bool { return near.SetDeadline(time.Time{}) == nil } // it fails once either end is closed
	}
	mallory := r.user("mallory")
	flood := func() {
		for range 100 {
			connect(mallory)
		}
	}

	flood()
	for i := range 20 {
		isOpen := connect(r.user(fmt.Sprint(i)))
		flood()
		must.Equal(t, isOpen(), true)
	}

	// Nor can a crowd of users keep out their backend.
	crowd := func() {
		for i := range 100 {
			connect(r.user(fmt.Sprint(i)))
		}
	}
	crowd()
	var backend []func() bool
	for range 20 {
		backend = append(backend, connect(r.issuer))
	}
	crowd()
	for _, isOpen := range backend {
		must.Equal(t, isOpen(), true)
	}
}

func TestUsersShareQuotasOfIssuer(t *testing.T) {
	r := newUserRig(t)
	alice, bob := r.user("alice"), r.user("bob")
	r.Publish(strings.Repeat("x", 50_000), "a/x")
	must.Get(SetQuota.Do(t.Context(), r.root, &api.Quota{
		Token: issuerName, Subscriptions: 1, ReadBytesPerSecond: 1,
	}))

	stream := open(r.rig, Subscribe, alice, readOwn())
	throttled := ""
	for throttled == "" {
		throttled = must.Get(stream.Recv()).Throttled
		r.Publish("", "a/x")
	}
	must.Equal(t, throttled, delivery.UnnamedQuota)
	r.refuses("a second subscription", errorOf(open(r.rig, Read, bob, readOwn()).Recv()), api.ReasonQuota)
}
