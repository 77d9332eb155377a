package rpc

import (
	"context"
	"testing"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"

	"google.golang.org/grpc"
)

// TestLatePolicyChange delivers a copy of a request after its client has made a newer change. That happens to an
// attempt that the client has given up on before it tried another node.
func TestLatePolicyChange(t *testing.T) {
	t.Parallel()
	r, ctx := newRig(t, true), t.Context()
	var copies []func() error
	keep := func(_ context.Context, method string, q, a any, c *grpc.ClientConn, call grpc.UnaryInvoker,
		_ ...grpc.CallOption,
	) error {
		copies = append(copies, func() error { return call(ctx, method, q, a, c) })
		return call(ctx, method, q, a, c)
	}
	o := client.Options{Nodes: client.GivenOnly, DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(keep)}}
	c := must.Get(client.Dial([]string{r.conn.Target()}, o))
	defer c.Close()
	for _, p := range []admin.RetentionPolicy{
		{Filter: "a/**", MaxAge: 1}, {Filter: "**", MaxAge: 1}, {Filter: "a/**"}, {Filter: "**"},
	} {
		must.Get(admin.New(c).SetRetention(ctx, p))
	}
	for _, err := range []error{copies[0](), copies[1]()} {
		if err != nil {
			t.Fatal(err)
		}
	}
	if now := must.Get(admin.New(c).Retention(ctx)); len(now.Policies) > 0 {
		t.Errorf("removed policies are back: %v", now)
	}
}

// TestRepeatedRemovalOfPolicy checks that a retry after a lost answer doesn't seem to have missed its target.
func TestRepeatedRemovalOfPolicy(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	policy := &api.RetentionPolicy{Filter: "a", MaxBytes: 1}
	must.Get(r.access.SetRetention(t.Context(), &api.SetRetentionRequest{Policy: policy}))
	for _, id := range []string{"removal", "removal", "another"} {
		q := &api.SetRetentionRequest{Policy: &api.RetentionPolicy{Filter: "a"}, ChangeId: id}
		if warning := must.Get(r.access.SetRetention(t.Context(), q)).GetWarning(); (warning != "") != (id == "another") {
			t.Errorf("%s: got the warning %q", id, warning)
		}
	}
}
