package replica

import (
	"context"
	"errors"
	"time"

	"chorale/internal/wait"

	"github.com/hashicorp/raft"
)

const (
	admissionCheck = 50 * time.Millisecond
	// never is the election timeout of a node that must not start elections.
	never = 10 * 365 * 24 * time.Hour
)

var errNewcomer = errors.New("this node is new, and doesn't have the entry that admitted it yet")

// SetAdmission sets the index of the entry that admitted this node with an empty data directory. Call it before Run, at every
// start of such a node.
//
// Old configurations may list an earlier node with the same ID as a voter. This node sees them while it copies the log, and a node
// that has been cut off may still use such a configuration. The two nodes could form a second majority. So until its log reaches the
// index, this node doesn't start elections or vote. It takes log entries only from a leader that has committed the index.
func (r *Replica) SetAdmission(index uint64) { r.admitted = index }

// Passive reports whether another process may still turn out to run as this node; see Environment.Unique.
func (r *Replica) Passive() bool { return r.env.Unique != nil && !isClosed(r.env.Unique) }

// awaitAdmission allows elections once the log has the entry that admitted this node, and the node isn't passive.
func (r *Replica) awaitAdmission(ctx context.Context) error {
	for r.running().LastIndex() < r.admitted || r.Passive() {
		if !wait.Sleep(ctx, admissionCheck) {
			return nil
		}
	}
	return r.reconfigure(func(c *raft.ReloadableConfig) {
		c.HeartbeatTimeout, c.ElectionTimeout = r.settings.Raft.HeartbeatTimeout, r.settings.Raft.ElectionTimeout
	})
}

// refuses reports whether a call must not reach Raft, because the log doesn't have the entry that admitted this node yet.
func (in inbox) refuses(call raft.RPC) bool {
	switch q := call.Command.(type) {
	case *raft.AppendEntriesRequest:
		if len(q.Entries) == 0 || q.LeaderCommitIndex >= in.admitted {
			return false
		}
	case *raft.InstallSnapshotRequest:
		return false // its entries are committed
	}
	r := in.running()
	return in.admitted > 0 && (r == nil || r.LastIndex() < in.admitted)
}

// decides reports whether the answer to a call can elect a leader or commit an entry. A passive node delays such calls. It
// takes the others, because entries and snapshots that are already committed don't depend on its answer.
func decides(call raft.RPC) bool {
	switch q := call.Command.(type) {
	case *raft.AppendEntriesRequest:
		return len(q.Entries) > 0 && q.Entries[len(q.Entries)-1].Index > q.LeaderCommitIndex
	case *raft.InstallSnapshotRequest:
		return false
	}
	return true
}
