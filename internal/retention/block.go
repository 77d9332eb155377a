package retention

import "math/bits"

// BlockLen is the number of topic IDs in a Block.
const BlockLen = 256

// Block is a set of topics whose IDs are close together. Millions of topics take little memory in this form.
// It is a bitmap of BlockLen consecutive IDs. A deletion collects its topics in blocks, and Deletions then stores one
// trim point for a whole block.
type Block struct {
	Number uint32 // ID / BlockLen, for each of its topics
	bits   [BlockLen / 64]uint64
}

// Add adds a topic. In this method and the following ones, the ID must fit b.Number.
func (b *Block) Add(id uint32) { b.bits[id%BlockLen/64] |= 1 << (id % 64) }

func (b *Block) remove(id uint32) { b.bits[id%BlockLen/64] &^= 1 << (id % 64) }

// Has reports whether a topic is in the set.
func (b *Block) Has(id uint32) bool { return b.bits[id%BlockLen/64]>>(id%64)&1 != 0 }

// Count returns the number of topics.
func (b *Block) Count() (n int) {
	for _, word := range b.bits {
		n += bits.OnesCount64(word)
	}
	return n
}

// All ranges over the IDs in ascending order.
func (b *Block) All(yield func(id uint32) bool) {
	for i, word := range b.bits {
		for ; word != 0; word &= word - 1 {
			if !yield(b.Number*BlockLen + uint32(i*64+bits.TrailingZeros64(word))) {
				return
			}
		}
	}
}
