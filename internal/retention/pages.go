package retention

import (
	"iter"
	"slices"
)

// pages is an immutable table of trim points (seqs) by topic ID. A page without seqs is nil. The table is
// copy-on-write: its versions share the pages that haven't changed, so a change is cheap even with millions of topics.
// Deletions keeps the points of deleted topics in one, and TopicPoints those of topics that keep their last messages.
type pages []*page

// A page covers the same 256 IDs as a Block, which is a bitmap of topics.
const pageLen = BlockLen

// page has the seqs of pageLen topics. A deletion gives many topics the same seq, which then takes one bit for each.
// If a topic has both the shared seq and its own, the higher one counts.
type page struct {
	sharing Block
	shared  uint64
	own     *pageSeqs // nil if all are 0
}

type pageSeqs [pageLen]uint64

// seqs returns the seq of each topic. The page can be nil.
func (p *page) seqs() (all pageSeqs) {
	if p == nil {
		return all
	}
	if p.own != nil {
		all = *p.own
	}
	for id := range p.sharing.All {
		all[id%pageLen] = max(all[id%pageLen], p.shared)
	}
	return all
}

// of returns the seq of a topic, or 0.
func (t pages) of(id uint32) (seq uint64) {
	if int(id/pageLen) >= len(t) || t[id/pageLen] == nil {
		return 0
	}

	p := t[id/pageLen]
	if p.sharing.Has(id) {
		seq = p.shared
	}
	if p.own != nil {
		seq = max(seq, p.own[id%pageLen])
	}
	return seq
}

// all ranges over the topics that have a seq, by ascending ID.
func (t pages) all(yield func(TopicPoint) bool) {
	for i, p := range t {
		if p == nil {
			continue
		}
		for k, seq := range p.seqs() {
			if seq > 0 && !yield(TopicPoint{uint32(i*pageLen + k), seq}) {
				return
			}
		}
	}
}

// slot returns the place of a page in a table that is being built.
func (t *pages) slot(number uint32) **page {
	*t = append(*t, make(pages, max(int(number)+1-len(*t), 0))...)
	return &(*t)[number]
}

// with returns a table that also has the given points. It never lowers a seq.
func (t pages) with(risen iter.Seq[TopicPoint]) pages {
	next := slices.Clone(t)
	copied := map[*page]bool{} // no other version has these pages, so they can be changed in place
	for p := range risen {
		if p.Seq <= next.of(p.ID) {
			continue
		}

		slot := next.slot(p.ID / pageLen)
		if !copied[*slot] {
			*slot = &page{own: new((*slot).seqs())}
			copied[*slot] = true
		}
		(*slot).own[p.ID%pageLen] = p.Seq
	}
	return next
}

// raise raises the seqs of some topics in a table that is being built.
func (t *pages) raise(topics Block, seq uint64) {
	slot := t.slot(topics.Number)
	next := &page{sharing: topics, shared: seq}
	if *slot != nil {
		next.own = new((*slot).seqs())
	}
	*slot = next
}

// without returns a table without the given topics, and reports whether it had any of them. The IDs must be ascending.
func (t pages) without(ids []uint32) (next pages, changed bool) {
	ids = slices.DeleteFunc(slices.Clone(ids), func(id uint32) bool { return t.of(id) == 0 })
	if len(ids) == 0 {
		return t, false
	}

	next = slices.Clone(t)
	for len(ids) > 0 {
		number := ids[0] / pageLen
		n, _ := slices.BinarySearch(ids, (number+1)*pageLen)
		next[number] = t[number].without(ids[:n])
		ids = ids[n:]
	}

	for n := len(next); n > 0 && next[n-1] == nil; n-- {
		next = next[:n-1]
	}
	return next, true
}

// without returns a copy of p without some of its topics, or nil if none is left.
func (p *page) without(ids []uint32) *page {
	next := &page{sharing: p.sharing, shared: p.shared}
	var own pageSeqs
	if p.own != nil {
		own = *p.own
	}
	for _, id := range ids {
		next.sharing.remove(id)
		own[id%pageLen] = 0
	}

	if own != (pageSeqs{}) {
		next.own = new(own)
	} else if next.sharing.Count() == 0 {
		return nil
	}
	return next
}
