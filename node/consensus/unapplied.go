package consensus

import (
	"time"

	"chorale/internal/wait"

	"github.com/hashicorp/raft"
)

// applyCheck is how often a read of the log checks whether the state machine has caught up.
const applyCheck = 2 * time.Millisecond

// pacedLog applies backpressure to Raft's reads of the log, to enforce Options.UnappliedBytes. Raft reads committed
// entries as fast as it can, and queues thousands of them for the state machine. A node that restarts or catches up
// would thus load most of its log into memory.
type pacedLog struct {
	announcingLog
	node *Node
}

// GetLog implements raft.LogStore. It returns a stub for a large entry; see largeentries.go.
func (l pacedLog) GetLog(index uint64, entry *raft.Log) error {
	err := l.announcingLog.GetLog(index, entry)
	for err == nil && l.node.tooFarAhead(entry) {
		time.Sleep(applyCheck)
	}

	if err == nil && l.node.needsStub(entry) {
		*entry = stubOf(entry)
	}
	return err
}

// tooFarAhead reports whether an entry must wait for the state machine. It assumes that the entries before it have
// about the same size. It returns false if Raft's queue is empty, so the wait always ends.
// n.fsm.newest is the last entry that has reached the state machine, and "fsm_pending" is the length of that queue.
func (n *Node) tooFarAhead(entry *raft.Log) bool {
	ahead := int64(entry.Index) - int64(n.fsm.newest.Load())
	if limit := n.options.UnappliedBytes; limit == 0 || ahead*int64(len(entry.Data)) <= limit {
		return false
	}

	r := n.running()
	return r != nil && !wait.Closed(n.options.Stopping) && r.Stats()["fsm_pending"] != "0"
}
