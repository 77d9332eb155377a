package erasure

import (
	"context"

	"chorale/internal/wait"
	"chorale/node/groups"
	"chorale/raftfsm"
)

// awaitFailures waits until no group has the failure of an erased message, or ctx ends. groups.Groups.ForgetFailures
// removes them, and needs no client for that.
func (d *Director) awaitFailures(ctx context.Context, erased raftfsm.Erased) {
	isErased := func(name string, seq uint64) bool { return seq < erased.Before(name) && d.State.Deleted(name, seq) }
	wait.Until(ctx, checkEvery, func() bool {
		for range groups.DeletedFailures(d.State.Registers(), isErased) {
			return false
		}
		return true
	})
}
