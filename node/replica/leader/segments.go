package leader

import (
	"context"

	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/segments"
)

// proposeSegments adds segments to the manifest when a majority of the voters has them, until ctx ends.
//
// Every node writes its own segments from the log, and reports them in its answers to health requests. Once a segment
// is in the manifest, snapshots no longer contain its messages. So the file must be as durable as the log was.
func (d *Duties) proposeSegments(ctx context.Context) {
	for {
		changed := d.History.Changed()
		segmentsHere := d.History.Proposals()
		if len(segmentsHere) == 0 {
			if !wait.For(ctx, changed) {
				return
			}
			continue
		}

		// n is how many of the leader's segments a majority has, counted from the oldest.
		has := func(h voters.Health) int { return h.CountBuilt(segmentsHere) }
		err := d.Voters.WithMajority(ctx, has, func(n int) error {
			return d.Propose(ctx, segments.Edit{Add: segmentsHere[:n]}) // an earlier leader may have added them
		})
		if err != nil {
			d.Log.Debug("segments were not added to the manifest", "error", err)
			if !wait.Sleep(ctx, retryWait) {
				return
			}
		}
	}
}
