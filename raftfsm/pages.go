package raftfsm

// pageItems is the number of items per page. The first write to a page after Capture copies the whole page.
const pageItems = 256

// Pages is a copy-on-write array with fast snapshots. Capture copies only two words per page. A captured page is
// copied before it changes, so other goroutines can safely read the result of Capture. The zero value is empty.
type Pages[T any] struct {
	pages []page[T]
	count uint32
	epoch uint64 // incremented by Capture; a page with an older epoch is shared and must not change
}

type page[T any] struct {
	epoch uint64
	items *[pageItems]T
}

// Len returns the number of items.
func (p *Pages[T]) Len() uint32 { return p.count }

// Grow appends n zero items.
func (p *Pages[T]) Grow(n uint32) {
	p.count += n
	for uint64(len(p.pages))*pageItems < uint64(p.count) {
		p.pages = append(p.pages, page[T]{p.epoch, new([pageItems]T)})
	}
}

// At returns an item for reading.
func (p *Pages[T]) At(i uint32) *T { return &p.pages[i/pageItems].items[i%pageItems] }

// Edit returns an item for writing. The pointer is valid until the next Capture.
func (p *Pages[T]) Edit(i uint32) *T {
	g := &p.pages[i/pageItems]
	if g.epoch != p.epoch {
		items := *g.items
		*g = page[T]{p.epoch, &items}
	}
	return &g.items[i%pageItems]
}

// Capture returns the current contents as an immutable copy.
func (p *Pages[T]) Capture() Pages[T] {
	p.epoch++
	return Pages[T]{pages: append([]page[T](nil), p.pages...), count: p.count}
}
