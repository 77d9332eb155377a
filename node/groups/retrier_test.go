package groups

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"chorale/node/replica/registers"
	"chorale/raftfsm"

	"github.com/hashicorp/go-hclog"
)

// countedSource counts how often the registers are read.
type countedSource struct {
	registers.Source
	reads atomic.Int64
}

func (s *countedSource) Registers() raftfsm.Registers {
	s.reads.Add(1)
	return s.Source.Registers()
}

// Each member has a retrier. If each commit woke them all, a node's work would grow with the square of its members.
func TestRetrierDoesNotWakeAtEachCommit(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		a := c.join(c.leader, "a", nil)
		a.expect(moment, "0:Leased@0")

		source := &countedSource{Source: c.state}
		retrier := New(Options{Registers: registers.Table{Source: source}}).Retrier(Join{Group: name}, "b", nil)
		ctx, stop := context.WithCancel(c.t.Context())
		defer stop()
		go func() { _ = retrier.Run(ctx, nil, hclog.NewNullLogger()) }()

		const commits = 100
		for seq := range uint64(commits) {
			_, err := a.commit(c.leader, 0, seq, seq+1, false)
			c.must(err)
			synctest.Wait()
		}
		if reads := source.reads.Load(); reads > 2 {
			c.t.Errorf("the retrier has read the registers %d times during %d commits, want at most twice", reads, commits)
		}
	})
}
