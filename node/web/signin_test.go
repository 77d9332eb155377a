package web

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/service"
	"chorale/node/service/openid"
	"chorale/node/service/openid/openidtest"
	"chorale/node/service/servicetest"

	"github.com/hashicorp/go-hclog"
)

// cookieFrom sends a request, and returns the header with the last cookie of the response.
func (s site) cookieFrom(request, pattern string, headers ...string) (header, body string) {
	s.t.Helper()
	r := s.open(request, headers...)
	for _, c := range r.Cookies() {
		header = fmt.Sprintf("Cookie: %s=%s", c.Name, c.Value)
	}
	return header, s.finish(r, pattern)
}

func TestOnlyOwnOriginUsesCookieAndCertificate(t *testing.T) {
	for _, c := range []struct {
		fetchSite, origin, proxy string
		counts                   bool
	}{
		{"", "", "", true},
		{"none", "", "", true},
		{"same-origin", "https://proxy.example", "", true},
		{"", "https://node.example", "", true},
		{"", "http://proxy.example", "proxy.example", true},

		{"same-site", "", "", false},
		{"same-site", "https://app.example", "app.example", false},
		{"cross-site", friend, "", false},
		{"", friend, "proxy.example", false},
		{"", "https://node.example:3000", "", false},
		{"", "null", "", false},
	} {
		r := httptest.NewRequest("GET", "https://node.example/v1/tokens", nil)
		r.Header.Set("Cookie", "chorale_token=session")
		r.Header.Set("Sec-Fetch-Site", c.fetchSite)
		r.Header.Set("Origin", c.origin)
		r.Header.Set("X-Forwarded-Host", c.proxy)
		if got := credentialsOf(r); (got.Authorization != "") != c.counts || (got.TLS != nil) != c.counts {
			t.Errorf("%+v: got %+v", c, got)
		}

		r.Header.Set("Authorization", "Bearer own")
		if got := credentialsOf(r); got.Authorization != "Bearer own" {
			t.Errorf("%+v with a token: got %+v", c, got)
		}
	}
}

func TestSessionCookie(t *testing.T) {
	s := newSite(t, newNode(t), false)
	secret := regexp.MustCompile(`chorale_\w+`).FindString(s.want("POST /v1/tokens/t", "201"))
	signIn := `POST /v1/session {"token":"` + secret + `"}`
	for _, header := range []string{
		"X-Forwarded-Proto: https, http", "Forwarded: for=10.0.0.1;proto=https", "Origin: https://localhost",
	} {
		s.want(signIn, "204...; HttpOnly; Secure; SameSite=Strict", header, "Host: localhost")
	}
	cookie, _ := s.cookieFrom(signIn, "204...; HttpOnly; SameSite=Strict")
	if strings.Contains(cookie, strings.TrimPrefix(secret, "chorale_")) {
		t.Error("the cookie has the token")
	}
	s.want("GET /v1/session", `200..."name":"t"`, cookie)
	s.want("DELETE /v1/session", "204...Max-Age=0", cookie, "Authorization: Bearer "+secret)
	s.want("GET /v1/session", "401...has ended", cookie)
	s.want("DELETE /v1/session", "204", cookie)
	s.want(`POST /v1/session {"token":""}`, "400...no usable token")
	s.want(`POST /v1/session {"token":"a","other":1}`, "400...no usable token")
	s.want(`POST /v1/session {"token":"ä"}`, "400...characters that no token has")
	s.want("GET /v1/login", `200..."issuer":""`)
	s.want(`POST /v1/login {"redirect_uri":"https://a.example/"}`, "404...--oidc-issuer")
	s.want("GET /v1/session", "401...--oidc-issuer", "Authorization: Bearer a.b.c")
}

func TestPageKeepsItsSession(t *testing.T) {
	s := newSite(t, newNode(t), false)
	signIn := func(name string) (cookie string) {
		secret := regexp.MustCompile(`chorale_\w+`).FindString(s.want("POST /v1/tokens/"+name+"?publish=a", "201"))
		cookie, _ = s.cookieFrom(`POST /v1/session {"token":"`+secret+`"}`, "204")
		return cookie
	}
	first, second := signIn("first"), signIn("second")

	r := s.open("GET /v1/session", first)
	expectsFirst := sessionHeader + ": " + r.Header.Get(sessionHeader)
	s.finish(r, "200")

	s.want("POST /v1/messages/a x", "401...SESSION_CHANGED", second, expectsFirst)
	s.want("POST /v1/messages/a x", "401...SESSION_CHANGED", expectsFirst)
	s.want("POST /v1/messages/a x", `201..."seq"`, first, expectsFirst)
}

func TestLogin(t *testing.T) {
	issuer, n := openidtest.Start(t), servicetest.Solo(t, true)
	provider, err := openid.New(issuer.Config, hclog.NewNullLogger())
	must.OK(t, err)
	var running sync.WaitGroup
	running.Go(func() { provider.Run(t.Context()) })
	t.Cleanup(running.Wait)
	s := newSite(t, service.New(service.Options{
		Replica: n.Replica, Log: hclog.NewNullLogger(), ElectionTimeout: time.Second, Plaintext: true,
		Members: func() []*api.MemberStatus { return nil }, Provider: provider,
	}), true)
	s.Config.Handler.(*Handler).Provider = provider
	s.want("POST /v1/tokens/t?group=staff", `201..."secret":""`)
	s.want("GET /v1/login", "200..."+issuer.Config.Issuer)
	s.want(`POST /v1/login {}`, "400")
	s.want(`POST /v1/login {"redirect_uri":"javascript:1"}`, "401...redirect URI")

	const request = `POST /v1/login {"redirect_uri":"https://console.example/"`
	pending, body := s.cookieFrom(request+"}", "200...chorale_login=...Max-Age=900; HttpOnly; Secure; SameSite=Strict")
	var begun struct{ URL string }
	must.OK(t, json.Unmarshal([]byte(body), &begun))
	state, code := issuer.Approve(begun.URL, openidtest.Claims{"groups": "staff"})
	finish := fmt.Sprintf(`%s,"state":%q,"code":%q}`, request, state, code)
	s.want(finish, "401...hasn't begun")
	loggedIn, _ := s.cookieFrom(finish, "204...chorale_login=; Max-Age=0", pending)
	signedIn, _ := s.cookieFrom(`POST /v1/session {"token":"`+issuer.JWT("staff")+`"}`, "204")
	s.want("GET /v1/session", `200..."person":"alice@example.org"..."subject":"id-of-alice"`, signedIn)

	// Both JWTs expire after an hour. Only the session from the login outlasts its JWT.
	n.ClockAhead.Store(int64(2 * time.Hour))
	must.Eventually(t, "the cluster's time has jumped",
		func() bool { return time.Until(n.Clock().Time()) > 90*time.Minute })
	s.want("GET /v1/session", "401...session ended", signedIn)
	s.want("GET /v1/session", "200", loggedIn)
}
