package voters

import (
	"fmt"
	"testing"
	"time"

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
	fast, slow := syncs(2, 40), syncs(300, 900)
	overloaded, formerLeader, unhealthy := slow, fast, fast
	overloaded.Overloaded = true
	formerLeader.WasUnfit = true
	unhealthy.Fault = "waits for its disk"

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
		{"its disk is slow", []Health{slow, fast, fast}, true},
		{"its disk is only busy", []Health{syncs(3, 900), fast, fast}, false},
		{"its disk is slower, but fast enough", []Health{syncs(50, 60), syncs(1, 2), syncs(1, 2)}, false},
		{"its disk is only a little slower", []Health{slow, syncs(90, 100), syncs(90, 100)}, false},
		{"a crowd uses its disk", []Health{overloaded, fast, fast}, false},
		{"all disks are slow", []Health{slow, slow, slow}, false},
		{"the other disks have just become slow", []Health{slow, syncs(2, 300), syncs(2, 300)}, false},
		{"each majority has a slow disk", []Health{slow, slow, fast}, false},
		{"a follower's syncs are unknown", []Health{slow, {}, fast}, false},
		{"a follower's disk hangs", []Health{slow, unhealthy, fast}, false},
		{"a follower has just handed over", []Health{slow, formerLeader, fast}, false},
	} {
		if s, due := viewOfReports(c.reports...).next(); due != c.want || due && s.kind != stepTransfer {
			t.Errorf("%s: got step %+v, want a transfer: %t", c.what, s, c.want)
		}
	}
}

func TestSuccessorHasFasterDisk(t *testing.T) {
	fast, slow := syncs(2, 40), syncs(300, 900)
	if s, err := viewOfReports(slow, slow, fast, fast, fast).bestSuccessor(); s.ID != "n2" || err != nil {
		t.Errorf("got %s, %v, want n2", s.ID, err)
	}
}

// syncs returns the health of a node whose recent syncs took so many milliseconds.
func syncs(fastest, slowest time.Duration) Health {
	return Health{Leader: "n0", FastestSync: fastest * time.Millisecond, SlowestSync: slowest * time.Millisecond}
}

// viewOfReports returns the view of n0, with one voter for each report.
func viewOfReports(reports ...Health) view {
	v := view{self: "n0", now: noon, reports: map[raft.ServerID]Report{}}
	for i, h := range reports {
		id := raft.ServerID(fmt.Sprint("n", i))
		v.servers = append(v.servers, raft.Server{ID: id})
		v.reports[id] = Report{Health: h, Heard: noon, CaughtUpSince: noon}
	}
	return v
}
