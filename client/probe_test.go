package client

import (
	"context"
	"errors"
	"net"
	"testing"

	"chorale/api"

	"google.golang.org/grpc/codes"
)

// TestFailedProbeWarns, unless the node is just unavailable.
func TestFailedProbeWarns(t *testing.T) {
	refusal := func(code codes.Code, reason string) error { return api.Error(code, reason, "no", nil) }
	failingSource := func(context.Context) (string, error) { return "", errors.New("the provider is down") }

	for name, test := range map[string]struct {
		options         Options
		dialing, answer error
		cluster         string
		warns           bool
	}{
		"the node is ready":     {},
		"the node is down":      {dialing: errors.New("connection refused")},
		"the node isn't ready":  {answer: refusal(codes.Unavailable, "UNAVAILABLE")},
		"the status is hidden":  {answer: refusal(codes.PermissionDenied, "DENIED")},
		"the token is refused":  {options: Options{Token: "guess"}, warns: true},
		"the source fails":      {options: Options{TokenSource: failingSource}, warns: true},
		"the call is invalid":   {answer: refusal(codes.InvalidArgument, "INVALID"), warns: true},
		"another cluster":       {cluster: "c2", warns: true},
		"the name is not valid": {dialing: errors.New("x509: certificate is valid for n1, not node0"), warns: true},
	} {
		inBubble(t, name, func(t *testing.T) {
			w := newNetwork(t, 1, 0)
			w.cluster.nodes[0].onStatus = func(*api.GetStatusResponse) error { return test.answer }
			dial := func(ctx context.Context, address string) (net.Conn, error) {
				if test.dialing != nil {
					return nil, test.dialing
				}
				return w.connect(ctx, address)
			}
			c := dialWith(t, dial, test.options, "passthrough:///node0")
			c.nodes.cluster = test.cluster
			n := c.nodes.all()[0]
			n.learned = true

			c.nodes.probe(ctx, n)
			if warned := !c.probeLog.last.IsZero(); warned != test.warns {
				t.Errorf("warned: %v", warned)
			}
		})
	}
}
