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
	"chorale/internal/retention"
	"chorale/membership/voters"
	"chorale/node/replica/compaction"
	"chorale/node/replica/leader/expiry"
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

// TestJobHasTheLeadersGatherBytes checks the one setting that the builders learn only from the job. Without it, they
// would use the maximum, and a cluster with small segments would get its projections far too late.
func TestJobHasTheLeadersGatherBytes(t *testing.T) {
	for configured, want := range map[int64]int64{
		segments.MaxGatherBytes: 9 * segmentBytes, // it follows the size of the segments
		segmentBytes:            segmentBytes,
	} {
		withCluster(t, func(t *testing.T, c *cluster) {
			c.Planner.Settings.GatherBytes = configured
			c.makeJobDue()
			c.term(c.directCompaction)

			job, _ := c.State.Job()
			must.Equal(t, job.GatherBytes, want)
		})
	}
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

// TestUnpreparedJobLetsOthersGo has a merge of which each input is on a majority, but no majority has both. The leader
// notices that only when it prepares the job.
func TestUnpreparedJobLetsOthersGo(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.buildSegments(4)
		must.OK(t, c.Propose(t.Context(), segments.Edit{Add: c.History.Proposals()}))
		files := c.History.Manifest().Files
		c.health["b"] = voters.Health{MissingSeqs: []segments.Seqs{files[0].Seqs()}}
		c.health["c"] = voters.Health{MissingSeqs: []segments.Seqs{files[1].Seqs()}}

		defer c.start(c.watchBacklog)()
		c.term(c.directCompaction)

		job, _ := c.State.Job()
		must.Equal(t, job.Inputs, []segments.Hash{files[2].Hash, files[3].Hash})
		if reason := c.Pressure.Get().WaitReason; !strings.Contains(reason, "too few running voters have the files") {
			t.Errorf("the reason is %q", reason)
		}
	})
}

// TestFullDiskAndLowerLimit lets a part of a run expire, while the disk has no space for the rest. The preview and the
// status must both say so.
func TestFullDiskAndLowerLimit(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.Planner.Settings.StoreBytes = 32
		c.buildSegments(4)
		must.OK(t, c.Propose(t.Context(), segments.Edit{Add: c.History.Proposals()}))
		c.mergeAll()

		rule := retention.Rule{Filter: "a", Bytes: 3 * segmentBytes}
		warning := func() string {
			calls := Calls{duties: c.Duties}
			return calls.SpaceWarning(t.Context(), rule, must.Get(c.expirer().Preview(t.Context(), rule)))
		}
		expect := func(text, want string) {
			t.Helper()
			if !strings.Contains(text, want) {
				t.Errorf("got %q, want %q", text, want)
			}
		}

		const oneByteForRewrites = 50<<20 + 1 // they leave half of the reserve
		c.setFree(oneByteForRewrites)
		expect(warning(), "frees no disk space, because a rewrite")

		c.setFree(51 << 20)
		c.health["b"] = voters.Health{Disk: c.Space.Status()}
		c.pass(1)
		expect(warning(), "but publishing needs 61.5 MiB to resume")

		higher := retention.Rule{Filter: "a", Bytes: 100 * segmentBytes}
		expect((&Calls{duties: c.Duties}).SpaceWarning(t.Context(), higher, expiry.Preview{}), "deletes nothing now")

		clear(c.health)
		c.setFree(oneByteForRewrites)
		must.OK(t, c.Propose(t.Context(), raftfsm.SetRules{Rules: []retention.Rule{rule}}))
		point := raftfsm.RulePoint{Rule: rule, Seq: must.Get(c.expirer().Preview(t.Context(), rule)).Before}
		must.OK(t, c.Propose(t.Context(), raftfsm.Trim{Points: []raftfsm.RulePoint{point}}))
		c.pass(1) // the leader learns that the others have space

		defer c.start(c.watchBacklog)()
		defer c.start(c.directCompaction)()
		c.pass(1)
		expect(c.Pressure.Get().WaitReason, "a rewrite that would free the space of expired messages needs 1 MiB")
	})
}

func TestSpaceWarning(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		relief  expiry.Relief
		missing int64
		want    string
	}{
		{expiry.Relief{FreedBytes: 2 * mib, HiddenBytes: 9 * mib}, 0, ""},
		{expiry.Relief{FreedBytes: 2 * mib, HiddenBytes: 2 * mib}, mib, ""},
		{expiry.Relief{HiddenBytes: 100}, 0, ""},
		{expiry.Relief{HiddenBytes: mib}, 0, "frees no disk space yet"},
		{expiry.Relief{HiddenBytes: 100}, mib, "only about 0.0 MiB of disk space, but publishing needs 1.0 MiB"},
		{expiry.Relief{HiddenBytes: mib, WaitReason: "it waits"}, 0, "frees no disk space, because it waits"},
		{expiry.Relief{FreedBytes: mib, WaitReason: "it waits"}, 2 * mib, "to resume: then it waits"},
	} {
		if got := spaceWarning(c.relief, c.missing, mib); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%+v with %d bytes missing: got %q, want %q", c.relief, c.missing, got, c.want)
		}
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
		c.buildSegments(0)
		defer c.start(c.watchOwnDisk)()
		whenFull := func(nodes ...raft.ServerID) error {
			clear(c.health)
			for _, id := range nodes {
				c.health[id] = voters.Health{Disk: disk.SpaceStatus{Low: true}}
			}
			c.pass(1)
			return c.FullDisks()
		}

		must.OK(t, whenFull("b", "d"))
		must.Fail(t, whenFull("b", "c"), failure.ErrUnavailable)
		must.OK(t, whenFull("c"))
		must.Equal(t, c.transfers, nil)

		// The refusal doesn't outlast the term.
		must.Fail(t, whenFull("b", "c"), failure.ErrUnavailable)
		c.deposed = true
		must.OK(t, c.FullDisks())
	})
}

// TestNewLeaderKnowsTheDisks checks that no publisher gets in before the first round of health requests.
func TestNewLeaderKnowsTheDisks(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.health["b"] = voters.Health{Disk: disk.SpaceStatus{Low: true}}
		c.health["c"] = c.health["b"]
		c.TakeOver(t.Context())
		must.Fail(t, c.FullDisks(), failure.ErrUnavailable)
	})
}

// TestNewLeaderForgetsOldReports checks what a leader says before the first report of its term. Its first health
// requests tell the followers whether publishing has stopped, and they show that as a critical problem.
func TestNewLeaderForgetsOldReports(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.buildSegments(0)
		c.setFree(200 << 20)
		c.pass(1)
		c.index += 1 << 20 // other nodes have led since, and the log has had more than the disk holds

		c.onHealth = func() {
			if err := c.FullDisks(); err != nil {
				t.Error(err)
			}
		}
		c.TakeOver(t.Context())
	})
}

func TestFullLeaderHandsOver(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.buildSegments(0)
		c.setFree(1 << 20)
		c.pass(1)
		must.Fail(t, c.FullDisks(), failure.ErrUnavailable)

		defer c.start(c.watchOwnDisk)()
		c.pass(2)
		must.Equal(t, c.transfers, []raft.ServerID{"b"})

		// The node still leads, so it tries the next voter after a pause.
		c.pass(int(handOverWait / time.Second))
		must.Equal(t, c.transfers, []raft.ServerID{"b", "c"})
	})
}
