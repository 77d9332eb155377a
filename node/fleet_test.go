package node_test

import (
	"net/url"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/certs"
	"chorale/internal/must"
	. "chorale/node"

	"google.golang.org/grpc/codes"
)

// TestFleet gives rights to many certificates with one token. The devices call every node, so some calls are forwarded.
func TestFleet(t *testing.T) {
	t.Parallel()
	d := certs.Dir(t.TempDir())
	n := tlsNode{ca: must.Get(d.CreateCA(testValidity)), files: d.Files("node")}
	must.Get(0, d.Save("node", must.Get(n.ca.Node("node", testValidity)), false))
	w := threeNodes(t, func(c *Config) { c.TLS = n.files })
	root := newVisitor(t, w["n1"].At, must.Get(n.files.ClientConfig()))
	grant := func(name string, rights *api.Rights) {
		within(t, "a token is created", func() bool {
			q := &api.CreateTokenRequest{Name: name, Certificate: true, Rights: rights}
			_, err := api.NewAdminClient(root.conn).CreateToken(t.Context(), q)
			return err == nil || strings.Contains(err.Error(), "already exists")
		})
	}
	device := func(name, node string) visitor {
		return newVisitor(t, w[node].At, n.asClient(name))
	}
	expect := func(v visitor, request string, want codes.Code) (text string) {
		t.Helper()
		var got codes.Code
		within(t, request+" is answered", func() bool {
			got, text = v.callHTTP(t, request)
			return got != codes.Unavailable
		})
		if got != want {
			t.Errorf("%s: got %v, want %v: %s", request, got, want, text)
		}
		return text
	}
	own := []string{"d/{name}/**"}
	grant("s*", &api.Rights{Publish: own, Subscribe: own})
	for _, node := range firstNodes {
		v := device("s1", node)
		expect(v, "POST /v1/messages/d/s1/x", codes.OK)
		expect(v, "GET /v1/messages?filter=d/s1/**&until=tip", codes.OK)
		expect(v, "POST /v1/producers/p", codes.OK)
		expect(v, "POST /v1/messages/d/s2/x", codes.PermissionDenied)
		expect(v, "GET /v1/messages?filter=d/*/x&until=tip", codes.PermissionDenied)
	}
	for name, level := range map[string]string{"s*": "s%2A", "s1/x": "s1%2Fx", "system:node: ä": "system:node: ä"} {
		for _, node := range firstNodes {
			v := device(name, node)
			expect(v, "POST /v1/messages/d/"+url.PathEscape(level), codes.OK)
			expect(v, "GET /v1/tokens", codes.OK) // only the leader answers it
			expect(v, "POST /v1/messages/d/s1/x", codes.PermissionDenied)
		}
	}
	for _, name := range []string{"s\n", "t1"} {
		expect(device(name, "n1"), "GET /v1/status", codes.Unauthenticated)
	}
	first, second := device("s1", "n2"), device("s2", "n3")
	if expect(first, "GET /v1/producers/p", codes.OK) == expect(second, "GET /v1/producers/p", codes.OK) {
		t.Error("two devices share a producer")
	}

	var stream api.Stream_SubscribeClient
	within(t, "a subscription is open", func() bool {
		q := &api.SubscribeRequest{Filters: []string{"d/s1/open"}}
		stream = must.Get(api.NewStreamClient(first.conn).Subscribe(t.Context(), q))
		_, err := stream.Recv()
		return err == nil
	})
	for v, want := range map[visitor]bool{device("s1", "n1"): true, second: false, root: true} {
		if text := expect(v, "GET /v1/subscriptions", codes.OK); strings.Contains(text, "token s* (s1)") != want {
			t.Errorf("the subscription must be visible: %v; got %s", want, text)
		}
	}
	grant("s1", nil)
	within(t, "the subscription ends", func() bool { _, err := stream.Recv(); return err != nil })
	expect(first, "POST /v1/messages/d/s1/x", codes.PermissionDenied)
	expect(second, "POST /v1/messages/d/s2/x", codes.OK)
}
