package packet

import (
	"io"
	"slices"
)

// Reader is a buffered stream, such as a bufio.Reader.
type Reader interface {
	io.Reader
	io.ByteReader
}

// Header is the fixed header, with which each packet starts.
type Header struct {
	Type      Type
	Flags     byte
	Remaining int // the bytes after the header
}

// Size returns the bytes of the whole packet.
func (h Header) Size() int { return 1 + varintSize(h.Remaining) + h.Remaining }

// Dup reports whether the peer says that it has sent the packet before.
func (h Header) Dup() bool { return h.Flags&dup != 0 }

// TooLarge returns the error for a packet that has more than maxSize bytes.
func (h Header) TooLarge(maxSize int) *Error {
	return Errorf(PacketTooLarge, "a %v has %d bytes; at most %d are allowed", h.Type, h.Size(), maxSize)
}

// Read reads one packet of at most maxSize bytes. A CONNECT names its own version, and all other packets have version
// v. The packet shares no memory with others.
//
// If the peer broke a rule, the error is an *Error, and the stream can't be used any more. Other errors come from r.
// The error is io.EOF only if the stream ended between two packets.
func Read(r Reader, v Version, maxSize int) (Packet, error) {
	h, err := ReadHeader(r)
	if err != nil {
		return nil, err
	}
	return ReadBody(r, h, v, maxSize)
}

// ReadHeader is the first half of Read. It lets a server see the type and the size before it commits memory.
func ReadHeader(r io.ByteReader) (Header, error) {
	first, err := r.ReadByte()
	if err != nil {
		return Header{}, err
	}

	h := Header{Type: Type(first >> 4), Flags: first & 0xF}
	repeated := h.Type.flags() != 0 && h.Flags == h.Type.flags()|dup // ReadBody checks the version
	wrongFlags := h.Type != TypePublish && h.Flags != h.Type.flags() && !repeated
	if h.Type == 0 || wrongFlags {
		return h, Errorf(MalformedPacket, "no MQTT packet starts with the byte 0x%02X; check the port and TLS", first)
	}

	// The length has 7 bits per byte, lowest first. The top bit says that another byte follows.
	for i := range 4 {
		b, err := r.ReadByte()
		if err != nil {
			return h, unexpected(err)
		}
		h.Remaining |= int(b&0x7F) << (7 * i)
		if b < 0x80 {
			return h, nil
		}
	}
	return h, Errorf(MalformedPacket, "invalid %v: its length has more than four bytes", h.Type)
}

// ReadBody is the second half of Read.
func ReadBody(r io.Reader, h Header, v Version, maxSize int) (Packet, error) {
	if h.Size() > maxSize {
		return nil, h.TooLarge(maxSize)
	}
	if h.Type != TypePublish && h.Dup() && v != V31 {
		return nil, Errorf(MalformedPacket, "invalid %v: it has the DUP flag, which only MQTT 3.1 allows", h.Type)
	}

	body, err := readBytes(r, h.Remaining)
	if err != nil {
		return nil, err
	}

	p, d := newPacket(h.Type), decoder{header: h, version: v, rest: body}
	p.decode(&d)
	if d.more() {
		d.fail(MalformedPacket, "it has %d bytes after its last field", len(d.rest))
	}
	if d.err != nil {
		return nil, d.err
	}
	return p, nil
}

// ReadUnchecked is like ReadBody for a PUBLISH of version 3.1.1, but lets a server go on after a message that it must
// refuse. It accepts any topic. If the packet is too large, it stops after the ID, and returns how many bytes it has
// left unread. That part is the same in version 5.
//
// Version 3.1.1 can refuse a message only by closing the connection, and a client may then repeat it forever. With the
// ID, the server can acknowledge and drop it instead.
func ReadUnchecked(r io.Reader, h Header, maxSize int) (p *Publish, unread int, err error) {
	p, unread = new(Publish), h.Remaining
	d := decoder{header: h, version: V311}
	next := func(n int) *decoder { // the decoder reports a field that exceeds the packet
		if n = min(n, unread); err == nil {
			d.rest, err = readBytes(r, n)
			unread -= n
		}
		return &d
	}

	p.decodeFlags(&d)
	size := int(next(2).uint16())
	p.Topic = string(next(size).take(size))
	if p.QoS > 0 {
		p.ID = next(2).id()
	}
	if d.err == nil && h.Size() <= maxSize {
		p.Payload = next(unread).rest
	}

	if err == nil && d.err != nil {
		err = d.err
	}
	return p, unread, err
}

// firstRead is how much readBytes allocates on the word of the peer.
const firstRead = 4096

// readBytes reads n bytes. Its buffer grows as they arrive, so a peer must send data to make a node hold memory.
func readBytes(r io.Reader, n int) ([]byte, error) {
	var body []byte
	for len(body) < n {
		have := len(body)
		next := min(n, max(firstRead, 4*have))
		body = slices.Grow(body, next-have)[:next]
		if _, err := io.ReadFull(r, body[have:]); err != nil {
			return nil, unexpected(err)
		}
	}
	return body, nil
}

func unexpected(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

func newPacket(t Type) Packet {
	switch t {
	case TypeConnect:
		return new(Connect)
	case TypeConnack:
		return new(Connack)
	case TypePublish:
		return new(Publish)
	case TypePuback, TypePubrec, TypePubrel, TypePubcomp:
		return &Ack{Kind: t}
	case TypeSubscribe:
		return new(Subscribe)
	case TypeSuback:
		return new(Suback)
	case TypeUnsubscribe:
		return new(Unsubscribe)
	case TypeUnsuback:
		return new(Unsuback)
	case TypePingreq:
		return new(Pingreq)
	case TypePingresp:
		return new(Pingresp)
	case TypeDisconnect:
		return new(Disconnect)
	}
	return new(Auth)
}

// Append appends a packet in version v to buf. A CONNECT uses its own version. Append doesn't check the rules that Read
// checks. It fails only if a field or the packet is too large for MQTT, and then returns buf and an *Error.
func Append(buf []byte, p Packet, v Version) ([]byte, error) {
	e := encoder{version: v, out: buf}
	flags := p.Type().flags()
	if publish, ok := p.(*Publish); ok {
		flags = publish.flags()
	}

	e.byte(byte(p.Type())<<4 | flags)
	start := e.begin()
	p.encode(&e)
	e.end(start)
	if e.err != nil {
		return buf, e.err
	}
	return e.out, nil
}
