package replica

import (
	"context"

	"chorale/raftfsm"
)

// This file lets a node serve readers without a leader; see docs/decisions/stale-reads.md.

// ServesStale reports whether this node can serve readers that accept outdated results. The node needs no leader for that,
// but it must have applied everything that it knew to be committed when it started.
func (r *Replica) ServesStale() bool {
	v, known := r.fsm.View(), r.env.CommitIndex
	current := r.CaughtUp() || known > 0 && v.Index >= known
	return current && r.raft.Started() && r.life.Err() == nil && v.Genesis.Cluster != raftfsm.ClusterID{} && !r.voters.Removed()
}

// endOf returns the end of the stream for a request. Without q.AllowStale, it is the same as clusterEnd. With q.AllowStale, it
// tries to catch up with the leader, and returns the end of this node's stream. The result is stale if the node isn't ready or
// couldn't catch up.
func (r *Replica) endOf(ctx context.Context, q SubscribeRequest) (end uint64, stale bool, err error) {
	if !q.AllowStale {
		end, err = r.clusterEnd(ctx)
		return end, false, err
	}
	stale = r.NotReady() != "" || r.Sync(ctx) != nil
	return r.End(), stale, nil
}
