package format

import (
	"encoding/binary"
	"errors"
	"io"

	"chorale/internal/message"
)

// Each index is a tree of three levels. The directory lists pages, the table of a page lists its leaves, and the leaves
// have the entries. Large pages keep the directory small, and small leaves make it cheap to read one entry.
//
// A Part is a piece of the file with its offset, size and checksum. Offsets aren't stored, because the parts follow
// each other. A key is stored without the prefix that it shares with the key before.

// Page is the location of a page. Its body, which consists of all its leaves, follows its table. The body has a
// checksum of its own, so that it can be read and cached as one part.
type Page struct{ Table, Body Part }

// Leaf is an entry of a page's table.
type Leaf struct {
	Part
	key string // of its first entry: the name of a topic, or the numberKey of a block's offset or of a time
}

// Cut returns the bytes of a leaf, given those of the page's body.
func (p Page) Cut(body []byte, l Leaf) []byte { return body[l.Off-p.Body.Off:][:l.Bytes] }

// numberKey turns a number into a key. It is big-endian, so that close numbers share a long prefix.
func numberKey(n int64) string { return string(binary.BigEndian.AppendUint64(nil, uint64(n))) }

// number is the inverse of numberKey.
func (l Leaf) number() int64 {
	var b [8]byte
	copy(b[:], l.key)
	return int64(binary.BigEndian.Uint64(b[:]))
}

// indexWriter encodes the pages of an index.
type indexWriter struct {
	pages       []byte // the finished ones
	table, body []byte // of the next page
	key         string // the last one in the table
}

func (w *indexWriter) addLeaf(key string, leaf []byte) {
	w.table = appendName(appendPart(w.table, partOf(leaf)), w.key, key)
	w.body = append(w.body, leaf...)
	w.key = key
}

// endPage finishes a page. The result has no offsets.
func (w *indexWriter) endPage() Page {
	p := Page{partOf(w.table), partOf(w.body)}
	*w = indexWriter{pages: append(append(w.pages, w.table...), w.body...), table: w.table[:0], body: w.body[:0]}
	return p
}

func partOf(b []byte) Part { return Part{Bytes: int64(len(b)), Sum: message.Sum(b)} }

func appendPart(b []byte, p Part) []byte {
	return binary.LittleEndian.AppendUint32(binary.AppendUvarint(b, uint64(p.Bytes)), p.Sum)
}

// takePart decodes the size and the checksum of a part. The part takes the start of *left, the rest of its section or
// of its page.
func takePart(b []byte, left *Part) (p Part, rest []byte, ok bool) {
	var n [1]uint64
	if b, ok = takeUvarints(b, n[:]); !ok || len(b) < 4 || n[0] == 0 || n[0] > uint64(left.Bytes) {
		return Part{}, nil, false
	}

	p = Part{Off: left.Off, Bytes: int64(n[0]), Sum: binary.LittleEndian.Uint32(b)}
	left.Off += p.Bytes
	left.Bytes -= p.Bytes
	return p, b[4:], true
}

func appendPage(b []byte, p Page) []byte { return appendPart(appendPart(b, p.Table), p.Body) }

// takePage is like takePart, for a page.
func takePage(b []byte, left *Part) (p Page, rest []byte, ok bool) {
	p.Table, b, ok = takePart(b, left)
	if ok {
		p.Body, b, ok = takePart(b, left)
	}
	return p, b, ok
}

var errTable = errors.New("the table of a page doesn't match its leaves")

// DecodeTable returns the leaves of a page, at least one, and about how much memory they take.
func (f *File) DecodeTable(p Page, table []byte) (leaves []Leaf, memory int64, err error) {
	const leastEntryBytes, leafBytes = 9, 40
	leaves = make([]Leaf, 0, len(table)/leastEntryBytes)
	var keys nameDecoder
	keys.text.Grow(len(table))

	for left := p.Body; left.Bytes > 0 || len(table) > 0; {
		part, rest, ok := takePart(table, &left)
		if ok {
			table, ok = keys.take(rest)
		}
		if !ok {
			return nil, 0, f.Damage(p.Table.Off, errTable)
		}
		leaves = append(leaves, Leaf{part, keys.name})
	}
	return leaves, int64(cap(leaves)*leafBytes + 2*keys.text.Cap()), nil // their buffer has grown by doubling
}

// eachLeaf reads whole pages, neighbours together, and passes their leaves to the callback.
func (f *File) eachLeaf(r io.ReaderAt, pages []Page, use func(l Leaf, b []byte) error) error {
	parts := make([]Part, 0, 2*len(pages))
	for _, p := range pages {
		parts = append(parts, p.Table, p.Body)
	}

	var leaves []Leaf
	return f.EachPart(r, parts, func(i int, b []byte) (err error) {
		page := pages[i/2]
		if parts[i] == page.Table {
			leaves, _, err = f.DecodeTable(page, b)
			return err
		}
		for _, l := range leaves {
			if err := use(l, page.Cut(b, l)); err != nil {
				return err
			}
		}
		return nil
	})
}
