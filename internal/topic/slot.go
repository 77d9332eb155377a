package topic

import (
	"fmt"
	"math/bits"

	"github.com/cespare/xxhash/v2"
)

// MaxSlots limits Slot.Count.
const MaxSlots = 256

// Slot is one of Count parts into which the topics are divided by their keys. A topic's key consists of its first
// KeyLevels levels, or of its whole name if KeyLevels is 0. The zero value has all topics.
//
// A consumer group shares its work by slots. With KeyLevels 2, orders/7/paid and orders/7/sent have the key orders/7,
// so they are in the same slot and keep their order.
type Slot struct {
	Number, Count, KeyLevels int
	union                    *SlotSet // if not nil, it replaces Number
}

// SlotSet is a set of the numbers of slots.
type SlotSet [MaxSlots / 64]uint64

// Add adds a number.
func (s *SlotSet) Add(number int) { s[number/64] |= 1 << (number % 64) }

// Has reports whether a number is in the set.
func (s *SlotSet) Has(number int) bool { return s[number/64]>>(number%64)&1 != 0 }

// Len returns the size of the set.
func (s *SlotSet) Len() (n int) {
	for _, word := range s {
		n += bits.OnesCount64(word)
	}
	return n
}

// Covers reports whether s has all numbers of another set.
func (s *SlotSet) Covers(other SlotSet) bool {
	for i := range other {
		other[i] &^= s[i]
	}
	return other == SlotSet{}
}

// Union returns a Slot with the topics of all slots in the set.
// A shared scan or a measurement of lag reads several slots in one pass with it.
func (s *SlotSet) Union(count, keyLevels int) Slot {
	if s.Len() == count {
		return Slot{}
	}
	return Slot{Count: count, KeyLevels: keyLevels, union: new(*s)}
}

// SlotOf returns the number of a topic's slot: the XXH64 of its key, modulo count. Stored positions depend on it, so
// it must not change.
func SlotOf(name string, count, keyLevels int) int {
	if keyLevels > 0 {
		name = Head(name, keyLevels)
	}
	return int(xxhash.Sum64String(name) % uint64(count))
}

// Has reports whether a topic is in the slot.
func (s Slot) Has(name string) bool {
	if s.union != nil {
		return s.union.Has(SlotOf(name, s.Count, s.KeyLevels))
	}
	return s.whole() || SlotOf(name, s.Count, s.KeyLevels) == s.Number
}

// MayHave reports whether a topic that matches the filter can be in the slot.
// If the filter has a wildcard within the key, its topics can be in any slot.
func (s Slot) MayHave(filter string) bool {
	key := filter
	if s.KeyLevels > 0 {
		key = Head(filter, s.KeyLevels)
	}
	return Root(key) != key || s.Has(key)
}

// IsUnion reports whether the slot stands for several; see SlotSet.Union. Its Number then means nothing.
func (s Slot) IsUnion() bool { return s.union != nil }

// whole reports whether the slot has all topics.
func (s Slot) whole() bool { return s.Count <= 1 }

// Check returns an error that wraps ErrFilter if a field is out of range.
func (s Slot) Check() error {
	switch {
	case s.Count < 0 || s.Count > MaxSlots:
		return fmt.Errorf("%w: %d slots: 1 to %d are allowed", ErrFilter, s.Count, MaxSlots)
	case s.Number < 0 || s.Number >= max(s.Count, 1):
		return fmt.Errorf("%w: slot %d: the slots have the numbers 0 to %d", ErrFilter, s.Number, max(s.Count, 1)-1)
	case s.KeyLevels < 0 || s.KeyLevels > MaxLevels:
		return fmt.Errorf("%w: a key of %d levels: at most %d are allowed", ErrFilter, s.KeyLevels, MaxLevels)
	}
	return nil
}

// narrow returns how much of a partition is left in the slot, if filters match the given extent of it.
// An extent is nothing, something or everything. A key that is longer than the partition's two levels spreads the
// partition over the slots, so a reader must then check each topic.
func (s Slot) narrow(partition string, matched extent) extent {
	switch {
	case s.whole():
		return matched
	case s.KeyLevels == 0 || s.KeyLevels > partitionLevels:
		return min(matched, something)
	case s.Has(partition): // all topics of the partition have the same key
		return matched
	}
	return nothing
}

// Slot returns the argument of InSlot, or the zero value.
func (f *Filters) Slot() Slot { return f.slot }

// InSlot returns a set that matches only those of f's topics that are in the slot, which must be valid. The result of
// Canonical stays the same.
func (f *Filters) InSlot(s Slot) *Filters {
	out := *f
	out.slot = s
	out.all = f.all && s.whole()
	out.ordinary = f.ordinary && s.whole()
	return &out
}
