package machine

import (
	"cmp"
	"context"
	"fmt"

	"chorale/client"
)

// judge decides without which messages an instance may go on. Only the goroutine that applies messages uses it.
type judge struct {
	config   *config
	progress *progress
	hold     client.Hold // as it was at the start
	// building is set while the instance computes the first state of a service, or of a version that takes over from
	// another. No earlier state has to be matched then, so it uses what is left of the history.
	building bool
	skipped  uint64 // see skips.gaps
	past     uint64 // the history ends here: earlier inputs are handled, or older than the service
	logged   map[client.Cause]bool
}

func newJudge(c *config, p *progress, from origin, hold client.Hold, group standing) *judge {
	building := !c.canLoad(from.catalog.newest())
	if len(from.catalog.Snapshots) == 0 {
		building = hold.Passed == 0 // otherwise the service has lost its snapshots
	}
	return &judge{
		config: c, progress: p, hold: hold, building: building, skipped: group.skips.gaps,
		past: max(hold.Since, group.committed), logged: map[client.Cause]bool{},
	}
}

func (j *judge) minds(cause client.Cause, after, last uint64) bool {
	if cause != client.CauseReplaced {
		return last > j.skipped && (!j.building || last > j.past)
	}
	return j.needsReplaced() && max(after, j.skipped) < j.progress.snapshot().inherited
}

// needsReplaced reports whether the state must have the replaced values that another instance has applied.
func (j *judge) needsReplaced() bool { return !j.building && !j.config.AcceptReplaced }

func (j *judge) missing(ctx context.Context, lost client.Expired, after uint64) error {
	if j.building && j.minds(lost.Cause, after, lost.Last) { // the other version may have handled them by now
		group, err := readGroup(ctx, j.config)
		if err != nil {
			return err
		}
		j.past = max(j.past, group.committed)
	}
	if j.minds(lost.Cause, after, lost.Last) {
		return gap(after+1, lost.String())
	}
	if !j.logged[lost.Cause] {
		j.logged[lost.Cause] = true
		j.config.Logger.Warn("going on without inputs that are no longer stored", "first", lost.String())
	}
	j.progress.update(func(v *view) {
		v.lineage = newLineage()
		if lost.Cause == client.CauseReplaced && j.needsReplaced() {
			v.missedAfter = cmp.Or(v.missedAfter, max(after, j.skipped))
		}
	})
	return nil
}

// gap returns the obstacle for missing inputs.
func gap(seq uint64, what string) *obstacle {
	reason := fmt.Errorf("%w: %s, so the state can't be computed", client.ErrExpired, what)
	return &obstacle{seq: seq, gap: true, reason: reason}
}
