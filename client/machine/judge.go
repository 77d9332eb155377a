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
	// building is set while the instance computes the first state of a version that takes over from another. No earlier
	// state has to be matched then, so it uses what is left of the inputs that are already handled.
	building bool
	handled  uint64
	excused  uint64 // inputs up to here may be missing: an operator has skipped them, or they are older than a new service
	logged   map[client.Cause]bool
}

func newJudge(c *config, p *progress, from origin, hold client.Hold, group standing) *judge {
	j := &judge{
		config: c, progress: p, hold: hold, handled: group.committed, excused: group.skips.gaps,
		logged: map[client.Cause]bool{},
	}
	switch {
	case len(from.catalog.Snapshots) > 0:
		j.building = !c.canLoad(from.catalog.newest())
	case hold.Passed == 0: // otherwise the service isn't new, but has lost its snapshots
		j.excused = max(j.excused, hold.Since)
	}
	return j
}

func (j *judge) minds(cause client.Cause, after, last uint64) bool {
	switch {
	case last <= j.excused:
		return false
	case cause == client.CauseReplaced:
		return j.needsReplaced() && max(after, j.excused) < j.progress.snapshot().inherited
	}
	return !j.building || last > j.handled
}

// needsReplaced reports whether the state must have the replaced values that another instance has applied.
func (j *judge) needsReplaced() bool { return !j.building && !j.config.AcceptReplaced }

func (j *judge) missing(ctx context.Context, lost client.Expired, after uint64) error {
	if j.building && j.minds(lost.Cause, after, lost.Last) { // the other version may have handled them by now
		group, err := readGroup(ctx, j.config)
		if err != nil {
			return err
		}
		j.handled = group.committed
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
		if lost.Cause == client.CauseReplaced && j.needsReplaced() && lost.Last > j.excused {
			v.missedAfter = cmp.Or(v.missedAfter, max(after, j.excused, 1))
		}
	})
	return nil
}

// gap returns the obstacle for missing inputs.
func gap(seq uint64, what string) *obstacle {
	reason := fmt.Errorf("%w: %s, so the state can't be computed", client.ErrExpired, what)
	return &obstacle{seq: seq, gap: true, reason: reason}
}
