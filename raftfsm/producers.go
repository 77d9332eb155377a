package raftfsm

import (
	"bytes"
	"cmp"

	"chorale/internal/access"
	"chorale/internal/message"
)

// This file is the table of producers. Each has the outcomes of its recent atomic batches, from which the state machine
// answers retries. The table is in memory on every node, so it must be bounded, and all nodes must evict the same
// entries. A slot is here the index of a producer in the table. A span is a series of equal outcomes.
//
// A producer that has left the table gets ProducerUnknown, because its batch could be a retry. The exception is a batch
// that begins at number 1 and has no instance: it looks like that of a new producer.

// All tenants share these limits. At a limit, the tenant that uses the most gives something up. So a tenant that uses
// less than an equal share loses nothing, whatever the other tenants do. A cluster of small nodes gets only a part of
// them; see capacity.go.
const (
	// MaxProducers is how many producers are remembered. A tenant gives up the producer that has been idle the longest.
	MaxProducers = 1_000_000
	// MaxOutcomeBytes limits the memory for outcomes, not counting the last one of each producer. A tenant gives up its
	// oldest outcomes. A retry of such an atomic batch gets OutcomeForgotten.
	MaxOutcomeBytes = 64 << 20
)

// none stands for no slot.
const none = ^uint32(0)

// link holds the slots of a producer's neighbours in a list, or the constant "none".
type link struct{ older, newer uint32 }

// list is a linked list that orders producers from least to most recently active.
type list struct {
	oldest, latest uint32
	links          int // which element of producer.links the list uses
}

// Each producer is in two lists. Idle producers expire from the first, and a full table evicts from the second.
const (
	amongAll = iota
	withinTenant
)

// tenant is one tenant's part of the table. It exists as long as the tenant has a producer.
type tenant struct {
	id               access.ID
	producers, bytes int
	active           list
	withOutcomes     ranking[uint32] // slots of the producers with bytes, by the age of their oldest span

	placeByProducers, placeByBytes int32
}

// producers is the table of all producers. Snapshots share the pages of slots, so write only through slots.Edit, which
// copies a shared page first. slots.At is for reading.
type producers struct {
	slots  Pages[producer]
	index  map[message.ProducerID]uint32 // the slot of each producer
	free   []uint32                      // unused slots
	active list
	bytes  int // sum of p.bytes() over all producers

	tenants              map[access.ID]*tenant
	byProducers, byBytes ranking[*tenant] // the tenant that uses the most comes first

	maxProducers, maxBytes int
}

func newProducers() *producers {
	return &producers{
		index:   make(map[message.ProducerID]uint32),
		active:  list{none, none, amongAll},
		tenants: make(map[access.ID]*tenant),
		byProducers: ranking[*tenant]{
			before: func(a, b *tenant) bool { return cmp.Or(b.producers-a.producers, cmp.Compare(a.id, b.id)) < 0 },
			place:  func(owner *tenant) *int32 { return &owner.placeByProducers },
		},
		byBytes: ranking[*tenant]{
			before: func(a, b *tenant) bool { return cmp.Or(b.bytes-a.bytes, cmp.Compare(a.id, b.id)) < 0 },
			place:  func(owner *tenant) *int32 { return &owner.placeByBytes },
		},
		maxProducers: MaxProducers, maxBytes: MaxOutcomeBytes,
	}
}

// find returns a producer for reading.
func (t *producers) find(id message.ProducerID) (*producer, bool) {
	slot, ok := t.index[id]
	if !ok {
		return nil, false
	}
	return t.slots.At(slot), true
}

// touch marks a producer as the most recently active.
func (t *producers) touch(slot uint32, uptime int64) {
	p := t.slots.Edit(slot)
	p.seen = uptime
	if slot != t.active.latest {
		for _, l := range [...]*list{&t.active, &t.tenants[p.tenant].active} {
			t.unlink(l, slot)
			t.link(l, slot)
		}
	}
}

// add adds a producer as the most recently active. If the table is full, it first removes another one.
func (t *producers) add(p producer) (slot uint32) {
	if len(t.index) >= t.maxProducers {
		largest := t.byProducers.first()
		if own := t.tenants[p.tenant]; own != nil && own.producers+1 >= largest.producers {
			largest = own // with the new producer, no tenant would have more
		}
		t.remove(largest.active.oldest)
	}

	if n := len(t.free); n > 0 {
		slot, t.free = t.free[n-1], t.free[:n-1]
	} else {
		slot = t.slots.Len()
		t.slots.Grow(1)
	}
	*t.slots.Edit(slot) = p
	t.index[p.id] = slot

	owner := t.tenant(p.tenant)
	owner.producers++
	t.byProducers.set(owner)
	t.link(&t.active, slot)
	t.link(&owner.active, slot)
	t.updateBytes(slot, 0)
	return slot
}

// tenant finds or adds a tenant.
func (t *producers) tenant(id access.ID) *tenant {
	if t.tenants[id] == nil {
		t.tenants[id] = &tenant{id: id, active: list{none, none, withinTenant}, withOutcomes: ranking[uint32]{
			before: t.hasOlderSpan,
			place:  func(slot uint32) *int32 { return &t.slots.Edit(slot).place },
		}}
	}
	return t.tenants[id]
}

// hasOlderSpan reports whether the producer in slot a must give up outcomes before the one in slot b.
func (t *producers) hasOlderSpan(a, b uint32) bool {
	p, q := t.slots.At(a), t.slots.At(b)
	if x, y := p.oldestSpan().at, q.oldestSpan().at; x != y {
		return x < y
	}
	return bytes.Compare(p.id[:], q.id[:]) < 0 // not by slot: slots differ on a node that has restored a snapshot
}

// expire forgets the producers that were last active before the given uptime.
func (t *producers) expire(before int64) {
	for t.active.oldest != none && t.slots.At(t.active.oldest).seen < before {
		t.remove(t.active.oldest)
	}
}

// remove frees a producer's slot. It also removes the tenant, if that has no other producer.
func (t *producers) remove(slot uint32) {
	p := t.slots.Edit(slot)
	owner := t.tenants[p.tenant]
	before := p.bytes()
	p.spans, p.fingerprints = nil, nil
	t.updateBytes(slot, before)

	t.unlink(&t.active, slot)
	t.unlink(&owner.active, slot)
	delete(t.index, p.id)
	*p = producer{}
	t.free = append(t.free, slot)

	owner.producers--
	if owner.producers > 0 {
		t.byProducers.set(owner)
		return
	}
	t.byProducers.remove(owner)
	t.byBytes.remove(owner)
	delete(t.tenants, owner.id)
}

// link appends a producer to a list, as the most recently active.
func (t *producers) link(l *list, slot uint32) {
	t.slots.Edit(slot).links[l.links] = link{l.latest, none}
	if l.latest == none {
		l.oldest = slot
	} else {
		t.slots.Edit(l.latest).links[l.links].newer = slot
	}
	l.latest = slot
}

func (t *producers) unlink(l *list, slot uint32) {
	at := t.slots.At(slot).links[l.links]
	if at.older == none {
		l.oldest = at.newer
	} else {
		t.slots.Edit(at.older).links[l.links].newer = at.newer
	}
	if at.newer == none {
		l.latest = at.older
	} else {
		t.slots.Edit(at.newer).links[l.links].older = at.older
	}
}

// updateBytes updates the sums and rankings after a producer's outcomes have changed. The last argument is
// its previous p.bytes().
func (t *producers) updateBytes(slot uint32, before int) {
	p := t.slots.At(slot)
	owner := t.tenants[p.tenant]
	now := p.bytes()
	t.bytes += now - before
	owner.bytes += now - before
	t.byBytes.set(owner)

	if now > 0 {
		owner.withOutcomes.set(slot)
	} else {
		owner.withOutcomes.remove(slot)
	}
}

// enforceLimits forgets what exceeds the limits, after a producer has recorded outcomes. The argument "before" is its
// previous p.bytes(), and window is how many outcomes one producer may keep.
func (t *producers) enforceLimits(slot uint32, before int, window uint64) {
	if p := t.slots.Edit(slot); p.last > window {
		p.forgetBefore(p.last - window + 1)
	}
	t.updateBytes(slot, before)

	// The tenant with the most bytes gives up its oldest span, but never the last outcome of a producer.
	for t.bytes > t.maxBytes {
		slot := t.byBytes.first().withOutcomes.first()
		p := t.slots.Edit(slot)
		before := p.bytes()
		p.forgetBefore(min(p.oldestSpan().end(), p.last))
		t.updateBytes(slot, before)
	}
}
