package voters

import (
	"fmt"
	"testing"

	"chorale/segments"

	"github.com/hashicorp/raft"
)

// TestUnfitLeader checks which reports make the leader hand over. The first report is its own.
func TestUnfitLeader(t *testing.T) {
	segment := func(from uint64, content uint32) Health {
		return Health{BuiltFrom: from, BuiltContent: content, Built: []segments.Hash{{byte(content)}}}
	}
	compressed := func(hash byte) Health {
		return Health{BuiltFrom: 1, Built: []segments.Hash{{hash}}, JobSum: segments.Hash{hash}, JobContent: segments.Hash{9}}
	}
	job := func(index uint64, sum byte) Health { return Health{Job: index, JobContent: segments.Hash{sum}} }
	unreached := func(leader raft.ServerID) Health { return Health{Leader: leader, LeaderUnreached: true} }
	for _, c := range []struct {
		what    string
		reports []Health
		want    bool
	}{
		{"its segment differs", []Health{segment(1, 1), segment(1, 2), segment(1, 2)}, true},
		{"a follower's segment differs", []Health{segment(1, 1), segment(1, 1), segment(1, 2)}, false},
		{"all segments differ", []Health{segment(1, 1), segment(1, 2), segment(1, 3)}, false},
		{"the followers are at an earlier segment", []Health{segment(9, 1), segment(1, 2), segment(1, 2)}, false},
		{"only its bytes differ", []Health{compressed(1), compressed(2), compressed(2)}, false},
		{"no follower can copy its segment", []Health{{}, {Uncopied: "damaged"}, {Uncopied: "damaged"}}, true},
		{"one follower can't copy its segment", []Health{{}, {Uncopied: "disk full"}, {}}, false},
		{"its stores differ", []Health{job(5, 1), job(5, 2), job(5, 2)}, true},
		{"the job failed on the followers", []Health{job(5, 1), job(5, 0), job(5, 0)}, false},
		{"the followers are at an earlier job", []Health{job(5, 1), job(4, 2), job(4, 2)}, false},
		{"no follower reaches it", []Health{{}, unreached("n0"), unreached("n0")}, true},
		{"one follower doesn't reach it", []Health{{}, unreached("n0"), {}}, false},
		{"its only follower doesn't reach it", []Health{{}, unreached("n0")}, false},
		{"the followers mean another leader", []Health{{}, unreached("n1"), unreached("n1")}, false},
	} {
		v := view{self: "n0", now: noon, reports: map[raft.ServerID]Report{}}
		for i, h := range c.reports {
			id := raft.ServerID(fmt.Sprint("n", i))
			v.servers, v.reports[id] = append(v.servers, raft.Server{ID: id}),
				Report{Health: h, Heard: noon, CaughtUpSince: noon}
		}
		if s, due := v.next(); due != c.want || due && s.kind != stepTransfer {
			t.Errorf("%s: got step %+v, want a transfer: %t", c.what, s, c.want)
		}
	}
}
