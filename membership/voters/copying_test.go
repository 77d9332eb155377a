package voters

import (
	"maps"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/segments"

	"github.com/hashicorp/raft"
)

// TestMergesWaitOnlyForASoundCopy follows the reports of a new member whose fault comes and goes.
func TestMergesWaitOnlyForASoundCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vs := New(Options{Node: emptyState{}, Raft: emptyLog{}})
		old := segments.Seqs{First: 1, Last: 100}
		mergesWait := func(fault string) bool {
			vs.record("new", Health{Incomplete: true, MissingSeqs: []segments.Seqs{old}, Fault: fault})
			v := view{now: time.Now(), servers: []raft.Server{{ID: "new"}}, reports: vs.Reports()}
			return Storage{v}.BeingCopied(old)
		}

		must.Equal(t, mergesWait("is not ready"), false)
		must.Equal(t, mergesWait(""), true)

		must.Equal(t, mergesWait("is behind"), false)
		must.Equal(t, mergesWait(""), false)
		time.Sleep(relapseMemory)
		must.Equal(t, mergesWait(""), true)
	})
}

func TestFreeOnMajority(t *testing.T) {
	v := parse(t, "n1 voter\nn2 voter heard=0\nn3 voter heard=0\nn4 non-voter heard=0")
	v.voters = []raft.ServerID{"n1", "n2", "n3"}
	for id, free := range map[raft.ServerID]int64{"n1": 300, "n2": 100, "n3": 200, "n4": 900} {
		r := v.reports[id]
		r.Disk.Space = disk.Space{Free: free, Total: 1000}
		v.reports[id] = r
	}
	must.Equal(t, Storage{v}.OnMajority(disk.SpaceStatus.AboveReserve), 200)

	delete(v.reports, "n3")
	must.Equal(t, Storage{v}.OnMajority(disk.SpaceStatus.AboveReserve), 100)

	delete(v.reports, "n2")
	must.Equal(t, Storage{v}.OnMajority(disk.SpaceStatus.AboveReserve), math.MaxInt64)
}

func TestRecentReports(t *testing.T) {
	now := time.Now()
	v := view{
		now:     now,
		servers: []raft.Server{{ID: "down"}, {ID: "non-voter", Suffrage: raft.Nonvoter}, {ID: "restarting"}, {ID: "unheard"}},
		reports: map[raft.ServerID]Report{
			"down":       {Heard: now.Add(-diskMemory)},
			"non-voter":  {Heard: now},
			"removed":    {Heard: now},
			"restarting": {Heard: now.Add(-2 * aliveTime)},
		},
	}

	got := slices.Sorted(maps.Keys(maps.Collect(Storage{v}.RecentReports())))
	if want := []raft.ServerID{"non-voter", "restarting"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestAwaitedReport(t *testing.T) {
	v := parse(t, "n1 voter\nn2 voter heard=0\nn3 non-voter heard=0")
	v.tookOver = v.now.Add(-time.Second)
	must.Equal(t, Storage{v}.AwaitedReport(), "")

	delete(v.reports, "n3")
	must.Equal(t, Storage{v}.AwaitedReport(), "n3")

	v.tookOver = v.now.Add(-diskMemory) // n3 is down
	must.Equal(t, Storage{v}.AwaitedReport(), "")
}
