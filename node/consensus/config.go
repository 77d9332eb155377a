package consensus

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// maxAppendEntries limits the number of entries in one call to a follower. Calls reach this limit only while
// the follower is catching up. The number of entries that stay in the log after a snapshot (minTrailing) depends on it.
const maxAppendEntries = 64

// DefaultConfig returns the Raft configuration of a real node. node/consensus/DESIGN.md has the reasons.
func DefaultConfig() *raft.Config {
	c := raft.DefaultConfig()
	c.HeartbeatTimeout = 800 * time.Millisecond
	c.ElectionTimeout = 800 * time.Millisecond
	c.LeaderLeaseTimeout = 700 * time.Millisecond
	c.CommitTimeout = 100 * time.Millisecond
	c.MaxAppendEntries = maxAppendEntries
	c.BatchApplyCh = true // the entries that are proposed during a sync share the next one
	c.NoLegacyTelemetry = true

	// Node.takeSnapshots triggers most snapshots, by size. Raft's threshold only matters if entries are very small.
	c.SnapshotInterval = 30 * time.Second
	c.SnapshotThreshold = 1 << 16
	c.TrailingLogs = 2048
	return c
}

// raftConfig returns the configuration with which this node starts Raft.
func (n *Node) raftConfig() *raft.Config {
	c := *n.options.Config
	c.LocalID = n.options.ID
	c.Logger = n.log.Named("raft")
	c.ShutdownOnRemove = false // voters.Watch stops a removed node, and says why

	// Raft limits a call by its number of entries, so convert the memory limit. Group commit fills one up to entryBytes.
	if limit := n.options.UnappliedBytes; limit > 0 { // one call is being sent while the next is read from the log
		c.MaxAppendEntries = int(min(int64(c.MaxAppendEntries), max(limit/2/entryBytes, 1)))
	}

	// A node that lacks the entry that added it, or that may be a copy of a running node, must not start elections.
	// It could act in place of another node with the same ID, and form a second majority. allowElections restores the
	// timeouts later. If the log fails, Raft reports that.
	if last, _ := n.options.Logs.LastIndex(); last < n.joinIndex || n.Passive() {
		c.HeartbeatTimeout, c.ElectionTimeout = never, never
	}
	return &c
}

// reconfigure changes the settings of the running Raft.
func (n *Node) reconfigure(change func(*raft.ReloadableConfig)) error {
	n.reconfiguring.Lock()
	defer n.reconfiguring.Unlock()

	c := n.running().ReloadableConfig()
	change(&c)
	if err := n.running().ReloadConfig(c); err != nil {
		return fmt.Errorf("change Raft's settings: %w", err)
	}
	return nil
}
