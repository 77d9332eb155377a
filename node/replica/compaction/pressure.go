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

// This file applies the limit that compactor.Plan puts on publishers. The limit is in bytes per second for each node,
// and the node's publishers share it equally. At 8 MiB/s, the 1 MiB batches of a bulk load wait 125 ms each. A batch of
// 8 KiB beside them waits 2 ms, and a single small message rarely waits. The other kinds of backpressure are explained
// in node/replica/publish.go.
const (
	// A shorter delay isn't worth a timer, which can be late by as much.
	leastDelay = time.Millisecond
	// recheckEvery is how often a waiting batch looks whether its share has changed.
	recheckEvery = 250 * time.Millisecond
)

// Merges count as behind if they have left manyExtraRanges for longBehind. A node that keeps up exceeds that number
// only for moments, when a first merge coincides with the merge of a window.
const (
	manyExtraRanges = 12
	longBehind      = time.Minute
)

// Pressure applies backpressure to publishers when compaction falls behind. The zero value applies none. It is safe for
// concurrent use.
type Pressure struct {
	decided     atomic.Pointer[compactor.Pressure]
	behindSince atomic.Pointer[time.Time] // nil unless the latest decision has manyExtraRanges

	waiting atomic.Int64 // batches in Wait
	unpaid  atomic.Int64 // bytes of the small batches that have passed without a delay
}

// Set records the leader's decision. Followers get it with the health requests.
func (p *Pressure) Set(decided compactor.Pressure) {
	p.decided.Store(&decided)
	if decided.ExtraRanges < manyExtraRanges {
		p.behindSince.Store(nil)
	} else {
		p.behindSince.CompareAndSwap(nil, new(time.Now()))
	}
}

// Get returns the latest decision.
func (p *Pressure) Get() compactor.Pressure {
	if decided := p.decided.Load(); decided != nil {
		return *decided
	}
	return compactor.Pressure{}
}

// Wait delays a batch if compaction has fallen behind. The node that the client is connected to calls it. If the leader
// delayed forwarded batches, all clients of a follower would wait for each other, because they share one stream.
func (p *Pressure) Wait(ctx context.Context, bytes int) {
	rate := p.Get().PublishRate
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
	for ; rate > 0; rate = p.Get().PublishRate {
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
	d := p.Get()
	if d.PublishRate != compactor.LeastPublishRate || d.Stalled {
		return ""
	}
	return fmt.Sprintf("%d segments are waiting for a merge, so each node accepts only %d MiB/s from publishers "+
		"(backpressure). Look for slow disks, and for failed compaction jobs in the leader's log",
		d.Segments, d.PublishRate>>20)
}

// CostOfBacklog tells the operator what it costs recoveries if merges have been behind for long. Otherwise it returns
// "".
func (p *Pressure) CostOfBacklog() string {
	d, since := p.Get(), p.behindSince.Load()
	if since == nil || time.Since(*since) < longBehind {
		return ""
	}

	merged := max(d.Ranges-d.ExtraRanges, 1)
	return fmt.Sprintf("merges haven't kept up for %v, so the history has %d segments and runs (sets of data files) "+
		"instead of %d, and a client that recovers a few topics needs about %.1f times the disk reads. "+
		"Merges catch up when less is published. If the load stays, give the nodes more processors or faster disks, "+
		"and remove --compact-rate if you have set it",
		time.Since(*since).Round(time.Second), d.Ranges, merged, float64(d.Ranges)/float64(merged))
}

// Check refuses a batch if the backlog is at its limit. The leader calls it. The error wraps failure.ErrUnavailable.
func (p *Pressure) Check() error {
	if d := p.Get(); d.Stalled {
		return fmt.Errorf("%w: the cluster takes no new messages because compaction has fallen behind: "+
			"%d segments are waiting for a merge: try again later, and look for failed compaction jobs in the leader's log",
			failure.ErrUnavailable, d.Segments)
	}
	return nil
}
