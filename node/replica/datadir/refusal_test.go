package datadir

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"chorale/membership/voters"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// removedNode is n1, which was removed from a cluster of two voters.
type removedNode struct {
	voters.Node
	voters.Raft
	other voters.Health
}

func (removedNode) Servers() []raft.Server { return nil }
func (removedNode) Health() voters.Health  { return voters.Health{} }

func (removedNode) Members() (members.List, <-chan struct{}) {
	return members.List{{ID: "n1", Incarnation: 1, Removed: true}, {ID: "n2", Voter: true}}, nil
}

func (n removedNode) Ask(context.Context, raft.ServerID, raftfsm.Clock) (voters.Health, error) {
	return n.other, nil
}

// TestNeededNodeIsNotRefused checks that a removed node may run again for as long as the cluster needs its vote.
func TestNeededNodeIsNotRefused(t *testing.T) {
	for _, row := range []struct {
		other   voters.Health
		refused bool
	}{
		{voters.Health{Voters: []raft.ServerID{"n1", "n2"}}, false},
		{voters.Health{Voters: []raft.ServerID{"n1", "n2"}, Leader: "n2"}, false},
		{voters.Health{Voters: []raft.ServerID{"n2"}, Leader: "n2"}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			n, log := removedNode{other: row.other}, hclog.NewNullLogger()
			err := voters.New(voters.Options{
				Node: n, Raft: n, ID: "n1", Incarnation: 1, Clock: voters.NewClock(time.Now, log), Log: log,
			}).Watch(t.Context())
			if r := RefusalOf(err); err == nil || (r != nil) != row.refused {
				t.Errorf("voters %v, leader %q: the refusal is %v", row.other.Voters, row.other.Leader, r)
			}
		})
	}
}
