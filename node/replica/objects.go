package replica

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"chorale/compactor"
	"chorale/node/repair"
	"chorale/raftfsm"
	"chorale/segments"
)

func (r *Replica) storeOptions() repair.StoreOptions {
	return repair.StoreOptions{
		Client: r.cold, Local: r.settings.LocalHistory, DeleteAfter: r.settings.DeleteObjectsAfter, ListEvery: r.settings.ListObjectsEvery,
		Cluster: func() string { return fmt.Sprintf("%x", r.Cluster()) },
		Clock:   func() (now, uptime int64) { c := r.clock.Now(); return c.Time, c.Uptime },
	}
}

// uploadFiles runs on the leader; see repair.Keeper.Upload.
func (r *Replica) uploadFiles(ctx context.Context) {
	r.files.Upload(ctx, repair.Leader{Settled: r.settled, Commit: func(ctx context.Context, e segments.StoreEdit) error {
		result, err := r.raft.Commit(ctx, raftfsm.Encode(e))
		return cmp.Or(err, result.Err)
	}})
}

// settled returns the files that compaction has finished with.
func (r *Replica) settled(m segments.Manifest) (out []segments.FileMeta) {
	settled := compactor.Settled(compactor.Ranges(m), r.compaction())
	job, _ := r.fsm.Job()
	first, last := compactor.Outputs(m, job.Inputs)
	for i, x := range m.Ranges() {
		if settled[i] && (x.First < first || x.Last > last) || !r.settings.Compact {
			out = append(out, x.Files...)
		}
	}
	return out
}

// Inventory compares the object store with the manifest; see repair.Keeper.Inventory.
func (r *Replica) Inventory(ctx context.Context, deleteOrphans bool) (repair.Inventory, error) {
	return r.files.Inventory(ctx, deleteOrphans)
}

// EstimateRequests estimates how long a reader waits for n requests to the object store.
func (r *Replica) EstimateRequests(n uint64) time.Duration {
	if r.cold == nil {
		return 0
	}
	return r.cold.Estimate(n)
}
