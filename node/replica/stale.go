package replica

import (
	"context"
	"time"

	"chorale/internal/wait"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// This file lets a node serve readers without a leader; see docs/decisions/stale-reads.md.

// replayAfter is how long a node that has just started waits for a leader before it replays its log alone.
const replayAfter = time.Second

// ServesStale reports whether this node can serve readers that accept outdated results. The node needs no leader for that,
// but it must have applied everything that it knew to be committed when it started.
func (r *Replica) ServesStale() bool {
	v, known := r.fsm.View(), r.env.CommitIndex
	current := r.CaughtUp() || known > 0 && v.Index >= known
	return current && r.running() != nil && r.life.Err() == nil && v.Genesis.Cluster != raftfsm.ClusterID{} && !r.voters.Removed()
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

// replayAlone waits for replayAfter. If no leader has sent the commit index by then, it applies the entries that this node
// knew to be committed when it started. Raft itself wouldn't apply them: after a restart,
// it restores the newest snapshot and then waits for a leader.
func (r *Replica) replayAlone(ctx context.Context) error {
	if !wait.Sleep(ctx, replayAfter) {
		return nil
	}
	raftNode, known, previous := r.running(), r.env.CommitIndex, r.fsm.View().Index
	// A snapshot can end with entries that aren't commands, so the log may start later than previous+1.
	first, _ := r.env.Logs.FirstIndex() // GetLog reports any failure
	for index := max(previous+1, first); index <= known && raftNode.CommitIndex() < known && ctx.Err() == nil; index++ {
		var entry raft.Log
		if err := r.env.Logs.GetLog(index, &entry); err != nil { // a snapshot has replaced the entry, or the log has failed
			r.log.Debug("stopped replaying the log without a leader", "index", index, "error", err)
			break
		}
		if entry.Type == raft.LogCommand {
			if !r.fsm.applyEarly(&entry, previous) {
				break
			}
			previous = index
		}
	}
	return nil
}
