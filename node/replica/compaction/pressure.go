package compaction

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"chorale/compactor"
	"chorale/internal/wait"
	"chorale/node/status/failure"
)

// Each range that waits for a merge costs each recovering client a search and a disk read. So a bulk load must not get
// far ahead of compaction. But an ordinary publisher mustn't stall because a crowd holds up the merges for a while.
//
// The rule: a backlog limits the bytes per second that a node accepts, and its publishers share them equally. Each
// further job that is due halves the rate, down to a floor. With the default fan-out of 8:
//
//	backlog, in ranges   what happens
//	up to 23             merges give way to publishers, so a burst runs at full speed
//	24                   merges run at full speed, and give way only to recoveries
//	32, 40, 48           a node accepts 32, 16, 8 MiB/s
//	56                   it accepts 4 MiB/s, and reports that compaction is behind
//	1,024                the leader refuses batches: compaction is broken
//
// At 8 MiB/s, the 1 MiB batches of a bulk load wait 125 ms each. A batch of 8 KiB beside them waits 2 ms, and a single
// small message rarely waits. The other kinds of backpressure are explained in node/replica/publish.go.
const (
	urgentJobs, limitingJobs = 3, 4
	firstRate, leastRate     = 32 << 20, 4 << 20

	// A shorter delay isn't worth a timer, which can be late by as much.
	leastDelay = time.Millisecond
	// recheckEvery is how often a waiting batch looks whether its share has changed.
	recheckEvery = 250 * time.Millisecond
)

// Pressure applies backpressure to publishers when compaction falls behind. It is safe for concurrent use.
type Pressure struct {
	// Settings has the fan-out, and the backlog at which the leader refuses batches.
	Settings compactor.Settings
	// Backlog is the number of ranges that wait for compaction, as the leader counts them. Followers get the value with
	// the health requests.
	Backlog atomic.Int64

	waiting atomic.Int64 // batches in Wait
	unpaid  atomic.Int64 // bytes of the small batches that have passed without a delay
}

// dueJobs converts the backlog to jobs. A small fan-out makes more jobs of it, but doesn't make it worse for readers.
func (p *Pressure) dueJobs() int64 {
	return p.Backlog.Load() / int64(max(p.Settings.FanOut, compactor.DefaultSettings().FanOut))
}

// Urgent reports whether merges must ignore their rate limit.
func (p *Pressure) Urgent() bool { return p.dueJobs() >= urgentJobs }

// rate returns how many bytes per second this node accepts, or 0 if there is no limit.
func (p *Pressure) rate() int64 {
	halvings := p.dueJobs() - limitingJobs
	if halvings < 0 {
		return 0
	}
	return max(int64(firstRate)>>halvings, leastRate)
}

// Wait delays a batch if compaction has fallen behind. The node that the client is connected to calls it. If the leader
// delayed forwarded batches, all clients of a follower would wait for each other, because they share one stream.
func (p *Pressure) Wait(ctx context.Context, bytes int) {
	rate := p.rate()
	if rate == 0 {
		return
	}

	// The bytes of small batches add up, until they are worth a timer. Otherwise thousands of them would have no limit.
	if transferTime(p.unpaid.Add(int64(bytes)), rate) < leastDelay {
		return
	}
	left := p.unpaid.Swap(0)

	p.waiting.Add(1)
	defer p.waiting.Add(-1)
	for ; rate > 0; rate = p.rate() {
		share := max(rate/p.waiting.Load(), 1)
		delay := transferTime(left, share)
		if !wait.Sleep(ctx, min(delay, recheckEvery)) || delay <= recheckEvery {
			return
		}
		left -= share / int64(time.Second/recheckEvery)
	}
}

func transferTime(bytes, rate int64) time.Duration {
	return time.Duration(bytes) * time.Second / time.Duration(rate)
}

// Warning returns a text for the operator if publishers are slowed down as far as possible, but not refused. Otherwise
// it returns "". A milder limit is normal during a bulk load.
func (p *Pressure) Warning() string {
	if p.rate() != leastRate || p.Check() != nil {
		return ""
	}
	return fmt.Sprintf("its backlog is %d ranges, so each node accepts only %d MiB/s, and publishing stops at %d. "+
		"Look for slow disks, and for failed compaction jobs in the leader's log",
		p.Backlog.Load(), leastRate>>20, p.Settings.MaxBacklog)
}

// Check refuses a batch if the backlog is at its limit. The leader calls it. The error wraps failure.ErrUnavailable.
func (p *Pressure) Check() error {
	if n := p.Backlog.Load(); n >= int64(p.Settings.MaxBacklog) {
		return fmt.Errorf("%w: the cluster takes no new messages because compaction has fallen behind: "+
			"its backlog is %d ranges, and the limit is %d: "+
			"try again later, and look for failed compaction jobs in the leader's log",
			failure.ErrUnavailable, n, p.Settings.MaxBacklog)
	}
	return nil
}
