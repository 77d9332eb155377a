package sim

import (
	"context"
	"time"

	"chorale/node/recovery/subscription"
)

// readWindows asks all nodes for the seqs of windows of time, until ctx ends. check.Boundaries compares the answers
// with the final stream, and the pastReader checks the messages between seqs. Like loadEverywhere, it calls the nodes
// directly, so that it also asks those that are in trouble.
func (c *cluster) readWindows(ctx context.Context) {
	// Most windows end now by the node's clock. Others are those of a client whose clock is fast, or end in the past.
	const ms = time.Millisecond
	ends := []time.Duration{0, 0, 0, 0, 30 * ms, 4 * time.Second, -ms, -time.Second, -time.Minute}

	c.onEachNode(ctx, "windows", time.Second, func(p *process) {
		now := p.replica.Clock().Time()
		rng := c.rng("window", int(time.Since(c.begin)))
		until := now.Add(pick(rng, ends...))
		from := until.Add(-upTo(rng, time.Second)).Truncate(time.Microsecond)

		sub, err := p.replica.Stream().Subscribe(ctx, subscription.Request{
			Filters: []string{"**"}, FromTime: max(from.UnixNano(), 1), End: &subscription.Moment{Time: &until}, Now: now,
		})
		if err != nil { // a read that fails promises nothing
			return
		}
		defer sub.Close()

		c.rec.Window(from, until, sub.After, sub.Until)
		c.sawIf(until.After(now), "a read waited for its end in the future")
	})
}
