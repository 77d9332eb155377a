package machine

import (
	"context"
	"slices"
	"time"

	"chorale/api"
	"chorale/client/admin"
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

// storeLastSnapshot lets the active instance end with a snapshot at the committed position, if retention applies to
// its inputs. The next instance then needs none of those that this one has applied.
func storeLastSnapshot(ctx context.Context, c *config, p *progress) {
	unable := func(v *view) bool { return v.Claim == 0 || !v.Live || v.Problem != "" }
	if v := p.snapshot(); unable(&v) || !inputsAtRisk(ctx, c) {
		return
	}
	p.update(func(v *view) { v.stop = stopWanted })
	if !p.awaitFor(ctx, lastSnapshotWait, func(v *view) bool { return v.stop == stopDone || unable(v) }) {
		c.Logger.Warn("stopping without a last snapshot, so a restart may need inputs that are gone by then")
	}
}

// inputsAtRisk reports whether a policy is known that can remove inputs which a restart needs.
func inputsAtRisk(ctx context.Context, c *config) bool {
	ctx, cancel := context.WithTimeout(ctx, policyWait)
	defer cancel()
	kept, err := admin.New(c.client).Retention(ctx)
	return err == nil && slices.ContainsFunc(kept.Policies, func(p *api.RetentionPolicy) bool {
		removes := p.MaxAge.AsDuration() > 0 || p.MaxBytes > 0 || p.KeepLast > 0 && !c.AcceptReplaced
		return removes && slices.ContainsFunc(c.Filters, func(f string) bool { return topic.Overlap(f, p.Filter) })
	})
}
