package consensus

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"

	"github.com/hashicorp/raft"
)

// reachOnly makes the calls of a leader fail, except for those to the given nodes.
func (n *testNode) reachOnly(reached ...*testNode) {
	n.intercept(func(to raft.ServerID, _ *raft.AppendEntriesRequest, send func() error) error {
		if !slices.ContainsFunc(reached, func(other *testNode) bool { return other.id == to }) {
			return syscall.ECONNREFUSED
		}
		return send()
	})
}

// confirms reports whether a read succeeds within a few of Raft's heartbeats. That is too short for stepping down.
func (n *testNode) confirms(report TermReport) bool {
	ctx, cancel := context.WithTimeout(n.t.Context(), DefaultConfig().LeaderLeaseTimeout/2)
	defer cancel()
	return n.ConfirmReadOf(ctx, report) == nil
}

// TestWhoConfirmsARead has the leader 0, the voters 1 to 4, and the non-voter 5. So a read needs two of 1 to 4.
func TestWhoConfirmsARead(t *testing.T) {
	for name, x := range map[string]struct {
		reached   []int
		reporter  int
		laterTerm uint64 // of the term report
		want      bool
	}{
		"two voters":                         {reached: []int{1, 2}, want: true},
		"a voter and a term report":          {reached: []int{1}, reporter: 2, want: true},
		"a voter that answers repeatedly":    {reached: []int{1}},
		"a voter that sends the term report": {reached: []int{1}, reporter: 1},
		"a non-voter":                        {reached: []int{1, 5}},
		"a term report without a vote":       {reached: []int{1}, reporter: 5},
		"a term report in a later term":      {reached: []int{1}, reporter: 2, laterTerm: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := startNodes(t, 6, withFaultyTransport)
				leader := nodes[0]
				leader.must(leader.DemoteVoter(t.Context(), nodes[5].id))
				leader.must(leader.ConfirmRead(t.Context()))

				var reached []*testNode
				for _, i := range x.reached {
					reached = append(reached, nodes[i])
				}
				leader.reachOnly(reached...)

				report := nodes[x.reporter].TermReport()
				report.Term += x.laterTerm
				must.Equal(t, leader.confirms(report), x.want)
			})
		})
	}
}

// TestLeaderWithoutAVoteDoesNotCountItself leaves the leader's own demotion uncommitted.
func TestLeaderWithoutAVoteDoesNotCountItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3, withFaultyTransport)
		leader := nodes[0]
		leader.reachOnly()
		must.Equal(t, leader.confirms(nodes[1].TermReport()), true)

		go leader.DemoteVoter(t.Context(), leader.id)
		synctest.Wait()
		must.Equal(t, leader.confirms(nodes[1].TermReport()), false)
		time.Sleep(2 * time.Second) // the demotion fails
	})
}

// TestSubstituteConfirmsNothing puts another process with an old term in the place of a voter.
func TestSubstituteConfirmsNothing(t *testing.T) {
	for name, x := range map[string]struct {
		joinIndex uint64
		unique    chan struct{}
		counts    bool
	}{
		"a reused ID":     {joinIndex: 100},
		"a possible copy": {unique: make(chan struct{})},
		"neither":         {counts: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := startNodes(t, 2, withFaultyTransport)
				leader, voter := nodes[0], nodes[1]
				substitute := newNodes(t, 1, func(o *Options) { o.ID, o.Unique = voter.id, x.unique })[0]
				substitute.SetJoinIndex(x.joinIndex)
				substitute.start()

				leader.intercept(func(_ raft.ServerID, q *raft.AppendEntriesRequest, send func() error) error {
					if !isHeartbeat(q) {
						return syscall.ETIMEDOUT
					}
					return send()
				})
				leader.network.Connect(voter.address, substitute.network)

				must.Equal(t, leader.confirms(TermReport{}), x.counts)
				must.Equal(t, substitute.Progress().Term, leader.Progress().Term) // so it has taken the heartbeats
				must.Equal(t, leader.confirms(substitute.TermReport()), x.counts)
				leader.stop()
			})
		})
	}
}

// TestReadNeedsAnEntryOfTheTerm covers a node that is elected again before it has noticed the end of its last term.
func TestReadNeedsAnEntryOfTheTerm(t *testing.T) {
	c := &committer{applied: position{index: 9, term: 2}}
	must.OK(t, c.awaitApplied(t.Context(), position{index: 9, term: 2}))
	if err := c.awaitApplied(t.Context(), position{index: 9, term: 4}); !errors.Is(err, errTermEnded) {
		t.Errorf("got %v, want %v", err, errTermEnded)
	}
}

// TestReadsShareHeartbeats begins a read every millisecond, while one follower is down.
func TestReadsShareHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const roundTrip, count = 20 * time.Millisecond, 100
		nodes := startNodes(t, 3, withFaultyTransport)
		leader := nodes[0]

		var calls atomic.Int64
		leader.intercept(func(to raft.ServerID, _ *raft.AppendEntriesRequest, send func() error) error {
			calls.Add(1)
			if to == nodes[2].id {
				return syscall.ECONNREFUSED
			}
			time.Sleep(roundTrip)
			return send()
		})

		var reads sync.WaitGroup
		for range count {
			reads.Go(func() {
				begin := time.Now()
				err := leader.ConfirmRead(t.Context())
				if took := time.Since(begin); err != nil || took < roundTrip || took > 2*roundTrip {
					t.Errorf("got %v after %v, want one to two round trips", err, took)
				}
			})
			time.Sleep(time.Millisecond)
		}
		reads.Wait()

		if calls.Load() > count/5 {
			t.Errorf("%d reads have made %d calls", count, calls.Load())
		}
	})
}
