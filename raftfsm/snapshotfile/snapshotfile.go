// Package snapshotfile encodes snapshots. A snapshot consists of sections, and each section is split into
// frames with checksums.
package snapshotfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"unsafe"

	"chorale/internal/message"
)

// A snapshot is a header followed by frames. A section consists of the payloads of consecutive frames with the
// same section number. The checksums are chained: each frame's CRC starts from the value of the previous one.
// So the reader detects a frame that was lost, repeated, moved or taken from another snapshot. An empty frame of the
// section "end" comes last, so that a truncated snapshot is detected too.
//
// Numbers are little-endian. The columns are offset, size and name:
//
//	head   0  8  magic    "CHSNAP" and two zeros
//	       8  4  version
//	       12 4  sum      CRC-32C of bytes 0..12
//	frame  0  4  section
//	       4  4  size     of the payload, at most 256 KiB; 0 only in the last frame
//	       8  4  sum      CRC-32C of bytes 0..8 and the payload, continued from the previous sum
//	       12    payload
const (
	magic = "CHSNAP\x00\x00"
	// FrameHeadBytes is the size of a frame's header. MaxFrameBytes is the maximum size of its payload.
	FrameHeadBytes = 12
	MaxFrameBytes  = 256 << 10

	version = 1
)

var (
	// ErrCorrupt means that the bytes are damaged or malformed.
	ErrCorrupt = errors.New("damaged replicated state")
	// ErrMalformed wraps ErrCorrupt. It means that the checksums are right, so another copy of the snapshot wouldn't help.
	ErrMalformed = fmt.Errorf("%w (its checksums are right)", ErrCorrupt)
	// ErrNewer marks bytes that a newer version wrote.
	ErrNewer = errors.New("written by a newer version: upgrade this node")
)

// Section is a part of a snapshot. Sections appear in the order listed below.
type Section uint32

// The sections.
const (
	State Section = iota + 1
	Topics
	Producers
	Registers
	Manifest
	Memtables
	end
)

// String returns the name used in error messages.
func (s Section) String() string {
	names := [...]string{"head", "state", "topics", "producers", "registers", "manifest", "memtables", "end"}
	if int(s) < len(names) {
		return names[s]
	}
	return fmt.Sprintf("section %d", uint32(s))
}

// Writer writes sections as frames. After an error, it writes nothing more, and End returns the error.
type Writer struct {
	w       io.Writer
	section Section
	buf     []byte // frame head and payload so far
	sum     uint32
	err     error
}

// NewWriter writes the snapshot's header to w and returns a Writer for the sections.
func NewWriter(w io.Writer) *Writer {
	fw := &Writer{w: w}
	fw.buf = append(fw.buf, magic...)
	fw.buf = binary.LittleEndian.AppendUint32(fw.buf, version)
	fw.sum = message.Sum(fw.buf)
	fw.buf = binary.LittleEndian.AppendUint32(fw.buf, fw.sum)
	fw.write()
	return fw
}

// write writes the buffer, and leaves room in it for the header of the next frame.
func (w *Writer) write() {
	if w.err == nil {
		_, w.err = w.w.Write(w.buf)
	}
	w.buf = w.buf[:FrameHeadBytes]
}

// Begin ends the current section and starts the next one.
func (w *Writer) Begin(s Section) {
	w.flush()
	w.section = s
}

// End writes the last frame and returns the first error.
func (w *Writer) End() error {
	w.Begin(end)
	w.seal()
	return w.err
}

func (w *Writer) flush() {
	if len(w.buf) > FrameHeadBytes {
		w.seal()
	}
}

// seal fills in the header of the buffered frame, and writes the frame.
func (w *Writer) seal() {
	binary.LittleEndian.PutUint32(w.buf, uint32(w.section))
	binary.LittleEndian.PutUint32(w.buf[4:], uint32(len(w.buf)-FrameHeadBytes))
	w.sum = message.SumMore(w.sum, w.buf[:8])
	w.sum = message.SumMore(w.sum, w.buf[FrameHeadBytes:])
	binary.LittleEndian.PutUint32(w.buf[8:], w.sum)
	w.write()
}

// Bytes appends b to the current section.
func (w *Writer) Bytes(b []byte) {
	for len(b) > 0 && w.err == nil {
		n := min(len(b), FrameHeadBytes+MaxFrameBytes-len(w.buf))
		w.buf = append(w.buf, b[:n]...)
		b = b[n:]
		if len(w.buf) == FrameHeadBytes+MaxFrameBytes {
			w.seal()
		}
	}
}

// String appends s to the current section.
func (w *Writer) String(s string) {
	w.Bytes(unsafe.Slice(unsafe.StringData(s), len(s)))
}

// Uvarint appends a number in its shortest form.
func (w *Writer) Uvarint(v uint64) {
	var b [binary.MaxVarintLen64]byte
	w.Bytes(b[:binary.PutUvarint(b[:], v)])
}

// Reader reads the sections that a Writer wrote. A section has no length or field names, so the caller must read
// exactly what was written, in the same order.
//
// After an error, reads return the rest of the current frame and then zeros. So callers must check Err before they use
// a number as the size of a loop or an allocation.
type Reader struct {
	r       io.Reader
	section Section
	payload []byte // rest of the frame
	buf     []byte
	sum     uint32
	offset  int64 // position of the next frame in the snapshot
	Err     error // the first error
}

// NewReader reads the snapshot's header from r and returns a Reader for the sections.
func NewReader(r io.Reader) *Reader {
	fr := &Reader{r: r, buf: make([]byte, FrameHeadBytes+MaxFrameBytes)}
	head := fr.buf[:len(magic)+8]
	if _, err := io.ReadFull(r, head); err != nil {
		fr.Refuse("head is truncated: %w", err)
		return fr
	}

	fr.offset = int64(len(head))
	fr.sum = message.Sum(head[:12])
	found := binary.LittleEndian.Uint32(head[8:])
	switch {
	case string(head[:8]) != magic:
		fr.Refuse("starts with %q, want %q", head[:8], magic)
	case fr.sum != binary.LittleEndian.Uint32(head[12:]):
		fr.Refuse("checksum of the head does not match")
	case found > version:
		fr.Err = fmt.Errorf("%w: snapshot has version %d, but the newest supported is %d", ErrNewer, found, version)
	case found == 0:
		fr.Fail("version is 0")
	}
	return fr
}

// Fail sets Err to an ErrMalformed, unless there is an error already. The Reader returns only bytes whose checksum is
// right, so use Fail for any value that makes no sense.
func (r *Reader) Fail(format string, args ...any) { r.fail(ErrMalformed, fmt.Errorf(format, args...)) }

// Refuse is like Fail, but sets a plain ErrCorrupt. Use it if another snapshot, or another copy of this one, may work.
func (r *Reader) Refuse(format string, args ...any) { r.fail(ErrCorrupt, fmt.Errorf(format, args...)) }

func (r *Reader) fail(kind, cause error) {
	if r.Err == nil {
		r.Err = fmt.Errorf("%w: snapshot, %v, before byte %d: %w", kind, r.section, r.offset, cause)
	}
}

// Begin starts reading section s. It sets Err if the previous section has unread bytes.
func (r *Reader) Begin(s Section) {
	if len(r.payload) > 0 {
		r.Fail("%d bytes too many", len(r.payload))
	}
	r.section = s
}

// End checks that the snapshot ends here, and returns the first error.
func (r *Reader) End() error {
	r.Begin(end)
	r.next()
	if r.Err == nil {
		if n, err := io.ReadFull(r.r, r.buf[:1]); n != 0 {
			r.Refuse("bytes after the end")
		} else if !errors.Is(err, io.EOF) {
			r.Refuse("%w", err)
		}
	}
	return r.Err
}

// next reads one frame of the current section.
func (r *Reader) next() {
	if r.Err != nil {
		return
	}

	head := r.buf[:FrameHeadBytes]
	if _, err := io.ReadFull(r.r, head); err != nil {
		r.Refuse("frame is truncated: %w", err)
		return
	}
	s := Section(binary.LittleEndian.Uint32(head))
	size := int(binary.LittleEndian.Uint32(head[4:]))
	if size > MaxFrameBytes {
		r.Refuse("frame of %d bytes", size)
		return
	}

	payload := r.buf[FrameHeadBytes : FrameHeadBytes+size]
	if _, err := io.ReadFull(r.r, payload); err != nil {
		r.Refuse("frame is truncated: %w", err)
		return
	}

	r.sum = message.SumMore(r.sum, head[:8])
	r.sum = message.SumMore(r.sum, payload)
	if r.sum != binary.LittleEndian.Uint32(head[8:]) {
		r.Refuse("checksum of the frame does not match")
		return
	}
	if s != r.section || (size == 0) != (s == end) {
		r.Fail("unexpected frame of section %v with %d bytes", s, size)
		return
	}

	r.payload = payload
	r.offset += int64(FrameHeadBytes + size)
}

// Full reads len(b) bytes of the section into b.
func (r *Reader) Full(b []byte) {
	for len(b) > 0 {
		if len(r.payload) == 0 {
			r.next()
			if r.Err != nil {
				clear(b)
				return
			}
		}
		n := copy(b, r.payload)
		b, r.payload = b[n:], r.payload[n:]
	}
}

// Uvarint reads a number. It refuses a varint that is longer than necessary, because no Writer writes one.
func (r *Reader) Uvarint() (v uint64) {
	for shift := 0; shift < 64; shift += 7 {
		if len(r.payload) == 0 {
			r.next()
			if r.Err != nil {
				return 0
			}
		}

		b := r.payload[0]
		r.payload = r.payload[1:]
		v |= uint64(b&0x7f) << shift
		if b < 0x80 {
			padded := b == 0 && shift > 0
			overflows := shift == 63 && b > 1
			if padded || overflows {
				r.Fail("number is not in its shortest form")
				return 0
			}
			return v
		}
	}
	r.Fail("number is unterminated")
	return 0
}

// UpTo reads a number that must not exceed limit.
func (r *Reader) UpTo(limit uint64) uint64 {
	v := r.Uvarint()
	if v > limit {
		r.Fail("number %d exceeds the maximum of %d", v, limit)
		return 0
	}
	return v
}
