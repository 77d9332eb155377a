// Package format reads and writes data files. docs/reference/formats.md describes the exact layout.
//
// A file has a header, blocks of messages, three indexes, a directory and a footer. The indexes consist of pages, and
// the directory says which page has which blocks, times or topics. So a reader searches the indexes instead of reading
// them. rowgroup.go and projection.go explain the order of the blocks.
//
// The manifest has the checksum of the footer. The footer has those of the header and the directory, the directory has
// those of the pages, a page has those of its leaves, and the block index has those of the blocks. So every byte that
// is read can be verified.
//
// The same messages or inputs always give the same content: the same records in the same blocks. The bytes also depend
// on the compressor, which differs between builds. So no compressed size may decide where a block ends.
package format

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"chorale/internal/message"
)

var (
	// ErrCorrupt marks damaged data, for example a bad checksum. segments.History then replaces the file by a copy from
	// another node.
	ErrCorrupt = errors.New("damaged file")
	// ErrForeign is returned for a file that isn't a data file of Chorale.
	ErrForeign = errors.New("not a data file of Chorale")
	// ErrNewer is returned for data that a newer version of Chorale wrote.
	ErrNewer = errors.New("written by a newer version")
)

const (
	version = 4
	// HeaderBytes and FooterBytes are the sizes of header and footer.
	HeaderBytes = 64
	FooterBytes = 64
	// MaxMessages limits the length of a file's range, so that relative seqs fit into 32 bits.
	MaxMessages = math.MaxUint32
)

// Magic strings at the start and at the end of a file.
const headMagic, tailMagic = "CHORSEG\n", "\nGESROHC"

// Header is the start of a file.
type Header struct {
	First, Last         uint64 // seqs of the range, inclusive
	FirstTime, LastTime int64  // of the first and last message of the range, in ns
}

// Encode returns the encoded header, whose length is HeaderBytes.
func (h Header) Encode() []byte {
	le := binary.LittleEndian
	b := make([]byte, HeaderBytes)
	copy(b, headMagic)
	le.PutUint32(b[8:], version)
	le.PutUint64(b[16:], h.First)
	le.PutUint64(b[24:], h.Last)
	le.PutUint64(b[32:], uint64(h.FirstTime))
	le.PutUint64(b[40:], uint64(h.LastTime))
	le.PutUint32(b[60:], message.Sum(b[:60]))
	return b
}

// DecodeHeader decodes the start of a file. The magic string, the version and the checksum have the same offsets in all
// versions. So DecodeHeader can tell whether a file is damaged, is from a newer version, or is not a data file at all.
func DecodeHeader(b []byte) (Header, error) {
	le := binary.LittleEndian
	if len(b) < HeaderBytes {
		return Header{}, fmt.Errorf("%w: header of %d bytes, want %d", ErrCorrupt, len(b), HeaderBytes)
	}
	b = b[:HeaderBytes]
	if string(b[:8]) != headMagic {
		return Header{}, fmt.Errorf("%w: it starts with %q", ErrForeign, b[:8])
	}
	if got, want := message.Sum(b[:60]), le.Uint32(b[60:]); got != want {
		return Header{}, fmt.Errorf("%w: header checksum %08x, want %08x", ErrCorrupt, got, want)
	}

	if v := le.Uint32(b[8:]); v > version {
		return Header{}, fmt.Errorf("%w: version %d, this program reads up to %d", ErrNewer, v, version)
	}
	if v := le.Uint32(b[8:]); v < version {
		return Header{}, fmt.Errorf("%w: it has version %d, which no release has written", ErrForeign, v)
	}

	h := Header{
		First:     le.Uint64(b[16:]),
		Last:      le.Uint64(b[24:]),
		FirstTime: int64(le.Uint64(b[32:])),
		LastTime:  int64(le.Uint64(b[40:])),
	}
	if !bytes.Equal(b, h.Encode()) {
		return Header{}, fmt.Errorf("%w: reserved bytes of the header are not zero", ErrCorrupt)
	}

	// A jump is a range of skipped seqs. It takes no time, and can have any length.
	tooLong := h.Last-h.First >= MaxMessages && h.LastTime != h.FirstTime
	if h.First == 0 || h.Last < h.First || tooLong || h.LastTime < h.FirstTime {
		return Header{}, fmt.Errorf("%w: header %+v", ErrCorrupt, h)
	}
	return h, nil
}

// Section names a part of a file between blocks and footer.
type Section int

// The sections, in the order of the file.
const (
	BlockIndex    Section = iota // where the blocks are and what is in them; the time index is at its end
	TopicIndex                   // the topics, with their sizes and their blocks
	PageDirectory                // where the pages of the indexes are and what is in them
	sectionCount
)

// String returns the name of a section for errors and reports.
func (s Section) String() string {
	return [sectionCount]string{"block index", "topic index", "directory"}[s]
}

// Footer is the end of a file.
type Footer struct {
	Blocks    int64 // bytes of all blocks
	Sections  [sectionCount]SectionRef
	HeaderSum uint32
	Topics    uint32
	Sum       uint32 // of the footer itself; set by Encode
}

// SectionRef holds the location and the checksum of a section.
type SectionRef struct {
	Off, Bytes int64
	Sum        uint32
}

// Encode sets t.Sum and returns the encoded footer, whose length is FooterBytes.
func (t *Footer) Encode() []byte {
	le := binary.LittleEndian
	b := make([]byte, FooterBytes)
	le.PutUint64(b, uint64(t.Blocks))
	for i, s := range t.Sections {
		le.PutUint64(b[8+8*i:], uint64(s.Bytes))
		le.PutUint32(b[32+4*i:], s.Sum)
	}
	le.PutUint32(b[44:], t.HeaderSum)
	le.PutUint32(b[48:], t.Topics)

	t.Sum = message.Sum(b[:52])
	le.PutUint32(b[52:], t.Sum)
	copy(b[56:], tailMagic)
	return b
}

// DecodeFooter decodes the footer of a file of the given size.
func DecodeFooter(b []byte, size int64) (Footer, error) {
	le := binary.LittleEndian
	if len(b) != FooterBytes || string(b[56:]) != tailMagic {
		return Footer{}, fmt.Errorf("%w: it has no footer: it was cut, or never finished", ErrCorrupt)
	}

	t := Footer{
		Blocks: int64(le.Uint64(b)), HeaderSum: le.Uint32(b[44:]), Topics: le.Uint32(b[48:]), Sum: le.Uint32(b[52:]),
	}
	if got := message.Sum(b[:52]); got != t.Sum {
		return Footer{}, fmt.Errorf("%w: footer checksum %08x, want %08x", ErrCorrupt, got, t.Sum)
	}

	left := size - HeaderBytes - FooterBytes - t.Blocks
	if t.Blocks <= 0 || left < 0 {
		return Footer{}, fmt.Errorf("%w: %d bytes of blocks in a file of %d", ErrCorrupt, t.Blocks, size)
	}

	off := HeaderBytes + t.Blocks
	for i := range t.Sections {
		n := int64(le.Uint64(b[8+8*i:]))
		if n <= 0 || n > left {
			return Footer{}, fmt.Errorf("%w: %s of %d bytes in a file of %d", ErrCorrupt, Section(i), n, size)
		}
		t.Sections[i] = SectionRef{Off: off, Bytes: n, Sum: le.Uint32(b[32+4*i:])}
		off += n
		left -= n
	}
	if left != 0 {
		return Footer{}, fmt.Errorf("%w: %d bytes before the footer belong to no section", ErrCorrupt, left)
	}
	return t, nil
}

// takeUvarints decodes len(out) numbers and returns the rest of b. It refuses a uvarint that is longer than necessary,
// so that a section has exactly one encoding.
func takeUvarints(b []byte, out []uint64) ([]byte, bool) {
	for i := range out {
		if len(b) > 0 && b[0] < 0x80 {
			out[i], b = uint64(b[0]), b[1:]
			continue
		}

		v, n := binary.Uvarint(b)
		if !isShortest(b, n) {
			return b, false
		}
		out[i], b = v, b[n:]
	}
	return b, true
}

// isShortest reports whether binary.Uvarint, which has returned n for b, found a number in its shortest encoding.
func isShortest(b []byte, n int) bool { return n == 1 || (n > 1 && b[n-1] != 0) }

func appendUvarints(b []byte, values ...uint64) []byte {
	for _, v := range values {
		b = binary.AppendUvarint(b, v)
	}
	return b
}
