package machine

import (
	"context"
	"slices"
	"time"

	"chorale/client"
	"chorale/internal/topic"
)

// A stop waits at most policyWait for the retention policies, and lastSnapshotWait for its snapshot.
const policyWait, lastSnapshotWait = time.Second, 10 * time.Second

// stopStage says how far the active instance is with its last snapshot.
type stopStage int

const (
	stopWanted stopStage = iota + 1
	stopMarked           // nothing after the mark is applied, so nothing after it is committed
	stopDone
)

// storeLastSnapshot lets the active instance end with a snapshot at the committed position, if its inputs can be
// replaced. The next instance then needs none of the values that this one has applied.
func storeLastSnapshot(ctx context.Context, c *config, p *progress) {
	unable := func(v *view) bool { return v.Claim == 0 || !v.Live || v.Problem != "" }
	if v := p.snapshot(); unable(&v) || c.AcceptReplaced || !replacesInputs(ctx, c) {
		return
	}
	p.update(func(v *view) { v.stop = stopWanted })
	if !p.awaitFor(ctx, lastSnapshotWait, func(v *view) bool { return v.stop == stopDone || unable(v) }) {
		c.Logger.Warn("stopping without a last snapshot, so a restart may need values that are replaced by then")
	}
}

// replacesInputs reports whether a policy with KeepLast is known to apply to some inputs.
func replacesInputs(ctx context.Context, c *config) bool {
	ctx, cancel := context.WithTimeout(ctx, policyWait)
	defer cancel()
	kept, err := c.client.Admin().Retention(ctx)
	return err == nil && slices.ContainsFunc(kept.Policies, func(p client.RetentionPolicy) bool {
		return p.KeepLast > 0 && slices.ContainsFunc(c.Filters, func(f string) bool { return topic.Overlap(f, p.Filter) })
	})
}
