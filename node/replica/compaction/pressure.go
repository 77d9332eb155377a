package compaction

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
	"chorale/node/status/failure"
)

// backlogPause is how long a batch waits if the backlog is three quarters of its limit. The wait grows steeply near the
// limit, so publishers slow down to the pace of compaction.
const backlogPause = 10 * time.Millisecond

// Pressure applies backpressure to publishers when compaction falls behind. It is safe for concurrent use.
//
// A hard limit alone would let publishers alternate between full speed and refusals. So batches are delayed first.
// With a limit of 100 ranges, a batch doesn't wait up to a backlog of 50. It waits 10 ms at 75, 40 ms at 90 and 490 ms
// at 99, and is refused at 100. The other kinds of backpressure are explained in node/replica/publish.go.
type Pressure struct {
	// MaxBacklog is the backlog at which the leader refuses batches, in ranges.
	MaxBacklog int64
	// Backlog is the number of ranges that wait for compaction, as the leader counts them. Followers get the value with
	// the health requests.
	Backlog atomic.Int64
}

// Wait delays a batch if compaction has fallen behind. The node that the client is connected to calls it. If the leader
// delayed forwarded batches, all clients of a follower would wait for each other, because they share one stream.
func (p *Pressure) Wait(ctx context.Context) {
	n := p.Backlog.Load()
	if over := n - p.MaxBacklog/2; over > 0 && n < p.MaxBacklog {
		wait.Sleep(ctx, backlogPause*time.Duration(over)/time.Duration(p.MaxBacklog-n))
	}
}

// Check refuses a batch if the backlog is at its limit. The leader calls it. The error wraps failure.ErrUnavailable.
func (p *Pressure) Check() error {
	if n := p.Backlog.Load(); n >= p.MaxBacklog {
		return fmt.Errorf("%w: the cluster takes no new messages because compaction has fallen behind: "+
			"its backlog is %d ranges, and the limit is %d: "+
			"try again later, and look for failed compaction jobs in the leader's log",
			failure.ErrUnavailable, n, p.MaxBacklog)
	}
	return nil
}
