package replica

import (
	"context"
	"fmt"
	"time"

	"chorale/compactor"
	"chorale/internal/wait"
)

const (
	backlogCheck = 500 * time.Millisecond
	// backlogPause is how long a batch waits if the backlog is three quarters of Compaction.MaxBacklog. The wait grows
	// steeply near the limit, so publishers slow down to the pace of compaction.
	backlogPause = 10 * time.Millisecond
)

// Backlog returns how many ranges of the stream are waiting for compaction.
func (r *Replica) Backlog() int {
	v := r.fsm.View()
	ranges := compactor.Ranges(r.history.Manifest(), r.history.Unusable()...)
	return compactor.Backlog(ranges, r.settings.Compaction.Within(v.Retention.Bytes, v.Retention.Age))
}

// watchBacklog runs on the leader. It keeps r.backlog up to date for awaitCompaction.
func (r *Replica) watchBacklog(ctx context.Context) {
	defer r.backlog.Store(0)
	for r.settings.Compact && wait.Sleep(ctx, backlogCheck) {
		r.backlog.Store(int64(r.Backlog()))
	}
}

// awaitCompaction delays a batch if compaction has fallen behind. It refuses the batch if the backlog is at its limit.
func (r *Replica) awaitCompaction(ctx context.Context) error {
	n, limit := r.backlog.Load(), int64(r.settings.Compaction.MaxBacklog)
	if n >= limit {
		return fmt.Errorf("%w: the cluster takes no new messages because compaction has fallen behind: %d parts of the stream are waiting, and the limit is %d: try again later, and look for failed compaction jobs in the leader's log",
			ErrUnavailable, n, limit)
	}
	if over := n - limit/2; over > 0 {
		wait.Sleep(ctx, backlogPause*time.Duration(over)/time.Duration(limit-n))
	}
	return nil
}
