package format

import (
	"encoding/binary"
	"fmt"
	"slices"

	"chorale/message"
)

// Block is an entry of the block index. Its seqs are relative to Header.First.
type Block struct {
	Off                 int64  // in the file
	Stored              uint32 // bytes in the file
	Bytes               uint32 // size of the decoded, padded records
	First, Last         uint32 // seqs
	Count               uint32 // records
	Sum                 uint32 // checksum of the stored bytes
	FirstTime, LastTime int64
}

// Index says which blocks a reader needs. Immutable.
type Index struct {
	Blocks []Block
	topics topicIndex
}

// MemoryBytes returns about how much memory the index takes.
func (x *Index) MemoryBytes() int64 {
	return int64(cap(x.Blocks))*56 + int64(len(x.topics.ids))*8 + int64(len(x.topics.encoded))
}

// ByBlock returns the topics of each block, ascending.
func (x *Index) ByBlock() [][]uint32 {
	out := make([][]uint32, len(x.Blocks))
	for i, id := range x.topics.ids {
		x.topics.each(i, func(from, to uint32) {
			for b := from; b < to; b++ {
				out[b] = append(out[b], id)
			}
		})
	}
	return out
}

// Topics returns the number of topics.
func (x *Index) Topics() int { return len(x.topics.ids) }

// OfTopics returns the blocks that have messages of wanted topics, ascending.
func (x *Index) OfTopics(wanted func(id uint32) bool) []uint32 {
	marks := make([]bool, len(x.Blocks))
	for i, id := range x.topics.ids {
		if wanted(id) {
			x.topics.mark(i, marks)
		}
	}
	return marked(marks)
}

// OfList is like OfTopics, but takes a list of topic ids.
func (x *Index) OfList(ids []uint32) []uint32 {
	marks := make([]bool, len(x.Blocks))
	for _, id := range ids {
		if i, ok := slices.BinarySearch(x.topics.ids, id); ok {
			x.topics.mark(i, marks)
		}
	}
	return marked(marks)
}

// OfMessages is like OfTopics, but returns the blocks that may contain specific messages. It passes the ids of the file's
// topics to the callback "choose". That callback must call want(i, seq) for each wanted message, where ids[i] is the
// message's topic and seq is relative to Header.First.
func (x *Index) OfMessages(choose func(ids []uint32, want func(i int, seq uint32))) []uint32 {
	marks := make([]bool, len(x.Blocks))
	choose(x.topics.ids, func(i int, seq uint32) {
		x.topics.each(i, func(from, to uint32) {
			for b := from; b < to; b++ {
				marks[b] = marks[b] || x.Blocks[b].First <= seq && seq <= x.Blocks[b].Last
			}
		})
	})
	return marked(marks)
}

func marked(marks []bool) (blocks []uint32) {
	for b, marked := range marks {
		if marked {
			blocks = append(blocks, uint32(b))
		}
	}
	return blocks
}

const (
	minStride     = message.HeadBytes + message.Align
	minEntryBytes = 7 + 4 // of the block index
)

// appendBlock encodes an entry of the block index.
func appendBlock(b []byte, h Header, x Block) []byte {
	for _, v := range [...]uint64{
		uint64(x.Stored), uint64(x.Bytes / message.Align), uint64(x.First), uint64(x.Last - x.First), uint64(x.Count),
		uint64(x.FirstTime - h.FirstTime), uint64(x.LastTime - x.FirstTime),
	} {
		b = binary.AppendUvarint(b, v)
	}
	return binary.LittleEndian.AppendUint32(b, x.Sum)
}

// decodeBlocks decodes the block index. The stored sizes must add up to blockBytes. The caller has already verified the
// checksum, so the only purpose of the range checks here is to keep readers from allocating too much memory.
func decodeBlocks(b []byte, h Header, blockBytes int64) ([]Block, error) {
	blocks := make([]Block, 0, len(b)/(2*minEntryBytes))
	off, span := int64(HeaderBytes), h.Last-h.First
	for len(b) > 0 {
		var f [7]uint64
		rest, ok := takeUvarints(b, f[:])
		if !ok || len(rest) < 4 {
			return nil, fmt.Errorf("%w: the entry of block %d is incomplete", ErrCorrupt, len(blocks))
		}
		stored, size, first, length, count := f[0], f[1]*message.Align, f[2], f[3], f[4]
		if f[1] > message.MaxRecordBytes/message.Align || stored == 0 || stored > 2*size || count == 0 || count > size/minStride || first > span || length > span-first || length < count-1 {
			return nil, fmt.Errorf("%w: block %d: %d records of %d bytes in %d, with seqs +%d to +%d more of +%d",
				ErrCorrupt, len(blocks), count, size, stored, first, length, span)
		}
		x := Block{
			Off: off, Stored: uint32(stored), Bytes: uint32(size), First: uint32(first), Last: uint32(first + length), Count: uint32(count),
			Sum: binary.LittleEndian.Uint32(rest), FirstTime: h.FirstTime + int64(f[5]),
		}
		x.LastTime = x.FirstTime + int64(f[6])
		b = rest[4:]
		off += int64(x.Stored)
		blocks = append(blocks, x)
	}
	if off != HeaderBytes+blockBytes {
		return nil, fmt.Errorf("%w: blocks end at byte %d, want %d", ErrCorrupt, off, HeaderBytes+blockBytes)
	}
	return blocks, nil
}
