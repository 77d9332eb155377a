package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/compactor"
	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/node/replica/compaction"
	"chorale/node/status"
	"chorale/raftfsm"
)

// largeRange is between the sizes of 8 and 16 merged files of memtables.
const largeRange = 4000

// compacting makes small segments, and merges each two ranges so slowly that every node learns of a job before the
// first one has finished it.
func compacting(s *Settings) {
	s.SegmentBytes = 2 << 10
	s.Compact, s.CompactRate = true, 64<<10
	s.Compaction = compactor.Settings{
		FanOut: 2, RangeBytes: 2 * largeRange, StoreBytes: 200, MaxStores: 3, MaxBacklog: 100,
	}
}

// traffic publishes to a few topics until a node has about this many new segments.
func (c *cluster) traffic(n *testNode, segments int) {
	c.t.Helper()
	for i := range segments * 20 {
		n.mustPublish(fmt.Sprintf("part%d/topic%d", i%2, i%5), strings.Repeat("x", 100))
	}
}

// tiers returns how many ranges of each tier a node's manifest has.
func (n *testNode) tiers() (out [8]int) {
	for _, r := range compactor.Ranges(n.replica.history.Manifest()) {
		out[r.Tier]++
	}
	return out
}

// settled waits until no job runs, no file is missing, and all nodes have the same files.
func (c *cluster) settled() {
	c.t.Helper()
	var what string
	for range 3000 {
		if what = c.unsettled(); what == "" {
			return
		}
		pass(10 * time.Millisecond)
	}
	c.t.Fatalf("not within 30 s: %s", what)
}

func (c *cluster) unsettled() string {
	var want []string
	for _, n := range c.nodes {
		if n.replica == nil {
			continue
		}
		m := n.replica.history.Manifest()
		pending, _ := n.replica.planner.Pending()
		due := pending > 0
		job, _ := n.replica.fsm.Job()
		if missing := len(n.replica.history.Missing()); due || job.Index != 0 || missing > 0 {
			return fmt.Sprintf("%s: due %v, job %d, %d missing", n.id, due, job.Index, missing)
		}
		var named []string
		for _, f := range m.Files {
			named = append(named, f.Name())
		}
		slices.Sort(named)
		files := n.folder()
		if !slices.Equal(files, named) {
			return fmt.Sprintf("%s has %q, its manifest names %q", n.id, files, named)
		}
		if want == nil {
			want = files
		}
		if !slices.Equal(files, want) {
			return fmt.Sprintf("%s has %q, want %q", n.id, files, want)
		}
	}
	return ""
}

// folder lists the data files of a node.
func (n *testNode) folder() (names []string) {
	n.c.t.Helper()
	list, err := n.files.List(Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.c.t.Fatal(err)
	}
	for _, i := range list {
		names = append(names, i.Name())
	}
	return names
}

// TestCompaction checks that all nodes turn segments into the same stores of each tier, without copying them.
func TestCompaction(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		leader := c.leader()
		c.traffic(leader, 17)
		c.settled()
		if got := leader.tiers(); got[0] > 1 || got[1] > 1 || got[2] > 1 || got[3]+got[4] == 0 {
			t.Errorf("got %v ranges by tier", got)
		}
		c.sameEverywhere()
		for _, n := range c.nodes {
			if n.fetched.Load() > 0 || n.replica.mismatches.Load() > 0 {
				t.Errorf("%s: %d files were copied and %d built differently, want 0",
					n.id, n.fetched.Load(), n.replica.mismatches.Load())
			}
		}
	})
}

// slowly compacts so slowly that a test can do something meanwhile.
func slowly(s *Settings) {
	compacting(s)
	s.CompactRate = 1 << 10
}

// activeJob waits for a compaction job and returns its index.
func (c *cluster) activeJob() uint64 {
	c.t.Helper()
	var index uint64
	c.until("a job runs", func() bool {
		job, _ := c.leader().replica.fsm.Job()
		index = job.Index
		return index != 0
	})
	return index
}

// TestJobOutlivesLeader checks that the next leader finishes the job of the one before.
func TestJobOutlivesLeader(t *testing.T) {
	inBubble(t, 3, slowly, func(c *cluster) {
		old := c.leader()
		c.traffic(old, 2)
		job := c.activeJob()
		if err := old.stop(); err != nil {
			t.Fatal(err)
		}
		leader := c.leader()
		if got := c.activeJob(); got != job {
			t.Errorf("got job %d, want %d", got, job)
		}
		c.settled()
		if got := leader.tiers(); got[1] == 0 {
			t.Errorf("got %v ranges by tier", got)
		}
		old.start()
		c.settled()
		c.sameEverywhere()
	})
}

// TestJobOutlivesAll checks that a job is built again after all nodes have restarted.
func TestJobOutlivesAll(t *testing.T) {
	inBubble(t, 3, slowly, func(c *cluster) {
		c.traffic(c.leader(), 2)
		job := c.activeJob()
		for _, n := range c.nodes {
			if err := n.stop(); err != nil {
				t.Fatal(err)
			}
		}
		for _, n := range c.nodes {
			n.files.Crash()
			n.start()
		}
		if got := c.activeJob(); got != job {
			t.Errorf("got job %d, want %d", got, job)
		}
		c.settled()
		if got := c.leader().tiers(); got[1] == 0 {
			t.Errorf("got %v ranges by tier", got)
		}
		c.sameEverywhere()
	})
}

// TestJobCanceled checks that a job that nobody can build is canceled, and that the next one waits.
func TestJobCanceled(t *testing.T) {
	inBubble(t, 3, slowly, func(c *cluster) {
		leader := c.leader()
		c.traffic(leader, 2)
		job := c.activeJob()
		leader.replica.builds.SetResult(compaction.Result{Job: job, Failed: errors.New("this is a test")})
		c.until("the job is canceled", func() bool {
			p, _ := leader.replica.fsm.Job()
			return p.Index == 0
		})
		pass(compaction.FailurePause / 2)
		if p, _ := leader.replica.fsm.Job(); p.Index != 0 || leader.tiers()[1] > 0 {
			t.Errorf("got job %d too early, %v ranges by tier", p.Index, leader.tiers())
		}
		pass(compaction.FailurePause)
		c.settled()
		c.sameEverywhere()
	})
}

// TestOrphans checks that data files that no manifest names are deleted after a start.
func TestOrphans(t *testing.T) {
	inBubble(t, 1, compacting, func(c *cluster) {
		n := c.leader()
		c.traffic(n, 3)
		c.settled()
		if err := n.stop(); err != nil {
			t.Fatal(err)
		}
		if err := n.files.PutFile(fmt.Sprintf("%s/%020d-%020d-%016x.seg", Dir, 3, 20, 0xdead),
			[]byte("of no manifest")); err != nil {
			t.Fatal(err)
		}
		n.start()
		c.leader()
		c.settled()
		c.sameEverywhere()
	})
}

// TestCompactionOff checks that a leader without compaction proposes no jobs, but builds those of others.
func TestCompactionOff(t *testing.T) {
	inBubble(t, 1, compacting, func(c *cluster) {
		n := c.leader()
		n.settings.Compact = false
		if err := n.stop(); err != nil {
			t.Fatal(err)
		}
		n.start()
		c.traffic(c.leader(), 4)
		pass(10 * time.Second)
		if got := n.tiers(); got[0] < 4 {
			t.Errorf("got %v ranges by tier", got)
		}
		ranges := compactor.Ranges(n.replica.history.Manifest())
		task := n.replica.planner.Decide().Next
		p, err := compactor.NewJob(t.Context(), n.replica.history, ranges, task, compactor.Retention{})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := n.replica.raft.Commit(context.Background(), raftfsm.Encode(p)); err != nil {
			t.Fatal(err)
		}
		c.until("it is built", func() bool { return n.tiers()[1] == 1 })
		c.sameEverywhere()
	})
}

// TestDamagedInput checks that a job waits until its inputs are repaired.
func TestDamagedInput(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		follower := c.follower()
		c.traffic(follower, 1)
		file := ""
		c.until("there is a file", func() bool {
			for _, name := range follower.folder() {
				if !strings.HasSuffix(name, disk.TempSuffix) {
					file = name
				}
			}
			return file != ""
		})
		if err := follower.files.FlipBit(Dir+"/"+file, 1000); err != nil {
			t.Fatal(err)
		}
		c.traffic(follower, 1)
		c.settled()
		c.sameEverywhere()
	})
}

// TestBacklog checks that publishers are refused while compaction has fallen behind, and that everything else goes on.
func TestBacklog(t *testing.T) {
	behind := func(s *Settings) {
		slowly(s)
		s.Compaction.MaxBacklog = 8
	}
	inBubble(t, 1, behind, func(c *cluster) {
		n := c.leader()
		c.traffic(n, 2)
		const storeBeingWritten = "*.[0-9].tmp"
		must.OK(t, n.files.Fault(fmt.Sprintf("on write %q fail ENOSPC", storeBeingWritten)))
		var err error
		for i := 0; err == nil && i < 1000; i++ {
			err = n.fill(1000)
			pass(10 * time.Millisecond)
		}
		if !errors.Is(err, ErrUnavailable) || !strings.Contains(err.Error(), "compaction has fallen behind") {
			t.Fatalf("got %v with %d ranges waiting", err, n.replica.Status().Backlog)
		}
		n.reports(status.KindWriteStallCompaction, "a merge has failed.*no space left")
		if st := n.replica.Status(); st.Backlog < 8 {
			t.Errorf("the status says that %d ranges wait, want 8", st.Backlog)
		}
		c.sameEverywhere()

		n.files.ClearFaults()
		pass(3 * compaction.FailurePause)
		n.mustPublish("a", "again")
	})
}

// TestJobExpires deletes the inputs of a job that only the leader has finished. The leader must go on with other jobs.
func TestJobExpires(t *testing.T) {
	inBubble(t, 3, slowly, func(c *cluster) {
		leader := c.leader()
		c.traffic(leader, 2)
		job := c.activeJob()
		leader.replica.builds.SetResult(compaction.Result{Job: job})
		c.retain(raftfsm.Retention{Age: 1})
		c.until("the job is over", func() bool { now, _ := leader.replica.fsm.Job(); return now.Index != job })
		c.retain(raftfsm.Retention{})
		for _, n := range c.nodes {
			if done := n.replica.builds.Result(job); n != leader && done.Job == job {
				t.Fatalf("%s has finished the job, so the test proves nothing", n.id)
			}
		}
		c.traffic(leader, 2)
		c.settled()
	})
}

// TestJobFailsOnce lets a job fail on one follower while the other is down. That follower must try again.
func TestJobFailsOnce(t *testing.T) {
	inBubble(t, 3, slowly, func(c *cluster) {
		if err := c.follower().stop(); err != nil {
			t.Fatal(err)
		}
		leader, follower := c.leader(), c.follower()
		c.traffic(leader, 2)
		job := c.activeJob()
		if err := follower.files.Fault(`on sync "*.tmp" times 1 fail ENOSPC`); err != nil {
			t.Fatal(err)
		}
		c.until("the job fails", func() bool {
			done := follower.replica.builds.Result(job)
			return done.Job == job && done.Failed != nil
		})
		c.settled()
	})
}

// TestSegmentsOvertakeALongMerge publishes during a long job, and restarts the leader while both jobs are active.
func TestSegmentsOvertakeALongMerge(t *testing.T) {
	largeRuns := func(s *Settings) {
		slowly(s)
		s.Compaction.RangeBytes = 1 << 20
	}
	inBubble(t, 3, largeRuns, func(c *cluster) {
		jobs := func() raftfsm.Jobs { active, _ := c.leader().replica.fsm.Jobs(); return active }
		for round := 0; len(jobs()) < 2; round++ {
			if round == 200 {
				t.Fatal("no job was overtaken")
			}
			c.traffic(c.leader(), 1)
			pass(time.Second)
		}

		leader := c.leader()
		must.OK(t, leader.stop())
		leader.start()
		pass(2 * time.Minute)
		c.settled()
		c.sameEverywhere()
	})
}

// TestIdleClusterMergesFurther leaves three runs, which are too few for a fan-out of 4.
func TestIdleClusterMergesFurther(t *testing.T) {
	wider := func(s *Settings) {
		compacting(s)
		s.Compaction.FanOut, s.Compaction.RangeBytes = 4, 1<<20
	}
	inBubble(t, 3, wider, func(c *cluster) {
		leader := c.leader()
		for range 15 {
			if leader.tiers()[2] == 0 {
				c.traffic(leader, 1)
				c.settled()
			}
		}

		if got := leader.tiers(); got[1] != 0 || got[2] != 1 || leader.replica.Status().Backlog != 0 {
			t.Errorf("got %v ranges by tier", got)
		}
		c.sameEverywhere()
	})
}

// TestMergesFallBehind gives merges far too low a rate. Every node must say what that costs.
func TestMergesFallBehind(t *testing.T) {
	tooSlow := func(s *Settings) {
		compacting(s)
		s.CompactRate, s.Compaction.FanOut = 10, 8
		s.Compaction.RangeBytes = 1 << 30
	}
	inBubble(t, 3, tooSlow, func(c *cluster) {
		c.traffic(c.leader(), 15)
		pass(time.Minute)
		for _, n := range c.nodes {
			n.reports(status.KindMergesWait, `merges haven't kept up for .* times the disk reads`)
		}
	})
}

// TestMergeWaitsForSpace leaves too little space above the reserve on a majority. Publishing must go on, and every node
// must say why the merges don't.
func TestMergeWaitsForSpace(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		const reserve = 10 << 20 // a tenth of the disks
		leader := c.leader()
		one, other := c.followers()
		one.free.Store(reserve + reserve/4 + 100)
		other.free.Store(reserve + reserve/4 + 100)
		pass(3 * time.Second)

		c.traffic(leader, 30)
		for _, n := range c.nodes {
			n.reports(status.KindMergesWait, "a merge needs 1 MiB of disk space, but only 0 MiB are available")
		}
		s, pressure := leader.replica.Status(), leader.replica.pressure.Get()
		if s.Backlog < 24 || leader.tiers()[1] > 0 || pressure.PublishRate > 0 {
			t.Errorf("got a backlog of %d, the tiers %v, and %+v", s.Backlog, leader.tiers(), pressure)
		}

		one.full(false)
		c.until("the merges are done", func() bool {
			s := leader.replica.Status()
			return s.Backlog == 0 && s.MergeWaitReason == ""
		})
	})
}
