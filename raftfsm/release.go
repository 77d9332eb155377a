package raftfsm

import (
	"slices"

	"chorale/internal/access"
	"chorale/internal/retention"
)

// Release is the command that says that the cluster no longer waits for consumers to handle some deletions. Until then,
// a deletion is "awaited": its tombstones keep the exact filters, which consumers need to remove their own copies.
// Release has no effect on messages, because the Delete has already removed them.
//
// Afterwards, the tombstones can be merged, and those of an erasure lose their names (Deletions.Settle). A topic's name
// can itself be data that must be erased.
//
// Erasures wait in a queue, and are carried out in batches: files are rewritten, and then the nodes purge. A batch
// doesn't wait for consumers. So an erasure can leave the queue while its tombstones still have the names.
type Release struct {
	Seqs []uint64 `json:"seqs,omitempty"` // of deletions; those that aren't awaited are skipped
}

// release applies a Release. The erasures among the deletions may need another batch.
func (f *FSM) release(_ uint64, c Release) error {
	deletions := f.TrimPoints().Deletions()
	seqs := slices.Compact(slices.Sorted(slices.Values(c.Seqs)))

	var erasures []Erasure
	for _, seq := range seqs {
		if tombstones := deletions.At(seq); len(tombstones) > 0 && tombstones[0].Erasure > 0 {
			erasures = append(erasures, erasureOf(tombstones))
		}
	}
	if len(erasures) > 0 {
		f.requeue(erasures) // first, because an erasure that is neither awaited nor queued can look done
	}

	f.setDeletions(deletions.Settle(seqs))
	return nil
}

// erasureOf rebuilds an erasure from the tombstones of its deletion. There is one per filter. Each has the erasure's
// number, which is 0 for a plain deletion.
func erasureOf(tombstones []*retention.Tombstone) Erasure {
	var filters []string
	for _, n := range tombstones {
		filters = append(filters, n.Filter)
	}

	n := tombstones[0]
	return Erasure{Number: n.Erasure, Filters: filters, Seq: n.Seq, Time: n.Time, Tenant: access.ID(n.Tenant)}
}

// requeue gives released erasures a second batch if they have left the queue. The snapshots since their first batch
// have the names in the tombstones, so the nodes must purge again. It ignores the queue's size limit, because awaited
// deletions have their own.
func (f *FSM) requeue(released []Erasure) {
	e := f.state.erasures
	e.Queue = slices.Clone(e.Queue)

	hasLeftQueue := map[uint64]bool{}
	for _, x := range released {
		hasLeftQueue[x.Number] = true
	}
	for _, x := range e.Queue {
		delete(hasLeftQueue, x.Number)
	}

	for _, x := range released {
		if hasLeftQueue[x.Number] {
			e.Queue = append(e.Queue, x)
			f.queuedBytes += x.bytes()
		}
	}
	f.setErasures(e)
}

// NextDeletion returns a channel that is closed when this node applies a deletion. The leader's task that proposes
// Release waits on it.
func (f *FSM) NextDeletion() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.nextDeletion
}
