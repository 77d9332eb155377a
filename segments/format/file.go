package format

import (
	"errors"
	"fmt"
	"io"

	"chorale/message"
)

// File holds the header and the footer of a data file. Its methods read the rest from an io.ReaderAt, and are safe for
// concurrent use. Errors name the file, the offset and the cause. A failed read counts as damage, since it is repaired in
// the same way.
type File struct {
	Path   string
	Size   int64
	Header Header
	Footer Footer
}

// Part is the location and the checksum of a section or a block.
type Part = SectionRef

// Part returns the location and the checksum of the block.
func (b Block) Part() Part { return Part{Off: b.Off, Bytes: int64(b.Stored), Sum: b.Sum} }

// PartReader is an optional interface for an io.ReaderAt that has a cache. Such a reader needs the checksums, so that it can
// verify data before caching it. If a reader implements PartReader, the methods of File call ReadParts instead of ReadAt,
// and return its errors unchanged.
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
	if f.Header, err = DecodeHeader(b); err != nil {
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

func (f *File) checkSum(what string, got uint32, off int64, want uint32) error {
	if got != want {
		return f.Damage(off, fmt.Errorf("%s checksum %08x, want %08x", what, got, want))
	}
	return nil
}

// section reads a section, verifies its checksum, and decodes it.
func (f *File) section(r io.ReaderAt, s Section, decode func(b []byte) error) error {
	ref := f.Footer.Sections[s]
	b := make([]byte, ref.Bytes)
	var err error
	if parts, ok := r.(PartReader); ok {
		err = parts.ReadParts([]Part{ref}, b)
	} else if err = f.readInto(r, b, ref.Off); err == nil {
		err = f.checkSum(s.String(), message.Sum(b), ref.Off, ref.Sum)
	}
	if err != nil {
		return err
	}
	if err := decode(b); err != nil {
		return f.Damage(ref.Off, err)
	}
	return nil
}

// Index reads the indexes that say which blocks a reader needs.
func (f *File) Index(r io.ReaderAt) (*Index, error) {
	x := new(Index)
	if err := f.section(r, BlockIndex, func(b []byte) (err error) {
		x.Blocks, err = decodeBlocks(b, f.Header, f.Footer.Blocks)
		return err
	}); err != nil {
		return nil, err
	}
	return x, f.section(r, TopicIndex, func(b []byte) (err error) {
		x.topics, err = decodeTopicIndex(b, f.Footer.Topics, len(x.Blocks))
		return err
	})
}

// IndexBytes returns how many bytes Index reads.
func (f *File) IndexBytes() int64 {
	return f.Footer.Sections[BlockIndex].Bytes + f.Footer.Sections[TopicIndex].Bytes
}

// Topics reads the topic list, which is in tree order.
func (f *File) Topics(r io.ReaderAt) (list []TopicVolume, err error) {
	err = f.section(r, TopicList, func(b []byte) (err error) {
		list, err = decodeTopicList(b, f.Header, f.Footer.Topics)
		return err
	})
	return list, err
}

// ReadBlocks reads the stored bytes of neighbouring blocks into buf with one disk read, and verifies their checksums.
func (f *File) ReadBlocks(r io.ReaderAt, blocks []Block, buf []byte) error {
	if r, ok := r.(PartReader); ok {
		parts := make([]Part, len(blocks))
		for i, b := range blocks {
			parts[i] = b.Part()
		}
		return r.ReadParts(parts, buf)
	}
	if err := f.readInto(r, buf, blocks[0].Off); err != nil {
		return err
	}
	for _, b := range blocks {
		if err := f.checkSum("block", message.Sum(buf[:b.Stored]), b.Off, b.Sum); err != nil {
			return err
		}
		buf = buf[b.Stored:]
	}
	return nil
}

// Decompress returns the records of a block. It reuses buf if buf is large enough.
func (f *File) Decompress(buf []byte, b Block, stored []byte) ([]byte, error) {
	return f.DecompressOnly(buf, b, stored, nil)
}

// DecompressOnly is like Decompress, but leaves out the records for which keep returns false. A nil function keeps all records.
func (f *File) DecompressOnly(buf []byte, b Block, stored []byte, keep func(id uint32, seq uint64) bool) ([]byte, error) {
	records, err := decodeBlock(buf, stored, int(b.Bytes), keep)
	if err != nil {
		return nil, f.Damage(b.Off, err)
	}
	return records, nil
}
