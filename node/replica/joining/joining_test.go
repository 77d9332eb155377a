package joining

import (
	"errors"
	"io/fs"
	"syscall"
	"testing"

	"chorale/api"
	"chorale/membership"
	"chorale/node/service/servicetest"

	"github.com/hashicorp/go-hclog"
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

// failingHost can't save the identity.
type failingHost struct {
	Host
	err error
}

func (h failingHost) SaveIdentity(membership.Identity) error { return h.err }
func (h failingHost) WithSpace(write func() error) error     { return write() }

// TestFailedSyncStopsTheNode checks that no kind of save goes on after a failed sync. Later syncs of the data directory
// may then make nothing durable, so a power cut would lose the next start ID, and the node would be refused as a copy.
func TestFailedSyncStopsTheNode(t *testing.T) {
	failedSync := &fs.PathError{Op: "syncdir", Path: ".", Err: syscall.ENOSPC}
	j := New(Options{Host: failingHost{err: failedSync}, Log: hclog.NewNullLogger()})

	for _, onFailure := range []membership.OnFailure{membership.WaitForSpace, membership.Postpone, membership.Ignore} {
		if err := j.save(membership.Save{OnFailure: onFailure}); !errors.Is(err, failedSync) {
			t.Errorf("%s: got %v, want the failed sync", onFailure, err)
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
