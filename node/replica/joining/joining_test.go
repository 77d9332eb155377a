package joining

import (
	"testing"

	"chorale/api"
	"chorale/membership"
	"chorale/node/service/servicetest"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// gossipHost has gossip that can change just as the joiner begins to read it.
type gossipHost struct {
	Host
	changed    chan struct{}
	changeNext bool
}

func (h *gossipHost) Identity() membership.Identity { return membership.Identity{} }

func (h *gossipHost) Gossip() (membership.GossipView, <-chan struct{}) {
	if h.changeNext {
		h.changeNext = false
		close(h.changed)
		h.changed = make(chan struct{})
	}
	return membership.GossipView{}, h.changed
}

func TestNoChangeOfGossipIsMissed(t *testing.T) {
	host := &gossipHost{changed: make(chan struct{})}
	j := New(Options{Host: host, Replica: servicetest.Solo(t, false).Replica})
	var changed <-chan struct{}
	for step, changes := range []bool{false, false, true, false} {
		host.changeNext = changes
		var o membership.Observation
		o, changed = j.observe(membership.State{}, changed)
		if o.Gossip.Changed != changes {
			t.Errorf("step %d: Gossip.Changed is %v, want %v", step, o.Gossip.Changed, changes)
		}
	}
}

// TestOnlyTheCurrentCertificateStopsANode has a node ask over a connection from before its renewal.
func TestOnlyTheCurrentCertificateStopsANode(t *testing.T) {
	j := New(Options{Fingerprint: func() string { return "current" }})
	for refused, stops := range map[string]bool{"current": true, "earlier": false} {
		s, _ := status.New(codes.Unavailable, "revoked").WithDetails(&errdetails.ErrorInfo{
			Reason: api.ReasonRevoked, Metadata: map[string]string{api.FingerprintKey: refused},
		})
		if got := membership.FinalRefusal(j.refusal(s.Err())); (got != nil) != stops {
			t.Errorf("the %s certificate is refused: got %v", refused, got)
		}
	}
}
