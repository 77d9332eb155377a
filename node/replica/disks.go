package replica

import (
	"context"
	"fmt"
	"strings"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/node/consensus"

	"github.com/hashicorp/raft"
)

const (
	diskCheck = 500 * time.Millisecond
	// handOverWait is the pause before a leader with a full disk tries to hand over leadership again.
	handOverWait = 10 * time.Second
)

// fullError returns the error for batches that are refused because these nodes are low on space.
func fullError(nodes []string) error {
	return fmt.Errorf("%w: the cluster takes no new messages because its disks are nearly full (%s): free space there, or delete old messages with chorale retention set",
		ErrUnavailable, strings.Join(nodes, "; "))
}

func describe(id raft.ServerID, s disk.SpaceStatus) string { return fmt.Sprintf("node %s: %v", id, s) }

// checkDisks refuses a batch if this leader or too many other voters have no space for it.
func (r *Replica) checkDisks(bytes int) error {
	if s := r.space.Admit(int64(bytes) + consensus.EntryPadding); s.Low {
		return fullError([]string{describe(r.settings.ID, s)})
	}
	if err := r.full.Load(); err != nil {
		return *err
	}
	return nil
}

// watchDisks runs on the leader. If the voters with free space are not a majority, it makes checkDisks refuse batches. If
// a majority has space but the leader's disk is full, watchDisks transfers leadership.
func (r *Replica) watchDisks(ctx context.Context) {
	defer r.full.Store(nil)
	var tried time.Time
	var attempts int
	for wait.Sleep(ctx, diskCheck) {
		var low []string
		var able []raft.ServerID
		voters, reports := 0, r.voters.Reports()
		for _, s := range r.Servers() {
			if s.Suffrage != raft.Voter {
				continue
			}
			voters++
			report, status := reports[s.ID], reports[s.ID].Disk
			if s.ID == r.settings.ID {
				status = r.space.Status()
			}
			switch {
			case status.Low:
				low = append(low, describe(s.ID, status))
			case s.ID == r.settings.ID || report.Fresh(time.Now()):
				able = append(able, s.ID)
			}
		}
		if len(able) <= voters/2 {
			if len(low) > 0 {
				err := fullError(low)
				r.full.Store(&err)
			} else {
				r.full.Store(nil)
			}
			continue
		}
		r.full.Store(nil)
		if r.space.Status().Low && time.Since(tried) > handOverWait {
			r.handOver(ctx, able[attempts%len(able)]) // the nodes take turns, because one with free space may still be unable to lead
			tried, attempts = time.Now(), attempts+1
		}
	}
}

// handOver offers the leadership to a node. Raft refuses all entries meanwhile, so the caller must pause between attempts.
func (r *Replica) handOver(ctx context.Context, to raft.ServerID) {
	r.log.Warn("handing over leadership because the disk is nearly full", "to", to)
	if _, err := r.voters.Transfer(ctx, to); err != nil && ctx.Err() == nil {
		r.log.Warn("handing over leadership failed", "to", to, "error", err)
	}
}
