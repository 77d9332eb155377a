package rpc

import (
	"fmt"
	"testing"

	"chorale/node/replica"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestPeerStatus checks that a client tries another node, no matter how this node's call to a peer failed.
func TestPeerStatus(t *testing.T) {
	r := newRig(t, false)
	for _, kind := range []error{replica.ErrUnavailable, replica.ErrUnknown} {
		for code := codes.Canceled; code <= codes.Unauthenticated; code++ {
			err := fmt.Errorf("%w: %w", kind, status.Error(code, "from the peer"))
			if got := status.Code(r.server.toStatus(err)); got != codes.Unavailable {
				t.Fatalf("%v became %v, want Unavailable", err, got)
			}
		}
	}
}
