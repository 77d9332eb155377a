package replica

import (
	"context"
	"time"

	"chorale/node/repair"
)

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
