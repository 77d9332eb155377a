package node_test

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"chorale/api"
	"chorale/node/service/servicetest"

	"google.golang.org/grpc/codes"
)

// openToUsers matches the only calls and routes that a user token may use.
var openToUsers = regexp.MustCompile(`^(Subscribe|Read|Get|Load)$|^GET /v1/(messages|load)\b|^POST /v1/read\b`)

// TestUserTokenMakesEveryCall uses both adapters of the leader and of the followers. The issuer has all rights, and the
// user has those to the topics of all requests.
func TestUserTokenMakesEveryCall(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	w, visitors := securedCluster(t)

	var issued *api.UserToken
	within(t, "a user token is issued", func() bool {
		issued, _ = api.NewAdminClient(visitors['o'].conn).IssueUserToken(visitors['o'].context(t),
			&api.IssueUserTokenRequest{User: "alice", Subscribe: []string{"a/**"}})
		return issued != nil
	})

	aboutCluster := regexp.MustCompile(`\bn[123]\b|127\.0\.0\.1|token o\b`)
	for id, n := range w {
		user := newVisitor(t, n.At, visitors['0'].web.Transport.(*http.Transport).TLSClientConfig)
		user.token = issued.Token
		check := func(name string, call func() (codes.Code, string)) {
			var got codes.Code
			var text string
			within(t, name+" is answered", func() bool { got, text = call(); return got != codes.Unavailable })

			failed := got == codes.Unauthenticated || got == codes.Internal
			if failed || (got == codes.PermissionDenied) == openToUsers.MatchString(name) || aboutCluster.MatchString(text) {
				t.Errorf("%.80s at %s: %v, %.300s", name, id, got, text)
			}
		}

		for name, m := range eachMethod {
			check(name, func() (codes.Code, string) { return user.callGRPC(t, m, servicetest.Rights[name].Request) })
		}

		requests := []string{`POST /v1/session {"token":"` + user.token + `"}`}
		for request, allowed := range httpRights {
			if public := strings.Contains(allowed, unauthenticated); !public {
				requests = append(requests, request)
			}
		}
		for _, request := range requests {
			check(request, func() (codes.Code, string) { return user.callHTTP(t, request) })
		}

		for count, limit := range map[int]string{7000: "64 KiB", 16_000: "128 KiB"} {
			for _, key := range []string{"filter", "%66ilter", "add%5Ffilter"} {
				request := "POST /v1/read until=tip" + strings.Repeat("&"+key+"=a/x", count)
				if _, text := user.callHTTP(t, request); !strings.Contains(text, limit) {
					t.Errorf("%d times %s of a user at %s: want the limit of %s, got %.300s", count, key, id, limit, text)
				}
			}
		}

		if logOf(w[id].Config).says(user.token) {
			t.Errorf("%s has logged the user token", id)
		}
	}
}
