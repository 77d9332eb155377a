package consensus

import (
	"context"
	"time"

	"chorale/internal/wait"

	"github.com/hashicorp/raft"
)

// This file lets a node serve readers without a leader; see node/recovery/DESIGN.md.

// replayAfter is how long a node that has just started waits for a leader before it replays its log alone.
const replayAfter = time.Second

// replayAlone waits for replayAfter. If no leader has sent the commit index by then, it applies the entries that this
// node knew to be committed when it started. Raft itself wouldn't apply them: after a restart, it restores the newest
// snapshot and then waits for a leader.
func (n *Node) replayAlone(ctx context.Context) {
	if wait.Sleep(ctx, replayAfter) {
		n.replay(ctx.Done())
	}
}

// replay applies the entries that this node knew to be committed when it started. It ends early if stop is closed, or
// if Raft learns that they are committed and so applies them itself.
//
// The log has saved that commit index before the restart. applyEarly remembers how far it has come, so the state
// machine skips these entries when Raft delivers them later. It refuses an entry if a snapshot has set the state back.
func (n *Node) replay(stop <-chan struct{}) {
	raftNode := n.running()
	known := n.options.CommitIndex
	previous := n.fsm.state.View().Index

	// A snapshot can end with entries that aren't commands, so the log may start later than previous+1.
	first, _ := n.options.Logs.FirstIndex() // GetLog reports any failure
	for index := max(previous+1, first); index <= known && raftNode.CommitIndex() < known && !wait.Closed(stop); index++ {
		var entry raft.Log
		if err := n.options.Logs.GetLog(index, &entry); err != nil {
			// A snapshot has replaced the entry, or the log has failed.
			n.log.Debug("stopped replaying the log without a leader", "index", index, "error", err)
			break
		}

		if entry.Type == raft.LogCommand {
			if !n.fsm.applyEarly(&entry, previous) {
				break
			}
			previous = index
		}
	}
}
