package format

import (
	"encoding/binary"
	"fmt"
	"slices"

	"chorale/internal/message"
)

// The block index says where each block of a file is, and which seqs it has. Its entries are grouped into leaves, and
// the leaves into pages. Both have fixed lengths, so the number of a block tells where its entry is.

// These are the numbers of entries in a leaf and in a page of the block index. Only the last ones can have fewer.
const (
	LeafBlocks = 16
	PageBlocks = PageLeaves * LeafBlocks
)

// PageLeaves is the number of leaves in a full page of the block index.
const PageLeaves = 16

// Block is an entry of the block index. Its seqs are relative to Header.First.
type Block struct {
	Off         int64  // in the file
	Stored      uint32 // bytes in the file
	Bytes       uint32 // size of the decoded, padded records
	First, Last uint32 // seqs
	Count       uint32 // records
	Topics      uint32 // different topics
	Sum         uint32 // checksum of the stored bytes
	Projected   bool   // it belongs to the projection; not stored, since its number tells
}

// BufferBytes returns how much memory Decompress needs for the block, including spare bytes that let zstd use its
// fastest loop. It is a multiple of message.Align.
func (b Block) BufferBytes() int { return int(b.Bytes) + decoderSlack }

// minStride is the size of the smallest padded record.
const minStride = message.HeadBytes + message.Align

// blockWriter builds the block index.
type blockWriter struct {
	indexWriter
	written []BlockPage
	pending []Block // of the next page
}

func (w *blockWriter) add(x Block) {
	if len(w.pending) == PageBlocks {
		w.flush()
	}
	w.pending = append(w.pending, x)
}

// flush encodes the pending entries.
func (w *blockWriter) flush() {
	first, last := uint32(MaxMessages), uint32(0)
	var leaf []byte
	for blocks := range slices.Chunk(w.pending, LeafBlocks) {
		leaf = leaf[:0]
		for _, x := range blocks {
			leaf = appendBlock(leaf, x)
			first = min(first, x.First)
			last = max(last, x.Last)
		}
		// Blocks follow each other in the file. So only the first offset of a leaf is stored, as the leaf's key.
		w.addLeaf(numberKey(blocks[0].Off), leaf)
	}

	w.written = append(w.written, BlockPage{w.endPage(), first, last})
	w.pending = w.pending[:0]
}

// appendBlock encodes an entry of the block index.
func appendBlock(b []byte, x Block) []byte {
	b = appendUvarints(b, uint64(x.Stored), uint64(x.Bytes/message.Align), uint64(x.First), uint64(x.Last-x.First),
		uint64(x.Count), uint64(x.Topics))
	return binary.LittleEndian.AppendUint32(b, x.Sum)
}

// decodeBlocks decodes a leaf of the block index, which must have n entries. Its blocks begin at the offset off, and
// must not pass the offset end. The caller has already verified the checksum, so the only purpose of the range checks
// here is to keep readers from allocating too much memory.
func decodeBlocks(blocks []Block, b []byte, page BlockPage, off, end int64, n int) ([]Block, error) {
	span := uint64(page.Last)
	for i := range n {
		var f [6]uint64
		rest, ok := takeUvarints(b, f[:])
		if !ok || len(rest) < 4 {
			return nil, fmt.Errorf("%w: entry %d of a leaf of the block index is incomplete", ErrCorrupt, i)
		}

		stored := f[0]
		size := f[1] * message.Align
		first := f[2]
		length := f[3]
		count := f[4]
		topics := f[5]

		badSize := f[1] > message.MaxRecordBytes/message.Align || stored == 0 || stored > 2*size
		badOffset := off < HeaderBytes || off > end-int64(stored)
		badCounts := topics == 0 || topics > count || count > size/minStride
		badSeqs := first < uint64(page.First) || first > span || length > span-first || length < count-1
		if badSize || badOffset || badCounts || badSeqs {
			return nil, fmt.Errorf("%w: block at byte %d: %d records of %d bytes in %d, with seqs +%d to +%d more of +%d",
				ErrCorrupt, off, count, size, stored, first, length, span)
		}

		x := Block{
			Off: off, Stored: uint32(stored), Bytes: uint32(size), First: uint32(first), Last: uint32(first + length),
			Count: uint32(count), Topics: uint32(topics), Sum: binary.LittleEndian.Uint32(rest),
		}
		blocks = append(blocks, x)
		b = rest[4:]
		off += int64(x.Stored)
	}

	if len(b) > 0 {
		return nil, fmt.Errorf("%w: %d bytes of a leaf of the block index are left", ErrCorrupt, len(b))
	}
	return blocks, nil
}
