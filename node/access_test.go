package node_test

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/certs"
	"chorale/internal/message"
	"chorale/internal/must"
	. "chorale/node"
	"chorale/node/internal/nodetest"
	"chorale/node/service/servicetest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
)

// See package servicetest for the letters of the callers.
const anyToken, unauthenticated = servicetest.AnyToken, servicetest.Unauthenticated

// httpRights is servicetest.Rights for HTTP. Signing in takes its token from the body; package web tests it.
var httpRights = map[string]string{
	"GET /healthz":                           anyToken + unauthenticated,
	"GET /readyz":                            anyToken + unauthenticated,
	"GET /v1/openapi.json":                   anyToken + unauthenticated,
	"GET /metrics":                           anyToken,
	"GET /debug/pprof/cmdline":               "no",
	"GET /v1/status":                         anyToken,
	"POST /v1/handled/x?seq=1":               anyToken,
	"GET /v1/catch-up/x":                     anyToken,
	"GET /v1/producers/x":                    anyToken,
	"POST /v1/producers/x":                   "noabp",
	"POST /v1/messages/a/x":                  "noap",
	`POST /v1/messages {"topic":"a/x"}`:      "noap",
	"GET /v1/messages?filter=a/**&until=tip": "noasc",
	"POST /v1/read filter=a/**&until=tip":    "noasc",
	"GET /v1/messages/a/x":                   "noasc",
	"GET /v1/load/a/x":                       "noasc",
	"GET /v1/topics?filter=a/**":             "noasc",
	"GET /v1/explain?filter=a/**":            "noasc",

	"GET /":                   anyToken + unauthenticated,
	"GET /v1/login":           anyToken + unauthenticated,
	"GET /v1/session":         anyToken,
	"GET /v1/parse":           anyToken,
	"GET /v1/cluster":         anyToken,
	"GET /v1/subscriptions":   anyToken,
	"GET /v1/tenants":         "nor",
	"GET /v1/members":         anyToken,
	"GET /v1/settings":        anyToken,
	"GET /v1/group-summaries": anyToken,
	"GET /v1/tree?prefix=a":   "noasc",
	"GET /v1/layout":          "nor",
	"GET /v1/retention":       anyToken,
	"GET /v1/retention/preview?filter=a/x&age=9d": "noa",
	"POST /v1/retention?filter=a/y&age=9d":        "noa",
	"GET /v1/deletions/preview?filter=a/none":     "noa",
	"POST /v1/deletions?filter=a/none":            "noa",
	"GET /v1/erasures":                            "noabr",
	"POST /v1/erasures/begin":                     "nor",
	"GET /v1/quotas":                              anyToken,
	"POST /v1/quotas?subtree=a/z/**&topics=9":     "noa",
	"DELETE /v1/quotas?default=true":              "no",
	"DELETE /v1/retention?filter=**":              "no",
	"POST /v1/members/nobody?change=remove":       "nor",
	"POST /v1/members/nobody?change=drain":        "nor",
	"DELETE /v1/session":                          anyToken + unauthenticated,

	"GET /v1/messages/a/x?stale=true":                          "noasc",
	"GET /v1/messages?filter=a/**&last=1&until=tip&stale=true": "noasc",
	"GET /v1/retention/preview?filter=a/x&keep_last=1":         "noa",

	"GET /v1/tokens":                         anyToken,
	"POST /v1/tokens/-invalid?subscribe=a/x": "noab",
	"POST /v1/rotate/nobody":                 "noab",
	"DELETE /v1/tokens/nobody":               "noab",
	"POST /v1/settings?topic_limit=10000000": "nor",

	"POST /v1/user-tokens?user=u&subscribe=a/x": "oas",

	"GET /v1/certificates":             "nor",
	"POST /v1/revocations?node=nobody": "nor",
	"DELETE /v1/revocations/key-0":     "no",

	"GET /v1/groups":                                   anyToken,
	"GET /v1/groups/a/none":                            "noapscr",
	"POST /v1/groups/a/g?filter=a/**":                  "noa",
	"GET /v1/removals/preview?group=a/none":            "noap",
	"DELETE /v1/groups/a/none":                         "noap",
	"GET /v1/seek/a/none?from=tip":                     "noap",
	"GET /v1/skip/a/none":                              "noap",
	"POST /v1/skip/a/none?seq=1":                       "noap",
	"POST /v1/seek/a/none?filter=a/**":                 "noa",
	"POST /v1/join/a/none?filter=a/**&after=999999999": "noa", // the wrong start ends the response
	"GET /v1/dead-letters/a/none":                      "noap",
	"DELETE /v1/dead-letters/a/none":                   "noap",
	"POST /v1/retry/a/none":                            "noap",
	"POST /v1/commit/a/none?slot=0&lease=1":            "noap",
}

// visitor is a caller with its connections to one node.
type visitor struct {
	token string
	conn  *grpc.ClientConn
	web   *http.Client
	url   string
}

func newVisitor(t *testing.T, at Addresses, config *tls.Config) visitor {
	v := visitor{url: "https://" + at.HTTP, web: &http.Client{Transport: &http.Transport{TLSClientConfig: config.Clone()}}}
	v.conn = must.Get(grpc.NewClient(at.API, grpc.WithNoProxy(),
		grpc.WithTransportCredentials(credentials.NewTLS(config))))
	t.Cleanup(func() { v.conn.Close(); v.web.CloseIdleConnections() })
	return v
}

func (v visitor) context(t *testing.T) context.Context {
	if v.token == "" {
		return t.Context()
	}
	return metadata.AppendToOutgoingContext(t.Context(), api.AuthorizationKey, "Bearer "+v.token)
}

// callGRPC returns the code and the text of the first response.
func (v visitor) callGRPC(t *testing.T, m protoreflect.MethodDescriptor, request string) (codes.Code, string) {
	ctx, cancel := context.WithTimeout(v.context(t), patience)
	defer cancel()
	var q, r proto.Message = dynamicpb.NewMessage(m.Input()), dynamicpb.NewMessage(m.Output())
	must.Get(0, protojson.Unmarshal([]byte(cmp.Or(request, "{}")), q))
	published := new(api.PublishResponse)
	if m.Name() == "Publish" {
		var b message.Builder
		b.Add(0, message.Entry{Topic: "a/x"})
		q = &api.PublishRequest{Batch: b.Encode(nil, message.ProducerID{})}
		r = published
	}
	loaded := new(api.LoadManyResponse)
	if m.Name() == "LoadMany" {
		r = loaded
	}
	stream, err := v.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true},
		fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name()))
	if err == nil {
		_ = stream.SendMsg(q) // RecvMsg returns the error
		err = stream.RecvMsg(r)
	}
	if len(loaded.Results) > 0 {
		err = loaded.Results[0].Error.Err()
	}
	switch e := published.Error; {
	case e.GetKind() == api.PublishError_DENIED:
		return codes.PermissionDenied, e.Message
	case e != nil, status.Code(err) == codes.Aborted:
		return codes.Unavailable, ""
	}
	return status.Code(err), fmt.Sprint(r, err)
}

func (v visitor) callHTTP(t *testing.T, request string) (codes.Code, string) {
	parts := append(strings.Fields(request), "")
	q := must.Get(http.NewRequestWithContext(t.Context(), parts[0], v.url+parts[1], strings.NewReader(parts[2])))
	if v.token != "" {
		q.Header.Set("Authorization", "Bearer "+v.token)
	}
	r := must.Get(v.web.Do(q))
	defer r.Body.Close()
	code := map[int]codes.Code{
		401: codes.Unauthenticated,
		403: codes.PermissionDenied,
		500: codes.Internal,
		503: codes.Unavailable,
		504: codes.Unavailable,
	}
	return code[r.StatusCode], string(must.Get(io.ReadAll(r.Body)))
}

// securedCluster starts three nodes, and returns all callers by their letter. They call a node that
// was a follower at first.
func securedCluster(t *testing.T) (map[string]*nodetest.Node, map[rune]visitor) {
	d := certs.Dir(t.TempDir())
	n := tlsNode{ca: must.Get(d.CreateCA(testValidity)), files: d.Files("node")}
	must.Get(0, d.Save("node", must.Get(n.ca.Node("node", testValidity)), false))
	w := threeNodes(t, func(c *Config) { c.TLS, c.Pprof = n.files, true })
	at := w["n1"].At
	if logOf(w["n1"].Config).says("entering leader state") {
		at = w["n2"].At
	}
	all := map[rune]visitor{
		'n': newVisitor(t, at, must.Get(n.files.ClientConfig())),
		'c': newVisitor(t, at, n.asClient("c")),
		'0': newVisitor(t, at, must.Get(certs.Files{CA: n.files.CA}.ClientConfig())),
		'4': newVisitor(t, at, n.asClient("o")), // named like a token with a secret
	}
	tokens := api.NewAdminClient(all['n'].conn)
	for letter, q := range servicetest.Tokens() {
		v := cmp.Or(all[letter], all['0'])
		within(t, "a token is created", func() bool {
			r, err := tokens.CreateToken(t.Context(), q)
			v.token = r.GetSecret()
			if err != nil {
				all['n'].revoke(t, q.Name)
			}
			return err == nil
		})
		if letter == '1' {
			v.token += "A"
		}
		all[letter] = v
	}
	all['n'].revoke(t, "2")
	return w, all
}

func (v visitor) revoke(t *testing.T, name string) {
	within(t, "a token is revoked", func() bool {
		_, err := api.NewAdminClient(v.conn).RevokeToken(t.Context(), &api.TokenName{Name: name})
		return status.Code(err) == codes.NotFound
	})
}

// eachMethod ranges over all methods of Chorale's services.
func eachMethod(yield func(string, protoreflect.MethodDescriptor) bool) {
	protoregistry.GlobalFiles.RangeFilesByPackage("chorale.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			s := f.Services().Get(i)
			for j := range s.Methods().Len() {
				if m := s.Methods().Get(j); !yield(string(m.Name()), m) {
					return false
				}
			}
		}
		return true
	})
}

func TestHTTPRightsAreComplete(t *testing.T) {
	var described struct{ Paths map[string]map[string]any }
	must.Get(0, json.Unmarshal(must.Get(os.ReadFile("web/openapi.json")), &described))
	if len(described.Paths) == 0 {
		t.Fatal("openapi.json has no paths")
	}
	requests := append(slices.Collect(maps.Keys(httpRights)), "POST /v1/session", "POST /v1/login")
	for path, operations := range described.Paths {
		for method := range operations {
			route, _, named := strings.Cut(strings.ToUpper(method)+" "+path, "{")
			if !slices.ContainsFunc(requests, func(request string) bool {
				rest, ok := strings.CutPrefix(request, route)
				return ok && (named || !strings.HasPrefix(rest, "/"))
			}) {
				t.Errorf("httpRights has no row for %s %s", method, path)
			}
		}
	}
}

// TestWhoMayDoWhat makes every call as every caller, through both adapters.
// TestTLSListeners and TestForgedGossip cover who can connect at all.
func TestWhoMayDoWhat(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	w, visitors := securedCluster(t)
	var seen strings.Builder // all responses, including errors, metrics and the audit log
	check := func(name, allowed string, call func(visitor) (codes.Code, string)) {
		for _, letter := range servicetest.Callers {
			var got codes.Code
			var text string
			within(t, name+" is answered", func() bool { got, text = call(visitors[letter]); return got != codes.Unavailable })
			seen.WriteString(text)
			ok := got == codes.PermissionDenied
			if strings.ContainsRune(allowed, letter) {
				ok = !ok && got != codes.Unauthenticated && got != codes.Internal && got != codes.Unimplemented
			} else if strings.ContainsRune(unauthenticated, letter) {
				ok = got == codes.Unauthenticated
			}
			if !ok {
				t.Errorf("%s by %c: %v, %.200s", name, letter, got, text)
			}
		}
	}
	for name, m := range eachMethod {
		row := servicetest.Rights[name] // a missing row allows nobody, so the node's call fails the test
		check(name, row.Allowed, func(v visitor) (codes.Code, string) { return v.callGRPC(t, m, row.Request) })
	}
	for request, allowed := range httpRights {
		check(request, allowed, func(v visitor) (codes.Code, string) { return v.callHTTP(t, request) })
	}

	var stream api.Stream_SubscribeClient
	within(t, "a subscription is open", func() bool {
		stream = must.Get(api.NewStreamClient(visitors['s'].conn).Subscribe(visitors['s'].context(t),
			&api.SubscribeRequest{Filters: []string{"a/x"}}))
		_, err := stream.Recv()
		return err == nil
	})
	var feed *http.Response
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	within(t, "a subscription over HTTP is open", func() bool {
		q := must.Get(http.NewRequestWithContext(ctx, "GET", visitors['s'].url+"/v1/messages?filter=a/x", nil))
		q.Header.Set("Authorization", "Bearer "+visitors['s'].token)
		feed = must.Get(visitors['s'].web.Do(q))
		t.Cleanup(func() { feed.Body.Close() })
		return feed.StatusCode == http.StatusOK
	})
	visitors['n'].revoke(t, "s")
	within(t, "the subscription ends", func() bool { _, err := stream.Recv(); return err != nil })
	if events, err := io.ReadAll(feed.Body); err != nil || !strings.Contains(string(events), `"event":"error"`) {
		t.Errorf("the subscription over HTTP ended with %v: %s", err, events)
	}

	var audit string
	within(t, "the audit log is read", func() bool {
		_, audit = visitors['o'].callHTTP(t, "GET /v1/messages?filter=_audit&until=tip")
		return strings.Contains(audit, `"end"`)
	})
	accepted := strings.Join(slices.DeleteFunc(strings.Split(audit, "\n"), func(line string) bool {
		return strings.Contains(line, `\"refused\":true`)
	}), "\n")
	for name, row := range servicetest.Rights {
		if got := strings.Contains(accepted, fmt.Sprintf(`\"%s\",\"by\":\"token o\"`, name)); got != row.Audited {
			t.Errorf("%s is in the audit log: %v", name, got)
		}
	}
	for letter, v := range visitors {
		logged := func(id string) bool { return logOf(w[id].Config).says(v.token) }
		if v.token != "" && (strings.Contains(seen.String()+audit, v.token) || slices.ContainsFunc(firstNodes, logged)) {
			t.Errorf("the secret of %c has leaked", letter)
		}
	}
}
