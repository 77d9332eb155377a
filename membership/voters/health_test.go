package voters

import (
	"testing"
	"time"

	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// emptyLog is a node that has committed nothing.
type emptyLog struct{ Raft }

func (emptyLog) CommitIndex() uint64    { return 0 }
func (emptyLog) Servers() []raft.Server { return nil }

type emptyState struct{ Node }

func (emptyState) Members() (members.List, <-chan struct{}) { return nil, nil }
func (emptyState) View() raftfsm.View                       { return raftfsm.View{} }

// TestAppliedBefore: the leader remembers what a node has applied across restarts, but not across data directories.
func TestAppliedBefore(t *testing.T) {
	r := New(Options{Node: emptyState{}, Raft: emptyLog{}})
	for _, c := range []struct {
		health Health
		want   uint64
	}{
		{Health{Incarnation: 1, StartID: 1, Applied: 100}, 100},
		{Health{Incarnation: 1, StartID: 2, Applied: 50}, 100},
		{Health{Incarnation: 2, StartID: 3, Applied: 5}, 5},
	} {
		r.record("a", c.health)
		q := JoinRequest{Incarnation: c.health.Incarnation, StartIDs: []members.StartID{9}, HasData: true}
		if got := r.Reports()["a"].appliedBefore(q); got != c.want {
			t.Errorf("after start %d: got entry %d, want %d", c.health.StartID, got, c.want)
		}
	}
}

// TestStoppedNodeIsNotPromoted: if the only voter promoted a node that has just stopped, the cluster
// would lose its majority.
func TestStoppedNodeIsNotPromoted(t *testing.T) {
	now := time.Now()
	v := view{
		self:    "a",
		now:     now,
		servers: []raft.Server{{ID: "a"}, {ID: "b", Suffrage: raft.Nonvoter}},
		list:    members.List{{ID: "b", Voter: true}},
		reports: map[raft.ServerID]Report{"b": {Heard: now.Add(-time.Second), CaughtUpSince: now.Add(-time.Hour)}},
	}
	for _, runs := range []bool{false, true} {
		if _, due := v.withAliveOnly(map[raft.ServerID]bool{"a": true, "b": runs}).next(); due != runs {
			t.Errorf("the node runs: %v, it is promoted: %v", runs, due)
		}
	}
}
