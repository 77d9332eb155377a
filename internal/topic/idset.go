package topic

import (
	"iter"
	"math/bits"
	"sync/atomic"
)

// idSet is a bitmap of topic IDs, for one writer and any number of readers. The zero value is empty.
// A View keeps its reserved topics in one, so that View.Reserved can test each record without a lock or a name.
type idSet struct {
	words atomic.Pointer[[]atomic.Uint64]
}

func (s *idSet) load() []atomic.Uint64 {
	if words := s.words.Load(); words != nil {
		return *words
	}
	return nil
}

func (s *idSet) has(id uint32) bool {
	words := s.load()
	return int(id/64) < len(words) && words[id/64].Load()>>(id%64)&1 != 0
}

// all yields the IDs in ascending order.
func (s *idSet) all() iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		words := s.load()
		for i := range words {
			for word := words[i].Load(); word != 0; word &= word - 1 {
				if !yield(uint32(64*i + bits.TrailingZeros64(word))) {
					return
				}
			}
		}
	}
}

func (s *idSet) add(id uint32) {
	if int(id/64) >= len(s.load()) {
		s.copyFrom(s, int(id/64)*5/4+1)
	}
	s.load()[id/64].Or(1 << (id % 64))
}

// fork makes s a copy of another set without the IDs of forgotten topics, which can then be reused. The other set
// stays as it is, because readers of the older View still know the IDs by their former meaning.
func (s *idSet) fork(from *idSet, without []uint32) {
	s.copyFrom(from, len(from.load()))
	for _, id := range without {
		if s.has(id) {
			s.load()[id/64].And(^(uint64(1) << (id % 64)))
		}
	}
}

// copyFrom gives s a number of words, starting with all those of another set.
func (s *idSet) copyFrom(from *idSet, size int) {
	old := from.load()
	words := make([]atomic.Uint64, size)
	for i := range old {
		words[i].Store(old[i].Load())
	}
	s.words.Store(&words)
}
