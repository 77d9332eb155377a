package tip

import "slices"

// bloom is a Bloom filter of the topics in a full block. It lets a reader that wants only a few topics of a busy
// partition skip whole blocks. A filter is built by the first reader that needs it, so the writer has no extra work.
// About one block in 20 is a false positive.
type bloom []uint64

const (
	bloomBits = 8 // per entry
	// A reader uses Bloom filters only if it selects at most maxNamed topics.
	maxNamed = 16
	// Checking a Bloom filter takes as long as reading bloomCost index entries.
	bloomCost = 40
)

func newBloom(entries []uint64) bloom {
	f := make(bloom, max(len(entries)*bloomBits/64, 1))
	for _, e := range entries {
		a, b := f.bits(uint32(e >> 32))
		f[a/64] |= 1 << (a % 64)
		f[b/64] |= 1 << (b % 64)
	}
	return f
}

// bits returns the indexes of the two bits that represent a topic. The length of f must be a power of two.
func (f bloom) bits(topic uint32) (a, b uint32) {
	h := uint64(topic) * 0x9e3779b97f4a7c15
	h = (h ^ h>>32) * 0xbf58476d1ce4e5b9
	mask := uint32(len(f)*64 - 1)
	return uint32(h>>40) & mask, uint32(h>>16) & mask
}

func (f bloom) mayHave(topic uint32) bool {
	a, b := f.bits(topic)
	return f[a/64]>>(a%64)&1 != 0 && f[b/64]>>(b%64)&1 != 0
}

// mayHave reports whether a full block may contain any of these topics. Call it between grace.enter and grace.leave.
func (b *block) mayHave(topics []uint32) bool {
	f := b.bloom.Load()
	if f == nil {
		built := newBloom(b.entries)
		f = &built
		b.bloom.Store(f)
	}
	return slices.ContainsFunc(topics, f.mayHave)
}
