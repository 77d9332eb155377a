package voters

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// The log of these tests has had 1,000 bytes, and each disk has a reserve of 100.
var testLog = raftfsm.LogSize{Entries: 1, Bytes: 1000}

// withRoom returns the report of a node that has applied testLog, and has space for more bytes of log.
func withRoom(bytes int64) Report {
	space := disk.SpaceStatus{Space: disk.Space{Free: 99 + 2*bytes, Total: 8 << 20}, Reserve: 100, Low: bytes == 0}
	return Report{Heard: time.Now(), Health: Health{Applied: testLog.Entries, LogBytes: testLog.Bytes, Disk: space}}
}

func (r Report) lagging(bytes int64) Report  { r.LogBytes -= bytes; return r }
func (r Report) fetching(bytes int64) Report { r.MissingBytes, r.Incomplete = bytes, true; return r }
func (r Report) unmerged(bytes int64) Report { r.MissingBytes = bytes; return r }
func (r Report) silent() Report              { r.Heard = r.Heard.Add(-time.Hour); return r }
func (r Report) starting() Report            { r.Applied, r.LogBytes = 0, 0; return r }

// roomOfVoters returns the room of the voters n0, n1 and so on. The leader is n0. A non-voter has a large disk.
func roomOfVoters(reports ...Report) *Room {
	v := view{self: "n0", now: time.Now(), reports: map[raft.ServerID]Report{"reader": withRoom(9999)}}
	v.servers = []raft.Server{{ID: "reader", Suffrage: raft.Nonvoter}}
	for i, r := range reports {
		id := raft.ServerID(fmt.Sprint("n", i))
		v.servers = append(v.servers, raft.Server{ID: id})
		v.reports[id] = r
	}

	v.voters = Of(v.servers)
	return v.room()
}

func TestRoom(t *testing.T) {
	const unlimited = math.MaxInt32
	large, full := withRoom(900), withRoom(0)
	atReserve := withRoom(1)
	atReserve.Disk.Free = atReserve.Disk.Reserve
	unwatched := Report{Heard: time.Now(), Health: Health{Applied: 1}}

	for name, test := range map[string]struct {
		voters []Report
		want   int64 // how many more bytes the log may get
	}{
		"one voter":                      {[]Report{withRoom(10)}, 10},
		"exactly the reserve is free":    {[]Report{atReserve}, 1},
		"two voters need both":           {[]Report{large, withRoom(10)}, 10},
		"three need the better follower": {[]Report{large, withRoom(10), withRoom(20)}, 20},
		"four need three":                {[]Report{large, withRoom(10), withRoom(20), withRoom(30)}, 20},
		"five need three":                {[]Report{large, full, withRoom(30), full, withRoom(20)}, 20},
		"the leader is always needed":    {[]Report{withRoom(10), large, large}, 10},
		"one full follower":              {[]Report{large, full, large}, 900},
		"two full followers":             {[]Report{large, full, full}, 0},

		"a lagging follower":              {[]Report{large, full, withRoom(50).lagging(20)}, 30},
		"it lacks more than fits":         {[]Report{large, withRoom(10), withRoom(50).lagging(100)}, 10},
		"it has yet to fetch files":       {[]Report{large, full, withRoom(50).fetching(40)}, 30},
		"it has only missed a merge":      {[]Report{large, full, withRoom(50).unmerged(999)}, 50},
		"the leader has missed a merge":   {[]Report{withRoom(50).unmerged(999), large, large}, 50},
		"a laggard that isn't needed":     {[]Report{large, large, withRoom(1).lagging(1000)}, 900},
		"a silent follower doesn't count": {[]Report{large, withRoom(10), large.silent()}, 10},
		"nor does an unreported one":      {[]Report{large, withRoom(10), {}}, 10},
		"nor does a starting one":         {[]Report{large, withRoom(10), large.starting()}, 10},
		"a silent one that was full":      {[]Report{large, large, full.silent()}, 900},

		"all followers are silent":      {[]Report{large, withRoom(10).silent(), withRoom(20).silent()}, 20},
		"only a full one has reported":  {[]Report{large, full.silent(), {}}, 0},
		"no follower has reported":      {[]Report{large, {}, {}}, 900},
		"a needed follower is starting": {[]Report{large, withRoom(10).starting()}, 900},
		"no disk is watched":            {[]Report{unwatched, unwatched, unwatched}, unlimited},
	} {
		room := roomOfVoters(test.voters...)
		acceptsAfter := func(bytes int64) bool {
			return room.Accepts(raftfsm.LogSize{Entries: testLog.Entries, Bytes: testLog.Bytes + bytes})
		}

		if test.want > 0 && !acceptsAfter(test.want-1) {
			t.Errorf("%s: there is no room for %d bytes", name, test.want)
		}
		if test.want < unlimited && acceptsAfter(test.want) {
			t.Errorf("%s: there is room for more than %d bytes", name, test.want)
		}
	}
}

func TestFullNodesAreDescribed(t *testing.T) {
	const mib = 1 << 20
	laggard := withRoom(mib).lagging(mib).fetching(mib)

	must.Equal(t, roomOfVoters(withRoom(1), withRoom(0), laggard).Full(testLog), []string{
		"node n1: 99 B of 8 MiB free, 100 B reserved",
		"node n2: 2 MiB of 8 MiB free, 100 B reserved, up to 3 MiB needed for the messages that it has yet to store",
	})
}

// TestSuccessors checks that a full leader hands over only if publishing then resumes.
func TestSuccessors(t *testing.T) {
	large, full := withRoom(900), withRoom(0)
	successors := func(followers ...Report) []raft.ServerID {
		return roomOfVoters(slices.Insert(followers, 0, full)...).Successors(testLog)
	}

	must.Equal(t, successors(withRoom(1), large), []raft.ServerID{"n1", "n2"})
	must.Equal(t, successors(large, full, large, large), []raft.ServerID{"n1", "n3", "n4"})
	must.Equal(t, successors(large), nil)
	must.Equal(t, successors(large, full), nil)
	must.Equal(t, successors(large, large.silent()), nil)
	must.Equal(t, successors(large, large.lagging(900)), nil)
}
