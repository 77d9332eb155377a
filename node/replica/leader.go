package replica

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"time"

	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/raftfsm"
	"chorale/segments"
)

// retryWait is the pause after one of the leader's commands has failed.
const retryWait = 200 * time.Millisecond

// lead runs the leader's duties until ctx ends.
func (r *Replica) lead(ctx context.Context) {
	r.log.Info("leading", "seq", r.End())
	var duties sync.WaitGroup
	for _, duty := range []func(context.Context){
		r.proposeSegments, r.directCompaction, r.expirer().Run, r.expirer().RunTeams, r.voters.Lead, r.watchDisks, r.watchBacklog,
		r.uploadFiles,
	} {
		duties.Go(func() { duty(ctx) })
	}
	duties.Wait()
}

// takeOver implements consensus.Term.TakeOver. If the cluster is new, it bootstraps it.
func (r *Replica) takeOver(ctx context.Context) bool {
	r.setReplayed()
	r.setCaughtUp()
	for r.Cluster() == (raftfsm.ClusterID{}) {
		if err := r.proposeGenesis(ctx); err != nil && !wait.Sleep(ctx, retryWait) {
			return false
		}
	}
	r.voters.CompareClocks(ctx)
	return true
}

// proposeGenesis proposes the first command of a new cluster. It has no effect if another leader was faster.
func (r *Replica) proposeGenesis(ctx context.Context) error {
	s := raftfsm.Settings{SegmentBytes: r.settings.SegmentBytes, PayloadLimit: int64(r.settings.PayloadLimit), TopicLimit: raftfsm.DefaultTopicLimit}
	g := raftfsm.Genesis{Settings: s}
	if r.settings.Cluster != nil {
		g.Cluster = r.settings.Cluster()
	} else {
		rand.Read(g.Cluster[:])
	}
	result, err := r.raft.Commit(ctx, raftfsm.Encode(g))
	if err == nil && result.Err == nil {
		r.log.Info("bootstrapped the cluster", "cluster", fmt.Sprintf("%x", g.Cluster))
	}
	return err
}

// proposeSegments adds segments to the manifest when a majority of the voters has them.
func (r *Replica) proposeSegments(ctx context.Context) {
	for {
		changed := r.history.Changed()
		segmentsHere := r.history.Proposals()
		if len(segmentsHere) == 0 {
			if !wait.For(ctx, changed) {
				return
			}
			continue
		}
		has := func(h voters.Health) int { return h.CountBuilt(segmentsHere) }
		err := r.voters.WithMajority(ctx, has, func(n int) error {
			result, err := r.raft.Commit(ctx, raftfsm.Encode(segments.Edit{Add: segmentsHere[:n]}))
			return cmp.Or(err, result.Err) // perhaps an earlier leader has added them
		})
		if err != nil {
			r.log.Debug("segments were not added to the manifest", "error", err)
			if !wait.Sleep(ctx, retryWait) {
				return
			}
		}
	}
}
