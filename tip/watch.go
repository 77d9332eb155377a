package tip

import (
	"context"
	"slices"
	"sync"

	"chorale/internal/wait"
	"chorale/topic"
)

// maxWatched limits the number of partitions that a Watcher registers for. With more, every publish wakes it.
const maxWatched = 256

// Watcher waits for messages in the partitions of a selection, and sleeps through other publishes. It is not safe for
// concurrent use.
type Watcher struct {
	tip        *Tip
	sel        *topic.Selection
	wake       wait.Signal
	partitions []uint32 // registered in tip.watchers
}

// Watch returns a watcher, which the caller must close. The watcher can share sel with a reader in the same goroutine.
func (t *Tip) Watch(sel *topic.Selection) *Watcher {
	return &Watcher{tip: t, sel: sel, wake: wait.NewSignal()}
}

// Wait blocks until a selected message may follow the given seq. If it returns nil, then Head() > after. It returns an error
// if ctx ends first.
func (w *Watcher) Wait(ctx context.Context, after uint64) error {
	for w.tip.Head() <= after {
		if w.sel.All() || len(w.sel.Partitions()) > maxWatched {
			return w.tip.Wait(ctx, after)
		}
		// After registering, check the head again: a publish just before the registration sent no wake-up.
		if now := w.sel.Partitions(); len(w.partitions) != len(now)+1 {
			w.register(append(slices.Clone(now), anyPartition))
		} else if !wait.For(ctx, w.wake) {
			return ctx.Err()
		}
	}
	return nil
}

// Close unregisters the watcher.
func (w *Watcher) Close() { w.register(nil) }

// register replaces the partitions that wake w.
func (w *Watcher) register(partitions []uint32) {
	all := &w.tip.watchers
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, p := range w.partitions {
		if all.of[p] = slices.DeleteFunc(all.of[p], func(s wait.Signal) bool { return s == w.wake }); len(all.of[p]) == 0 {
			delete(all.of, p)
		}
	}
	for _, p := range partitions {
		all.of[p] = append(all.of[p], w.wake)
	}
	w.partitions = partitions
}

// anyPartition is a key for which every watcher registers, so it wakes all of them.
const anyPartition = ^uint32(0)

// watchers lists the watchers of each partition.
type watchers struct {
	mu    sync.Mutex
	of    map[uint32][]wait.Signal
	known uint32 // partitions with this id or a higher one haven't been published yet
}

// wake wakes the watchers of the partitions. A new partition wakes all watchers, because any of them might select it.
func (all *watchers) wake(partitions ...uint32) {
	all.mu.Lock()
	defer all.mu.Unlock()
	notify := func(p uint32) {
		for _, s := range all.of[p] {
			s.Notify()
		}
	}
	before := all.known
	for _, p := range partitions {
		notify(p)
		if p != anyPartition {
			all.known = max(all.known, p+1)
		}
	}
	if all.known > before {
		notify(anyPartition)
	}
}
