package voters

import (
	"testing"

	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// emptyLog is a node that has committed nothing.
type emptyLog struct{ Node }

func (emptyLog) Raft() *raft.Raft { return new(raft.Raft) }

// TestAppliedBefore: the leader remembers what a node has applied across restarts, but not across data directories.
func TestAppliedBefore(t *testing.T) {
	r := New(Options{Node: emptyLog{}})
	for _, c := range []struct {
		health Health
		want   uint64
	}{
		{Health{Incarnation: 1, Run: 1, Applied: 100}, 100},
		{Health{Incarnation: 1, Run: 2, Applied: 50}, 100},
		{Health{Incarnation: 2, Run: 3, Applied: 5}, 5},
	} {
		r.record("a", c.health)
		q := JoinRequest{Incarnation: c.health.Incarnation, Runs: []members.Run{9}, HasData: true}
		if got := r.Reports()["a"].appliedBefore(q); got != c.want {
			t.Errorf("after run %d: got entry %d, want %d", c.health.Run, got, c.want)
		}
	}
}
