package format

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// File holds the header and the footer of a data file. Its methods read the rest from an io.ReaderAt, and are safe for
// concurrent use. Errors name the file, the offset and the cause. A failed read counts as damage, since it is repaired
// in the same way.
type File struct {
	Path   string
	Size   int64
	Header Header
	Footer Footer
}

// Part is the location and the checksum of a section, a piece of an index or a block.
type Part = SectionRef

// Part returns the location and the checksum of the block.
func (b Block) Part() Part { return Part{Off: b.Off, Bytes: int64(b.Stored), Sum: b.Sum} }

// PartReader is an optional interface for an io.ReaderAt that has a cache. Such a reader needs the checksums, so that
// it can verify data before caching it. If a reader implements PartReader, the methods of File call ReadParts instead
// of ReadAt, and return its errors unchanged.
// The reader of the object store is one.
type PartReader interface {
	// ReadParts reads neighbouring parts into buf, and verifies their checksums.
	ReadParts(parts []Part, buf []byte) error
}

// Open reads and checks header and footer.
func Open(r io.ReaderAt, size int64, path string) (*File, error) {
	f := &File{Path: path, Size: size}
	b, err := f.read(r, 0, min(size, HeaderBytes))
	if err != nil {
		return nil, err
	}
	f.Header, err = DecodeHeader(b)
	if err != nil {
		return nil, f.Damage(0, err)
	}

	sum := message.Sum(b[:60])
	off := max(HeaderBytes, size-FooterBytes)
	if b, err = f.read(r, off, size-off); err != nil {
		return nil, err
	}
	f.Footer, err = DecodeFooter(b, size)
	if err == nil && f.Footer.HeaderSum != sum {
		err = fmt.Errorf("header checksum %08x, the footer says %08x", sum, f.Footer.HeaderSum)
	}
	if err != nil {
		return nil, f.Damage(off, err)
	}
	return f, nil
}

// Damage returns an error that names the file and the offset. It wraps ErrCorrupt, unless the cause is ErrForeign or
// ErrNewer.
func (f *File) Damage(off int64, cause error) error {
	if errors.Is(cause, ErrCorrupt) || errors.Is(cause, ErrForeign) || errors.Is(cause, ErrNewer) {
		return fmt.Errorf("%s at byte %d: %w", f.Path, off, cause)
	}
	return fmt.Errorf("%s at byte %d: %w: %w", f.Path, off, ErrCorrupt, cause)
}

func (f *File) read(r io.ReaderAt, off, n int64) ([]byte, error) {
	b := make([]byte, n)
	return b, f.readInto(r, b, off)
}

func (f *File) readInto(r io.ReaderAt, b []byte, off int64) error {
	if n, err := r.ReadAt(b, off); n < len(b) {
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF // callers would mistake io.EOF for the end of a subscription
		}
		return f.Damage(off, fmt.Errorf("only %d of %d bytes could be read: %w", n, len(b), err))
	}
	return nil
}

// ReadParts reads ascending parts into buf with one read, and verifies their checksums. buf must reach from the start
// of the first to the end of the last. Unless r is a PartReader, there may be gaps between them, which aren't verified.
func (f *File) ReadParts(r io.ReaderAt, parts []Part, buf []byte) error {
	if r, ok := r.(PartReader); ok {
		return r.ReadParts(parts, buf)
	}

	if err := f.readInto(r, buf, parts[0].Off); err != nil {
		return err
	}
	for i, p := range parts {
		if err := f.CheckParts(parts[i:i+1], buf[p.Off-parts[0].Off:]); err != nil {
			return err
		}
	}
	return nil
}

// CheckParts verifies the checksums of neighbouring parts, given their bytes.
func (f *File) CheckParts(parts []Part, buf []byte) error {
	for _, p := range parts {
		if got := message.Sum(buf[:p.Bytes]); got != p.Sum {
			return f.Damage(p.Off, fmt.Errorf("%s checksum %08x, want %08x", f.partAt(p.Off), got, p.Sum))
		}
		buf = buf[p.Bytes:]
	}
	return nil
}

// partAt names the part of the file at an offset, for errors.
func (f *File) partAt(off int64) string {
	for i, s := range slices.Backward(f.Footer.Sections[:]) {
		if off >= s.Off {
			return Section(i).String()
		}
	}
	return "block"
}

// ReadPart reads and verifies one part.
func (f *File) ReadPart(r io.ReaderAt, p Part) ([]byte, error) {
	b := make([]byte, p.Bytes)
	return b, f.ReadParts(r, []Part{p}, b)
}

// MaxRead limits how many bytes of neighbouring parts are read at once. A larger part is read on its own.
const MaxRead = 1 << 20

// Neighbours returns how many of the parts, at least one, can be read together with the first, and their total size.
func Neighbours(parts []Part) (n int, bytes int64) {
	n = 1
	bytes = parts[0].Bytes
	for n < len(parts) && parts[n].Off == parts[0].Off+bytes && bytes+parts[n].Bytes <= MaxRead {
		bytes += parts[n].Bytes
		n++
	}
	return n, bytes
}

// EachPart reads parts that are sorted by offset, with as few reads as it can. It passes the bytes of parts[i] to the
// callback, and stops at the first error. The bytes stay valid, since each read has its own buffer.
func (f *File) EachPart(r io.ReaderAt, parts []Part, use func(i int, b []byte) error) error {
	for i := 0; i < len(parts); {
		n, bytes := Neighbours(parts[i:])
		buf := make([]byte, bytes)
		if err := f.ReadParts(r, parts[i:i+n], buf); err != nil {
			return err
		}

		for end := i + n; i < end; i++ {
			if err := use(i, buf[:parts[i].Bytes]); err != nil {
				return err
			}
			buf = buf[parts[i].Bytes:]
		}
	}
	return nil
}

// Directory reads the directory of the indexes.
func (f *File) Directory(r io.ReaderAt) (*Directory, error) {
	ref := f.Footer.Sections[PageDirectory]
	b, err := f.ReadPart(r, ref)
	if err != nil {
		return nil, err
	}
	d, err := decodeDirectory(b, f.Header, f.Footer)
	if err != nil {
		return nil, f.Damage(ref.Off, err)
	}
	return d, nil
}

// DecodeBlocks appends the entries of a leaf of the block index to dst, given the bytes of the leaf. first is the
// number of its first block.
func (f *File) DecodeBlocks(dst []Block, d *Directory, first int, l Leaf, b []byte) ([]Block, error) {
	if first >= d.Blocks {
		return nil, f.Damage(l.Off, errTable)
	}

	end := HeaderBytes + f.Footer.Blocks
	n := min(LeafBlocks, d.Blocks-first)
	dst, err := decodeBlocks(dst, b, d.BlockPages[first/PageBlocks], l.number(), end, n)
	if err != nil {
		return nil, f.Damage(l.Off, err)
	}

	for i := range n {
		dst[len(dst)-n+i].Projected = first+i >= d.RowGroupBlocks
	}
	return dst, nil
}

// DecodeTopics appends the entries of a leaf of the topic index to dst, given the bytes of the leaf. The entries refer
// to these bytes. If only isn't nil, it leaves out the topics that don't match, without decoding their blocks.
func (f *File) DecodeTopics(dst []Topic, d *Directory, l Leaf, b []byte, only *topic.Filters) ([]Topic, error) {
	dst, err := decodeTopics(dst, l.key, b, f.Header, d, only)
	if err != nil {
		return nil, f.Damage(l.Off, err)
	}
	return dst, nil
}

// Blocks appends the entries of the pages [from, to) of the block index to dst.
func (f *File) Blocks(dst []Block, r io.ReaderAt, d *Directory, from, to int) ([]Block, error) {
	pages := make([]Page, to-from)
	for i := range pages {
		pages[i] = d.BlockPages[from+i].Page
	}

	next := from * PageBlocks
	err := f.eachLeaf(r, pages, func(l Leaf, b []byte) (err error) {
		dst, err = f.DecodeBlocks(dst, d, next, l, b)
		next += LeafBlocks
		return err
	})
	if err == nil && next < min(to*PageBlocks, d.Blocks) {
		err = f.Damage(pages[0].Table.Off, errTable)
	}
	return dst, err
}

// Topics appends the entries of the pages [from, to) of the topic index to dst.
func (f *File) Topics(dst []Topic, r io.ReaderAt, d *Directory, from, to int) ([]Topic, error) {
	pages := make([]Page, to-from)
	for i := range pages {
		pages[i] = d.TopicPages[from+i].Page
	}

	err := f.eachLeaf(r, pages, func(l Leaf, b []byte) (err error) {
		dst, err = f.DecodeTopics(dst, d, l, b, nil)
		return err
	})
	return dst, err
}

// Decompress returns the records of a block. It uses buf if buf has a capacity of b.BufferBytes().
func (f *File) Decompress(buf []byte, b Block, stored []byte) ([]byte, error) {
	return f.DecompressOnly(buf, b, stored, nil)
}

// EachHead passes the topic, the seq, the previous seq and the time of each record in a block to the callback, in
// order. It is much faster than Decompress, because heads aren't compressed.
func (f *File) EachHead(b Block, stored []byte, take func(id uint32, seq, prev uint64, time int64)) error {
	if err := eachHead(stored, take); err != nil {
		return f.Damage(b.Off, err)
	}
	return nil
}

// DecompressOnly is like Decompress, but leaves out the records for which keep returns false. A nil function keeps all
// records.
func (f *File) DecompressOnly(
	buf []byte, b Block, stored []byte, keep func(id uint32, seq uint64) bool,
) ([]byte, error) {
	records, err := decodeBlock(buf, stored, int(b.Bytes), keep)
	if err != nil {
		return nil, f.Damage(b.Off, err)
	}
	return records, nil
}
