package topic

import (
	"bytes"
	"math"
	"sync/atomic"
	"unsafe"

	"chorale/internal/memory"
)

const pageLen = 256

// dictionary maps ids to names, for one writer and any number of lock-free readers. Each View has one for its topics
// and one for its partitions.
//
// Adding a name fills a free entry in place. To remove names, the writer makes a copy without them, called a fork.
// Readers of the original still see the removed names.
// That lets a forgotten topic's id be reused, while readers of an older View still know it by its former name.
type dictionary struct {
	pages atomic.Pointer[[]atomic.Pointer[page]] // a page without names is nil
	index *index                                 // shared by all forks; finds only the names in the newest fork

	bound atomic.Uint32 // all ids are below this value
	count atomic.Uint32
	bytes atomic.Int64 // of all names
	// free is the lowest free id. It never decreases. The method add updates it after all other fields.
	free atomic.Uint32

	// order lists the ids in tree order, for searches by subtree.
	order order
	// generation counts the forks that have removed names.
	generation uint64
}

// page holds pageLen entries and their names. Entries have no pointers, so the garbage collector skips them.
type page struct {
	text        atomic.Pointer[[]byte] // the names, concatenated
	used, count int                    // bytes of text, and entries in use; only the writer uses these fields
	entries     *[pageLen]entry
}

type entry struct {
	first atomic.Uint64 // seq of the first message, or 0 if the entry is free; stored after the other fields
	name  uint32        // offset in page.text << sizeBits | size
	value uint32        // for a topic, the id of its partition; for a partition, its number of topics
}

const sizeBits = 11 // enough for MaxBytes

// Never is what View.First returns for an id that belongs to no topic.
const Never = math.MaxUint64

func (d *dictionary) page(id uint32) *page {
	if pages := d.pages.Load(); pages != nil && int(id/pageLen) < len(*pages) {
		return (*pages)[id/pageLen].Load()
	}
	return nil
}

// entry returns nil if the id is free.
func (d *dictionary) entry(id uint32) *entry {
	if p := d.page(id); p != nil && p.entries[id%pageLen].first.Load() != 0 {
		return &p.entries[id%pageLen]
	}
	return nil
}

// name returns "" if the id is free.
func (d *dictionary) name(id uint32) string {
	if p := d.page(id); p != nil {
		return p.name(id % pageLen)
	}
	return ""
}

func (p *page) name(i uint32) string {
	e := &p.entries[i]
	if e.first.Load() == 0 {
		return ""
	}
	return unsafe.String(&(*p.text.Load())[e.name>>sizeBits], e.name%(1<<sizeBits))
}

func newPage(textBytes int) *page {
	p := &page{entries: new([pageLen]entry)}
	text := make([]byte, textBytes)
	p.text.Store(&text)
	return p
}

// put fills the free entry i, while readers may be using the page.
func (p *page) put(i uint32, name string, first uint64, value uint32) {
	if need := p.used + len(name); need > len(*p.text.Load()) {
		// Expect the remaining names to be about as long as the earlier ones.
		text := make([]byte, min(4*need, need*(pageLen+4)/(p.count+1)))
		copy(text, *p.text.Load())
		p.text.Store(&text)
	}
	copy((*p.text.Load())[p.used:], name)

	e := &p.entries[i]
	e.name = uint32(p.used<<sizeBits | len(name))
	e.value = value
	e.first.Store(first) // last, because it makes the entry visible to readers

	p.used += len(name)
	p.count++

	// If the later names were shorter than expected, free the rest. The topic limit counts only the names.
	if text := *p.text.Load(); p.count == pageLen && len(text) > p.used+p.used/8 {
		p.text.Store(new(bytes.Clone(text[:p.used])))
	}
}

func (d *dictionary) lookup(name string) (id uint32, ok bool) {
	if id = d.lookupHashed(d.index.hash(name), name); id == Unknown {
		return 0, false
	}
	return id, true
}

// lookupHashed returns the id of a name with the given hash, or Unknown.
func (d *dictionary) lookupHashed(hash uint64, name string) uint32 {
	return d.index.find(hash, func(id uint32) bool { return d.name(id) == name })
}

// namesAtOnce is how many names are prefetched together. Their slots, entries and texts fit into the L1 cache.
const namesAtOnce = 64

// lookupAll implements View.LookupAll for up to namesAtOnce names. Each step of a lookup is a cache miss: the slot, the
// entry and the text. So it takes one step for all names before the next, which lets the misses overlap.
func (d *dictionary) lookupAll(names [][]byte, ids []uint32) {
	var hashes [namesAtOnce]uint64
	for i, name := range names {
		hashes[i] = d.index.hash(borrow(name))
		d.index.prefetch(hashes[i])
	}
	for i := range names {
		ids[i] = d.index.find(hashes[i], func(uint32) bool { return true }) // the first with the right tag
	}

	d.prefetch(ids[:len(names)])
	for i, name := range names {
		if ids[i] != Unknown && d.name(ids[i]) != borrow(name) {
			ids[i] = d.lookupHashed(hashes[i], borrow(name))
		}
	}
}

// prefetch starts to load the entries and the names of some ids into the CPU cache. The ids needn't be in use.
func (d *dictionary) prefetch(ids []uint32) {
	for _, id := range ids {
		if p := d.page(id); p != nil {
			memory.Prefetch(unsafe.Pointer(&p.entries[id%pageLen]))
		}
	}
	for _, id := range ids {
		if name := d.name(id); name != "" {
			memory.Prefetch(unsafe.Pointer(unsafe.StringData(name)))
		}
	}
}

// add copies a new name to a free id. If the argument "later" isn't nil, add puts the id there instead of into the
// index, and the caller must call index.insertAll.
func (d *dictionary) add(id uint32, name string, first uint64, value uint32, later *bulk) {
	if d.page(id) == nil {
		if pages := d.pages.Load(); pages == nil || int(id/pageLen) >= len(*pages) {
			d.copyPages(d, int(id/pageLen)*5/4+1)
		}
		(*d.pages.Load())[id/pageLen].Store(newPage(0))
	}

	d.page(id).put(id%pageLen, name, first, value)
	d.bound.Store(max(d.bound.Load(), id+1))
	d.count.Add(1)
	d.bytes.Add(int64(len(name)))

	if later != nil {
		later.add(d.index.hash(name), id)
	} else {
		d.index.insert(name, id, d)
	}
	d.order.add(id)

	free := d.free.Load()
	for d.entry(free) != nil {
		if d.page(free).count == pageLen {
			free |= pageLen - 1 // skip the rest of a full page
		}
		free++
	}
	d.free.Store(free)
}

// copyPages gives d a list of at least n pages, starting with the pages of another dictionary.
func (d *dictionary) copyPages(from *dictionary, n int) {
	var old []atomic.Pointer[page]
	if p := from.pages.Load(); p != nil {
		old = *p
	}
	pages := make([]atomic.Pointer[page], max(n, len(old)))
	for i := range old {
		pages[i].Store(old[i].Load())
	}
	d.pages.Store(&pages)
}

// fork makes d a copy of another dictionary without the given ids, which must be in use and ascending. The copy and the
// original share the pages that contain none of these ids. The writer must not use the original any more.
func (d *dictionary) fork(from *dictionary, without []uint32) {
	d.index = from.index
	d.generation = from.generation
	if len(without) > 0 {
		d.generation++
	}

	d.order.fork(from, without)
	d.copyPages(from, 0)
	d.bound.Store(from.bound.Load())
	d.count.Store(from.count.Load() - uint32(len(without)))
	d.bytes.Store(from.bytes.Load())
	d.free.Store(from.free.Load())

	for len(without) > 0 {
		d.free.Store(min(d.free.Load(), without[0]))
		var removed [pageLen]bool
		number := without[0] / pageLen
		for ; len(without) > 0 && without[0]/pageLen == number; without = without[1:] {
			d.bytes.Add(-int64(len(d.name(without[0]))))
			d.index.remove(d.name(without[0]), without[0], d)
			removed[without[0]%pageLen] = true
		}

		slot := &(*d.pages.Load())[number]
		slot.Store(slot.Load().without(&removed))
	}
}

// without returns a copy of p that lacks the removed entries, or nil if no entry is left.
func (p *page) without(removed *[pageLen]bool) *page {
	size := 0
	for i := range uint32(pageLen) {
		if !removed[i] {
			size += len(p.name(i))
		}
	}
	if size == 0 {
		return nil
	}

	out := newPage(size)
	for i := range uint32(pageLen) {
		if name := p.name(i); name != "" && !removed[i] {
			out.put(i, name, p.entries[i].first.Load(), p.entries[i].value)
		}
	}
	return out
}
