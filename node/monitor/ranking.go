package monitor

import "slices"

// ranking selects the items that sort first according to r.compare. It returns at most r.limit items, and keeps at most
// twice as many in memory.
//
// The console's lists use it to show the top few of up to millions of topics, subscriptions or clients, without
// collecting and sorting them all.
type ranking[T any] struct {
	limit   int // at least 1
	compare func(a, b T) int
	items   []T
	cut     bool // items[:limit] is sorted
}

func (r *ranking[T]) add(item T) {
	if r.cut && r.compare(item, r.items[r.limit-1]) >= 0 { // enough items are already at least as good
		return
	}

	r.items = append(r.items, item)
	if len(r.items) == 2*r.limit {
		r.items = r.sorted()
		r.cut = true
	}
}

func (r *ranking[T]) sorted() []T {
	slices.SortFunc(r.items, r.compare)
	return r.items[:min(len(r.items), r.limit)]
}
