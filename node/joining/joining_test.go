package joining

import (
	"testing"

	"chorale/membership"
	"chorale/node/service/servicetest"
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
