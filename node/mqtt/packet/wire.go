package packet

import (
	"encoding/binary"
	"fmt"
	"math"
	"unicode"
	"unicode/utf8"
)

// maxVarint is the largest variable byte integer. It has four bytes.
const maxVarint = 1<<28 - 1

// ValidString reports whether every client accepts s as a string: it has at most 65,535 bytes of UTF-8, no control
// characters and no noncharacters. The specification lets a receiver disconnect when it sees one of those (section
// 1.5.4), and some clients do. So Read refuses them, or one publisher could disconnect all subscribers (section 5.4.9).
func ValidString(s string) bool {
	if len(s) > math.MaxUint16 || !utf8.ValidString(s) {
		return false
	}
	for _, r := range s {
		if unicode.IsControl(r) || (r >= 0xFDD0 && unicode.Is(unicode.Noncharacter_Code_Point, r)) {
			return false
		}
	}
	return true
}

// decoder reads the fields of one packet. After the first error, the rest is empty, and all methods return zero.
type decoder struct {
	header  Header
	version Version
	rest    []byte
	err     *Error
}

func (d *decoder) fail(reason Reason, format string, args ...any) {
	if d.err == nil {
		d.err = Errorf(reason, "invalid %v: %s", d.header.Type, fmt.Sprintf(format, args...))
	}
	d.rest = nil
}

func (d *decoder) more() bool { return len(d.rest) > 0 }

// take returns the next n bytes without copying them, or nil.
func (d *decoder) take(n int) []byte {
	if n > len(d.rest) {
		d.fail(MalformedPacket, "it ends inside a field")
		return nil
	}
	taken := d.rest[:n:n]
	d.rest = d.rest[n:]
	return taken
}

func (d *decoder) number(size int) (n uint32) {
	for _, b := range d.take(size) {
		n = n<<8 | uint32(b)
	}
	return n
}

func (d *decoder) byte() byte     { return byte(d.number(1)) }
func (d *decoder) uint16() uint16 { return uint16(d.number(2)) }
func (d *decoder) uint32() uint32 { return d.number(4) }
func (d *decoder) bytes() []byte  { return d.take(int(d.uint16())) }

func (d *decoder) varint() uint32 {
	n, size := binary.Uvarint(d.rest[:min(len(d.rest), 4)])
	if size <= 0 || size != varintSize(int(n)) {
		d.fail(MalformedPacket, "a variable byte integer is incomplete or too long")
		return 0
	}
	d.rest = d.rest[size:]
	return uint32(n)
}

func (d *decoder) string() string {
	s := string(d.bytes())
	if !ValidString(s) {
		d.fail(MalformedPacket, "the string %.40q is not UTF-8, or has a control character or a noncharacter", s)
	}
	return s
}

func varintSize(n int) (size int) {
	for size = 1; n >= 0x80; n >>= 7 {
		size++
	}
	return size
}

// encoder appends the fields of one packet.
type encoder struct {
	version Version
	out     []byte
	err     error
}

func (e *encoder) byte(b byte)     { e.out = append(e.out, b) }
func (e *encoder) uint16(n uint16) { e.out = binary.BigEndian.AppendUint16(e.out, n) }
func (e *encoder) uint32(n uint32) { e.out = binary.BigEndian.AppendUint32(e.out, n) }
func (e *encoder) varint(n uint32) { e.out = binary.AppendUvarint(e.out, uint64(n)) }

func (e *encoder) string(s string) {
	e.fieldSize(len(s))
	e.out = append(e.out, s...)
}

func (e *encoder) bytes(b []byte) {
	e.fieldSize(len(b))
	e.out = append(e.out, b...)
}

func (e *encoder) fieldSize(n int) {
	if n > math.MaxUint16 {
		e.err = Errorf(PacketTooLarge, "a field has %d bytes; MQTT allows at most 65,535", n)
	}
	e.uint16(uint16(n))
}

// begin starts a part that is preceded by its size. It returns the argument for end.
func (e *encoder) begin() int {
	e.byte(0)
	return len(e.out)
}

// end fills in the size, and moves the part if the size needs more than one byte.
func (e *encoder) end(start int) {
	n := len(e.out) - start
	if n > maxVarint {
		e.err = Errorf(PacketTooLarge, "a packet has %d bytes; MQTT allows at most 256 MiB", n)
		return
	}

	if extra := varintSize(n) - 1; extra > 0 {
		e.out = append(e.out, make([]byte, extra)...)
		copy(e.out[start+extra:], e.out[start:])
	}
	binary.PutUvarint(e.out[start-1:], uint64(n))
}

// bit returns the mask if set is true, and otherwise 0.
func bit(set bool, mask byte) byte {
	if set {
		return mask
	}
	return 0
}
