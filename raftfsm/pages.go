package raftfsm

// pageItems is the number of items per page. The first write to a page after Capture copies the whole page.
const pageItems = blockLen

// Pages is a copy-on-write array with fast snapshots. Capture copies only two words per page. A captured page is
// copied before it changes, so other goroutines can safely read the result of Capture. The zero value is empty.
//
// The state keeps its topics and producers in Pages. There can be millions, and no entry is applied while a snapshot
// captures them, so a full copy would stall publishing.
type Pages[T any] struct {
	pages   []page[T]
	zero    T // what At returns for the items of a page that isn't allocated
	count   uint32
	version uint64 // incremented by Capture; a page with an older version is shared and must not change
}

type page[T any] struct {
	version uint64
	items   *[pageItems]T // nil if all items are zero
}

// Len returns the number of items.
func (p *Pages[T]) Len() uint32 { return p.count }

// Grow appends n zero items.
func (p *Pages[T]) Grow(n uint32) {
	p.count += n
	for uint64(len(p.pages))*pageItems < uint64(p.count) {
		p.pages = append(p.pages, page[T]{})
	}
}

// allocated reports whether the page with this number takes memory. If not, all its items are zero.
func (p *Pages[T]) allocated(page uint32) bool { return p.pages[page].items != nil }

// At returns an item for reading.
func (p *Pages[T]) At(i uint32) *T {
	if items := p.pages[i/pageItems].items; items != nil {
		return &items[i%pageItems]
	}
	return &p.zero
}

// Edit returns an item for writing. The pointer is valid until the next Capture.
func (p *Pages[T]) Edit(i uint32) *T {
	g := &p.pages[i/pageItems]
	if g.items == nil {
		*g = page[T]{p.version, new([pageItems]T)}
	} else if shared := g.version != p.version; shared {
		items := *g.items
		*g = page[T]{p.version, &items}
	}
	return &g.items[i%pageItems]
}

// clearItems sets the items at the given indexes to zero, and frees each page that then holds only zeros. The
// indexes must be ascending, so that each page is checked only once.
func clearItems[T comparable](p *Pages[T], indexes []uint32) {
	for k, i := range indexes {
		if !p.allocated(i / pageItems) {
			continue
		}

		*p.Edit(i) = p.zero
		lastOfPage := k+1 == len(indexes) || indexes[k+1]/pageItems != i/pageItems
		if g := &p.pages[i/pageItems]; lastOfPage && *g.items == [pageItems]T{} {
			g.items = nil
		}
	}
}

// Capture returns the current contents as an immutable copy.
func (p *Pages[T]) Capture() Pages[T] {
	p.version++
	return Pages[T]{pages: append([]page[T](nil), p.pages...), count: p.count}
}
