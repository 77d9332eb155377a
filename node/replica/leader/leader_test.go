package leader

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"chorale/compactor"
	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/membership/voters"
	"chorale/node/replica/compaction"
	"chorale/node/status/failure"
	"chorale/raftfsm"
	"chorale/segments"

	"github.com/hashicorp/raft"
)

func TestTakeOverBootstrapsOnce(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.failures = 5
		ctx, cancel := context.WithTimeout(t.Context(), retryWait/2)
		defer cancel()
		must.Equal(t, c.TakeOver(ctx), false)

		must.Equal(t, c.TakeOver(t.Context()), true)
		must.Equal(t, c.State.Cluster(), raftfsm.ClusterID{1})

		must.Equal(t, c.TakeOver(t.Context()), true)
		must.Equal(t, c.committed, []string{"raftfsm.Genesis"})
	})
}

func TestTakeOverAfterFasterLeader(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.Genesis = func() raftfsm.Genesis {
			must.OK(t, c.apply(raftfsm.Encode(genesis(2))))
			return genesis(1)
		}

		must.Equal(t, c.TakeOver(t.Context()), true)
		must.Equal(t, c.State.Cluster(), raftfsm.ClusterID{2})
	})
}

func TestSegmentsNeedMajority(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		built := c.buildSegments(3)

		// Neither a non-voter nor a different file counts.
		c.health["a"] = voters.Health{Built: built}
		c.health["c"] = voters.Health{Built: []segments.Hash{{1}}, BuiltFrom: 1, Version: "9.9"}
		c.health["d"] = voters.Health{Built: built}
		c.term(c.proposeSegments)
		must.Equal(t, c.committed, nil)
		must.Equal(t, c.ExplainSegments(), "b hasn't written it; c has built a different file with version 9.9")

		// The leader adds only what a second voter has.
		c.health["b"] = voters.Health{Built: built[:2]}
		c.term(c.proposeSegments)
		must.Equal(t, c.History.Manifest().End(), 2)

		// It repeats a proposal that has failed.
		c.health["b"] = voters.Health{Built: built[2:]}
		c.failures = 1
		c.term(c.proposeSegments)
		must.Equal(t, c.History.Manifest().End(), 3)
	})
}

// makeJobDue adds two segments to the manifest.
func (c *cluster) makeJobDue() {
	c.buildSegments(2)
	must.OK(c.t, c.apply(raftfsm.Encode(segments.Edit{Add: c.History.Proposals()})))
}

// buildJob lets the leader propose a job, and builds it there.
func (c *cluster) buildJob() compaction.Result {
	c.makeJobDue()
	c.term(c.directCompaction)
	must.Equal(c.t, c.committed, []string{"manifest.Job"})
	c.committed = nil

	job, _ := c.State.Job()
	work := compactor.Work{Pace: func(context.Context, int64) error { return nil }}
	files, err := compactor.Build(c.t.Context(), c.History, job.Index, job.Job, job.TrimPoint(), work)
	must.OK(c.t, err)

	result := compaction.Result{Job: job.Index, Files: files}
	c.Builds.SetResult(result)
	c.health["a"] = voters.Health{Job: job.Index, JobSum: result.Sum(), JobContent: result.Content()}
	return result
}

func TestStoresNeedMajority(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		result := c.buildJob()

		c.health["c"] = voters.Health{Job: result.Job} // it has failed there
		c.term(c.directCompaction)
		must.Equal(t, c.committed, nil)
		must.Equal(t, c.ExplainCompaction(),
			"b hasn't finished the current job; c has a different result of the current compaction job than the leader")

		c.health["b"] = c.health["a"]
		c.term(c.directCompaction)
		must.Equal(t, c.History.Manifest().Files, result.Files)
		must.Equal(t, c.ExplainCompaction(), "no job is running")
	})
}

func TestFailedJobIsCanceled(t *testing.T) {
	for name, fail := range map[string]func(c *cluster, job uint64){
		"on the leader": func(c *cluster, job uint64) {
			c.Builds.SetResult(compaction.Result{Job: job, Failed: errors.New("no space")})
		},
		"on a majority": func(c *cluster, job uint64) {
			c.health["b"] = voters.Health{Job: job}
			c.health["c"] = voters.Health{Job: job}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *cluster) {
				fail(c, c.buildJob().Job)
				c.term(c.directCompaction)

				must.Equal(t, c.committed, []string{"raftfsm.CancelJob"})
				if d := c.Planner.Decide(); d.Backlog != 2 || !strings.Contains(d.Pressure.WaitReason, "a merge has failed") {
					t.Errorf("the failure isn't reported, or hides the backlog: %+v", d)
				}

				c.pass(int(compaction.FailurePause.Seconds()))
				must.Equal(t, c.Planner.Decide().Next.Len(), 2)
			})
		})
	}
}

func TestNoJobIfDisabledOrFull(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.makeJobDue()

		c.Planner.Enabled = false
		c.term(c.directCompaction)
		must.Equal(t, c.committed, nil)

		c.Planner.Enabled = true
		c.setFree(1 << 20)
		c.term(c.directCompaction)
		must.Equal(t, c.committed, nil)
	})
}

func TestBacklogEndsWithTerm(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.makeJobDue()

		stop := c.start(c.watchBacklog)
		c.pass(1)
		must.Equal(t, c.Pressure.Get().Segments, 2)

		stop()
		must.Equal(t, c.Pressure.Get().Segments, 0)
	})
}

func TestMajorityNeedsSpace(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		stop := c.start(c.watchDisks)
		whenFull := func(nodes ...raft.ServerID) error {
			clear(c.health)
			for _, id := range nodes {
				c.health[id] = voters.Health{Disk: disk.SpaceStatus{Low: true}}
			}
			c.pass(1)
			return c.CheckDisks(1)
		}

		must.OK(t, whenFull("b", "d"))
		must.Fail(t, whenFull("b", "c"), failure.ErrUnavailable)
		must.OK(t, whenFull("c"))
		must.Equal(t, c.transfers, nil)

		// The refusal doesn't outlast the term.
		must.Fail(t, whenFull("b", "c"), failure.ErrUnavailable)
		stop()
		must.OK(t, c.CheckDisks(1))
	})
}

func TestFullLeaderHandsOver(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.setFree(1 << 20)
		must.Fail(t, c.CheckDisks(1), failure.ErrUnavailable)

		defer c.start(c.watchDisks)()
		c.pass(2)
		must.Equal(t, c.transfers, []raft.ServerID{"b"})

		// The node still leads, so it tries the next voter after a pause.
		c.pass(int(handOverWait / time.Second))
		must.Equal(t, c.transfers, []raft.ServerID{"b", "c"})
	})
}
