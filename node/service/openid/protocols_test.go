package openid_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node"
	"chorale/node/choraletest"
	"chorale/node/service/openid"
	"chorale/node/service/openid/openidtest"
)

// The tests in this file and in renewal_test.go send JWTs to real nodes.

const patience = 2 * time.Minute

type cluster struct {
	*choraletest.Cluster
	t      *testing.T
	issuer *openidtest.Provider
}

// startCluster gives rights to the groups readers, writers and ops. The nodes accept callers without a token, but
// never treat a caller with a bad token as one of them.
func startCluster(t *testing.T, issuer *openidtest.Provider, nodes int) cluster {
	trust := choraletest.Configure(func(c *node.Config) { c.OIDC = issuer.Config })
	c := cluster{choraletest.Start(t, choraletest.Nodes(nodes), trust), t, issuer}
	c.grant("readers", admin.Rights{Subscribe: []string{"a/**"}})
	c.grant("writers", admin.Rights{Publish: []string{"a/**"}})
	c.grant("ops", admin.Rights{Admin: []string{"**"}})
	return c
}

func (c cluster) grant(group string, r admin.Rights) {
	_, err := admin.New(c.Client()).CreateToken(c.t.Context(), group, admin.TokenOptions{Group: group, Rights: r})
	must.OK(c.t, err)
}

func (c cluster) until(what string, done func() bool) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	if !wait.Until(ctx, 20*time.Millisecond, done) {
		c.t.Fatal("timeout: ", what)
	}
}

// readAll returns the payloads of a filter.
func (c cluster) readAll(filter string) (payloads [][]byte) {
	s, err := c.Client().Subscribe(c.t.Context(), client.SubscribeOptions{
		Filters: []string{filter}, Until: client.AtTip(),
	})
	must.OK(c.t, err)
	defer s.Close()
	for m, err := range s.Messages(c.t.Context()) {
		must.OK(c.t, err)
		payloads = append(payloads, bytes.Clone(m.Payload))
	}
	return payloads
}

// request sends an HTTP request such as "GET /v1/status" to a node.
func (c cluster) request(node int, request string, headers ...string) *http.Response {
	method, rest, _ := strings.Cut(request, " ")
	path, body, _ := strings.Cut(rest, " ")
	q, err := http.NewRequestWithContext(c.t.Context(), method, "http://"+c.HTTPAddresses()[node]+path,
		strings.NewReader(body))
	must.OK(c.t, err)
	for _, h := range headers {
		key, value, _ := strings.Cut(h, ": ")
		q.Header.Set(key, value)
	}
	r, err := (&http.Client{Timeout: patience}).Do(q)
	must.OK(c.t, err)
	c.t.Cleanup(func() { r.Body.Close() })
	return r
}

func text(r *http.Response) string {
	body, err := io.ReadAll(r.Body)
	return fmt.Sprint(r.StatusCode, " ", string(body), err)
}

// A verdict says how a node has answered a caller.
type verdict string

const accepted, refused, comeBack verdict = "accepted", "refused", "come back"

// protocols shows a token to the first node in each possible way. It returns the verdict and the node's text.
var protocols = map[string]func(c cluster, token string) (verdict, string){
	"gRPC": func(c cluster, token string) (verdict, string) {
		_, err := c.Dial(client.Options{Token: token, GiveUpAfter: -1}).Get(c.t.Context(), "a/none", client.GetOptions{})
		return grpcVerdict(err)
	},
	"HTTP": func(c cluster, token string) (verdict, string) {
		return httpVerdict(c.request(0, "GET /v1/load/a/none", "Authorization: Bearer "+token))
	},
	"server-sent events": func(c cluster, token string) (verdict, string) {
		r := c.request(0, `POST /v1/session {"token":"`+token+`"}`)
		if r.StatusCode != http.StatusNoContent {
			return httpVerdict(r)
		}
		return httpVerdict(c.request(0, "GET /v1/messages?filter=a/**&until=tip", "Accept: text/event-stream",
			"Cookie: chorale_token="+r.Cookies()[0].Value))
	},
}

func grpcVerdict(err error) (verdict, string) {
	for kind, v := range map[error]verdict{
		client.ErrNoMessage: accepted, client.ErrDenied: refused, client.ErrUnavailable: comeBack,
	} {
		if errors.Is(err, kind) {
			return v, err.Error()
		}
	}
	return "", fmt.Sprint(err)
}

func httpVerdict(r *http.Response) (verdict, string) {
	return map[int]verdict{200: accepted, 401: refused, 503: comeBack}[r.StatusCode], text(r)
}

// want checks the answer over each protocol. It asks again while a busy node tells it to come back.
func (c cluster) want(what, token string, want verdict, part string) {
	c.t.Helper()
	for name, try := range protocols {
		var got verdict
		var text string
		c.until(what, func() bool { got, text = try(c, token); return got != comeBack || want == comeBack })
		if got != want || !strings.Contains(text, part) {
			c.t.Errorf("%s over %s: %q with %s, want %q with %q", what, name, got, text, want, part)
		}
	}
}

func TestExpiredForgedAndForeignJWTs(t *testing.T) {
	t.Parallel()
	c := startCluster(t, openidtest.Start(t), 1)
	c.want("a valid JWT", c.issuer.JWT("readers"), accepted, "")
	large := c.issuer.JWT("readers", strings.Repeat("x", openid.MaxJWTBytes*3/4-500))
	c.want("the largest JWT", large, accepted, "")
	c.want("too large a JWT", c.issuer.JWT(strings.Repeat("x", openid.MaxJWTBytes*3/4)), refused, "fewer groups")
	fetches := c.issuer.KeyRequests.Load()
	for _, bad := range c.issuer.Invalid("ops") {
		c.want(bad.Name, bad.JWT, refused, bad.Complaint)
	}
	c.want("unknown groups", c.issuer.JWT("x", "y"), refused, "none of the groups [x, y] has a token")
	if n := c.issuer.KeyRequests.Load() - fetches; n > 0 {
		t.Errorf("invalid JWTs have caused %d fetches", n)
	}
	c.until("the audit log names the person", func() bool {
		return slices.ContainsFunc(c.readAll("_audit"), func(record []byte) bool {
			return bytes.Contains(record, []byte(`"refused":true`)) && bytes.Contains(record, []byte("id-of-alice"))
		})
	})
	if log := bytes.Join(c.readAll("_audit"), nil); bytes.Contains(log, []byte("eyJ")) {
		t.Errorf("the audit log has a JWT: %s", log)
	}
}

// TestUserTokenBesideProvider uses a token of nearly the largest size.
func TestUserTokenBesideProvider(t *testing.T) {
	t.Parallel()
	c := startCluster(t, openidtest.Start(t), 1)
	o := client.UserTokenOptions{Subscribe: append(slices.Repeat([]string{strings.Repeat("x", 49)}, 200), "a/**")}
	_, err := c.Dial(client.Options{Token: c.issuer.JWT("ops")}).IssueUserToken(t.Context(), "bob", o)
	must.Fail(t, err, client.ErrDenied)

	secret := must.Get(admin.New(c.Client()).CreateToken(t.Context(), "backend",
		admin.TokenOptions{Rights: admin.Rights{Subscribe: []string{"**"}}}))
	token := must.Get(c.Dial(client.Options{Token: secret}).IssueUserToken(t.Context(), "bob", o)).Token
	for name, try := range protocols {
		var got verdict
		var text string
		c.until(name, func() bool { got, text = try(c, token); return got != comeBack })

		open := name == "gRPC" || name == "HTTP"
		if (got == accepted) != open || strings.Contains(text, "a user token can only") == open {
			t.Errorf("%s: %q with %s", name, got, text)
		}
	}
}

func TestRotatedSigningKey(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	c := startCluster(t, openidtest.Start(t), 1)
	old := c.issuer.JWT("readers")
	c.want("before the rotation", old, accepted, "")
	c.issuer.Rotate()
	c.want("the new key", c.issuer.JWT("readers"), accepted, "")
	if got, text := protocols["HTTP"](c, old); got != refused || !strings.Contains(text, "current key") {
		t.Errorf("the withdrawn key: %s", text)
	}
}

func TestProviderIsDown(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	issuer := openidtest.Start(t)
	issuer.Down.Store(true)
	c := startCluster(t, issuer, 1)
	secret, err := admin.New(c.Client()).CreateToken(t.Context(), "plain",
		admin.TokenOptions{Rights: admin.Rights{Subscribe: []string{"a/**"}}})
	must.OK(t, err)
	c.want("a token", secret, accepted, "")
	c.wantAtOnce("a JWT", issuer.JWT("readers"), comeBack, "provider is unavailable")
	c.want("a foreign JWT", issuer.Sign(openidtest.Claims{"aud": "other"}), refused, "is meant for")

	waiting, err := c.Dial(client.Options{Token: issuer.JWT("writers")}).Publisher(client.PublisherOptions{})
	must.OK(t, err)
	result := waiting.Publish(t.Context(), client.Message{Topic: "a/1"})
	issuer.Down.Store(false)
	_, err = result.Wait(t.Context())
	must.OK(t, err)

	issuer.Down.Store(true)
	known := issuer.Sign(openidtest.Claims{"groups": "readers", "sub": "bob"})
	issuer.Rotate()
	if got, text := protocols["HTTP"](c, issuer.JWT("readers")); got != comeBack {
		t.Errorf("a new key: %s", text)
	}
	c.want("a known key, after a failed fetch", known, accepted, "")
	metrics := text(c.request(0, "GET /metrics"))
	for _, name := range []string{
		`key_fetches_total{outcome="failed"}`, `checks_total{outcome="unavailable"}`, "keys_timestamp_seconds",
	} {
		if name = "\nchorale_oidc_" + name + " "; !strings.Contains(metrics, name) || strings.Contains(metrics, name+"0\n") {
			t.Errorf("%s is missing or 0", name)
		}
	}
}

// wantAtOnce is like want, but tries the protocols concurrently, so that they wait for the same fetch.
func (c cluster) wantAtOnce(what, token string, want verdict, part string) {
	var trying sync.WaitGroup
	for name, try := range protocols {
		trying.Go(func() {
			c.t.Run(name, func(t *testing.T) {
				if got, text := try(cluster{c.Cluster, t, c.issuer}, token); got != want || !strings.Contains(text, part) {
					t.Errorf("%s: %q with %s, want %q with %q", what, got, text, want, part)
				}
			})
		})
	}
	trying.Wait()
}

func TestStreamsEndWithTheirJWT(t *testing.T) {
	t.Parallel()
	c := startCluster(t, openidtest.Start(t), 1)
	var events *http.Response
	var subscription *client.Subscription
	life := time.Second
	c.until("all streams are open", func() bool { // a busy machine needs a longer life
		life *= 2
		jwt := c.issuer.Sign(openidtest.Claims{"groups": "readers", "exp": time.Now().Add(life).Unix()})
		var err error
		subscription, err = c.Dial(client.Options{Token: jwt}).Subscribe(t.Context(),
			client.SubscribeOptions{Filters: []string{"a/**"}})
		events = c.request(0, "GET /v1/messages?filter=a/**", "Authorization: Bearer "+jwt, "Accept: text/event-stream")
		return err == nil && events.StatusCode == http.StatusOK
	})
	if got := text(events); !strings.Contains(got, `"code":"TOKEN_EXPIRED"`) {
		t.Errorf("HTTP: %s", got)
	}
	if _, err := subscription.Next(t.Context()); !errors.Is(err, client.ErrDenied) {
		t.Errorf("gRPC: %v", err)
	}
}

// TestPeopleInACluster calls followers, which must tell the leader who the caller is.
func TestPeopleInACluster(t *testing.T) {
	t.Parallel()
	c := startCluster(t, openidtest.Start(t), 3)
	c.grant("tenant", admin.Rights{Admin: []string{"b/**"}})
	first, second := (c.Leader()+1)%3, (c.Leader()+2)%3
	want := func(node int, request, header string, parts ...string) {
		t.Helper()
		var got string
		c.until(request, func() bool { got = text(c.request(node, request, header)); return got[0] != '5' })
		for _, part := range parts {
			if !strings.Contains(got, part) {
				t.Errorf("%s: want %s, got %s", request, part, got)
			}
		}
	}
	jwt := c.issuer.JWT("readers", "writers", "tenant")
	for _, follower := range []int{first, second} {
		c.until("the follower has applied the grant", func() bool {
			return strings.Contains(text(c.request(follower, "GET /v1/session", "Authorization: Bearer "+jwt)), "+tenant")
		})
	}

	var cookie string
	c.until("a sign-in", func() bool {
		for _, set := range c.request(first, `POST /v1/session {"token":"`+jwt+`"}`).Cookies() {
			cookie = "Cookie: chorale_token=" + set.Value
		}
		return cookie != "" && c.request(second, "GET /v1/session", cookie).StatusCode == http.StatusOK
	})
	want(second, "GET /v1/session", cookie, `"name":"readers+writers+tenant"`, `"person":"alice@example.org"`)
	want(second, "POST /v1/messages/a/1 x", cookie, `"seq"`)
	want(second, "POST /v1/messages/c x", cookie, "403")
	want(second, "POST /v1/tokens/app?publish=b/1", cookie, "201")
	want(second, "GET /v1/tokens", cookie, `"name":"app","parent":"tenant"`)
	want(second, "POST /v1/tokens/more?publish=b/1&group=more", cookie, "403", "only the administrator of **")
	want(first, "DELETE /v1/session", cookie, "204")
	want(first, "GET /v1/session", cookie, "401")
	c.until("the other node refuses the cookie", func() bool {
		return c.request(second, "GET /v1/session", cookie).StatusCode == http.StatusUnauthorized
	})
	person := `","by":"user alice@example.org","person":{"issuer":"` + c.issuer.Config.Issuer + `","subject":"id-of-alice"`
	log := string(bytes.Join(c.readAll("_audit"), nil))
	for _, action := range []string{"SignIn", "CreateToken", "SignOut"} {
		if !strings.Contains(log, action+person) {
			t.Errorf("the audit log doesn't say who called %s: %s", action, log)
		}
	}

	// The loss of one group ends a subscription only if it needs that group.
	subscribe := func(filter string) *client.Subscription {
		o := client.SubscribeOptions{Filters: []string{filter}}
		s, err := c.Dial(client.Options{Token: jwt}).Subscribe(t.Context(), o)
		must.OK(t, err)
		return s
	}
	goesOn, ends := subscribe("a/2"), subscribe("b/**")
	if _, err := admin.New(c.Client()).RevokeToken(t.Context(), "tenant"); err != nil {
		t.Fatal(err)
	}
	if _, err := ends.Next(t.Context()); !errors.Is(err, client.ErrDenied) {
		t.Errorf("after the revocation: %v", err)
	}
	want(first, "POST /v1/messages/a/2 x", "Authorization: Bearer "+jwt, `"seq"`)
	_, err := goesOn.Next(t.Context())
	must.OK(t, err)

	// Without a majority, a session works on its node alone.
	c.Kill(second)
	c.Kill(3 - first - second)
	c.until("the node knows of the outage", func() bool { return c.request(first, "GET /readyz").StatusCode != 200 })
	r := c.request(first, `POST /v1/session {"token":"`+jwt+`"}`)
	if r.StatusCode != http.StatusNoContent {
		t.Fatal(text(r))
	}
	cookie = "Cookie: chorale_token=" + r.Cookies()[0].Value
	want(first, "GET /v1/session", cookie, `"name":"readers+writers"`)
	want(first, "DELETE /v1/session", cookie, "204")
	if r := c.request(first, "GET /v1/session", cookie); r.StatusCode == http.StatusOK {
		t.Error("the session works after the sign-out")
	}
}
