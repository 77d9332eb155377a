package message

import (
	"encoding/binary"
	"fmt"
)

// A stub stands for a record whose body is still in a compressed block of a file. It has the record's head, so a node
// sorts, filters and verifies it with the same code as any record. Package packed finally replaces the stubs: stubs
// never leave the node, and are never stored.
//
//	offset size
//	0      40   the record's head, except that the size is StubBytes
//	40     4    stubMark
//	44     4    index of the block in Blocks
//	48     4    offset of the body in the block's decompressed bodies
//	52     4    length of the body

const (
	// StubBytes is the size of a stub. It needs no padding.
	StubBytes = HeadBytes + 16
	// stubMark is a length of headers that exceeds the body. So no valid record looks like a stub.
	stubMark = 127
)

// Block is the bodies of some records, one after the other.
type Block struct {
	Bodies     []byte // a zstd frame, unless its length is PlainBytes
	PlainBytes int
	Count      int // of the records
}

// Blocks has the bodies of the stubs that one read has returned.
type Blocks struct{ List []Block }

// Bytes returns about how much memory the blocks take. b may be nil.
func (b *Blocks) Bytes() (n int64) {
	if b == nil {
		return 0
	}
	for i := range b.List {
		n += int64(len(b.List[i].Bodies))
	}
	return n
}

// MakeStub completes a stub whose head is written, apart from its size. See also SetBlock.
func (r Record) MakeStub(offset, length int) {
	le := binary.LittleEndian
	le.PutUint32(r[52:], uint32(length))
	le.PutUint32(r[48:], uint32(offset))
	le.PutUint64(r[HeadBytes:], stubMark)
	le.PutUint32(r, StubBytes)
}

// SetBlock sets the index of a stub's block.
func (r Record) SetBlock(index int) { binary.LittleEndian.PutUint32(r[44:], uint32(index)) }

// IsStub reports whether r is a stub.
func (r Record) IsStub() bool { return len(r) == StubBytes && r[HeadBytes] == stubMark }

// Place returns where the body of a stub is.
func (r Record) Place() (block, offset, length int) {
	le := binary.LittleEndian
	return int(le.Uint32(r[44:])), int(le.Uint32(r[48:])), int(le.Uint32(r[52:]))
}

// CheckStub verifies the checksum of the head of the record for which a stub stands.
func (r Record) CheckStub() error {
	_, _, length := r.Place()

	// A copy of the head would escape to the heap.
	binary.LittleEndian.PutUint32(r, uint32(HeadBytes+length))
	got := Sum(r[:36])
	binary.LittleEndian.PutUint32(r, StubBytes)

	if want := binary.LittleEndian.Uint32(r[36:]); got != want {
		return fmt.Errorf("%w: seq %d: head checksum %08x, want %08x", ErrCorrupt, r.Seq(), got, want)
	}
	return nil
}

// FullBytes returns the size that padded records would have with all stubs replaced by their records.
func FullBytes(records []byte) int {
	n := len(records)
	for r := range Records(records) {
		if r.IsStub() {
			_, _, length := r.Place()
			n += Stride(HeadBytes+length) - StubBytes
		}
	}
	return n
}
