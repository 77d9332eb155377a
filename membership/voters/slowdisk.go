package voters

import (
	"time"

	"github.com/hashicorp/raft"
)

// This file decides when a leader hands over because of its disk.
//
// The problem: each publish waits for the leader's sync, but only for the faster followers. So a slow disk delays the
// whole cluster only while its node leads. But a healthy disk also has slow syncs when it is busy, and a transfer would
// then just add a pause.
//
// The rule: all nodes store the same entries, so their syncs can be compared. The leader hands over if even its fastest
// recent sync was slow, and took slowerFactor times as long as the slowest sync of each voter of a majority.
//
// For example, suppose that the followers' syncs take 2 to 40 ms. A leader whose syncs take 300 to 900 ms hands over.
// One whose syncs take 3 to 900 ms stays, because its disk is only busy. If all nodes need 300 ms, it stays too.
//
// Two more conditions keep the load from moving the leadership:
//   - A leader stays while it is Overloaded. The reads of a crowd can delay every sync.
//   - A node that has handed over for a fault doesn't count as faster for faultMemory. If leading itself makes a disk
//     slow, the leadership would otherwise go round and round.

const (
	// slowSync is the shortest sync that is worth a transfer.
	slowSync     = 100 * time.Millisecond
	slowerFactor = 4
	faultMemory  = 10 * time.Minute
)

// hasFasterDisk reports whether this leader's disk is slow, and a server's is known to be much faster.
func (v view) hasFasterDisk(s raft.Server) bool {
	own, other := v.reports[v.self], v.reports[s.ID]
	slow := own.FastestSync >= slowSync && !own.Overloaded
	muchFaster := other.SlowestSync > 0 && other.SlowestSync*slowerFactor <= own.FastestSync
	canLead := v.unhealthy(s) == "" && !other.CaughtUpSince.IsZero() && !other.WasUnfit
	return slow && muchFaster && canLead
}

// WasUnfit reports whether this node has recently handed over the leadership because of a fault of its own.
func (vs *Voters) WasUnfit() bool {
	at := vs.unfitAt.Load()
	return at != nil && time.Since(*at) < faultMemory
}
