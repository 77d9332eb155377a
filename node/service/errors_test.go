package service

import (
	"fmt"
	"testing"

	"chorale/node/replica"

	"github.com/hashicorp/raft"
)

// TestPeerStatus checks that a client tries another node, no matter how this node's call to a peer failed.
func TestPeerStatus(t *testing.T) {
	r := newRig(t, false)
	for _, kind := range []error{replica.ErrUnavailable, replica.ErrUnknown} {
		for _, theirs := range []Kind{Invalid, Unauthenticated, Denied, NotFound, Refused, Unknown, Canceled, Internal} {
			err := fmt.Errorf("%w: %w", kind, &Error{Kind: theirs, Message: "from the peer"})
			if got := kindOf(r.service.toError(err)); got != Unavailable {
				t.Fatalf("%v became %v, want Unavailable", err, got)
			}
		}
	}
}

// TestNotLeading checks that a client tries another node after an election.
func TestNotLeading(t *testing.T) {
	r := newRig(t, true)
	for _, err := range []error{raft.ErrNotLeader, replica.ErrNotLeader, replica.ErrUnknown} {
		if got := r.service.toError(fmt.Errorf("a transfer: %w", err)); kindOf(got) != Unavailable {
			t.Errorf("%v became %v, want Unavailable", err, got)
		}
	}
}
