package budget

import (
	"encoding/binary"

	"golang.org/x/net/http2"
)

// gRPC doesn't say what it buffers, so the budget watches the bytes that pass. This file has the two parsers for that.
// They find the boundaries of HTTP/2 frames and of gRPC messages in pieces of any size, and keep only the headers.
const frameHeadBytes, messageHeadBytes = 9, 5

// frames follows the frames in one direction of an HTTP/2 connection. It validates nothing: the server does that.
type frames struct {
	http2.FrameHeader // of the current frame
	head              [frameHeadBytes]byte
	have              int // bytes of head
	left              int // bytes of the payload, including the padding
	padding           int // -1 while the byte with its length is still to come
}

// frameVisitor receives the parts of frames.
type frameVisitor interface {
	beginFrame(http2.FrameHeader)
	data([]byte) // a part of the payload of a DATA frame, without padding
	endFrame(http2.FrameHeader)
}

func parseFrameHead(head []byte) http2.FrameHeader {
	return http2.FrameHeader{
		Length:   binary.BigEndian.Uint32(head) >> 8,
		Type:     http2.FrameType(head[3]),
		Flags:    http2.Flags(head[4]),
		StreamID: binary.BigEndian.Uint32(head[5:]) &^ (1 << 31),
	}
}

// rest returns how many bytes complete the current head or payload.
func (f *frames) rest() int {
	if f.have < frameHeadBytes {
		return frameHeadBytes - f.have
	}
	return f.left
}

// scan takes the next bytes of the connection, and tells v what they contain.
func (f *frames) scan(b []byte, v frameVisitor) {
	for len(b) > 0 {
		n := min(len(b), f.rest())
		switch {
		case f.have < frameHeadBytes:
			f.have += copy(f.head[f.have:], b)
			if f.have < frameHeadBytes {
				return
			}

			f.FrameHeader = parseFrameHead(f.head[:])
			f.left = int(f.Length)
			f.padding = 0
			if f.Flags.Has(http2.FlagDataPadded) {
				f.padding = -1
			}
			v.beginFrame(f.FrameHeader)
		case f.Type != http2.FrameData:
			f.left -= n
		case f.padding < 0:
			n = 1
			f.padding = int(b[0])
			f.left--
		default:
			v.data(b[:max(min(n, f.left-f.padding), 0)])
			f.left -= n
		}

		if b = b[n:]; f.left == 0 {
			f.have = 0
			v.endFrame(f.FrameHeader)
		}
	}
}

// messages follows the messages in one direction of a gRPC call.
type messages struct {
	head [messageHeadBytes]byte
	have int   // bytes of head
	left int64 // bytes of the message
}

// length returns the length of the current or the last message. Its head must be complete.
func (m *messages) length() int64 { return int64(binary.BigEndian.Uint32(m.head[1:])) }

// next consumes bytes up to the end of the current message. It returns how many, and whether the message is now whole.
func (m *messages) next(b []byte) (n int, whole bool) {
	if m.have < messageHeadBytes {
		n = copy(m.head[m.have:], b)
		m.have += n
		if m.have < messageHeadBytes {
			return n, false
		}
		m.left = m.length()
	}

	body := min(int64(len(b)-n), m.left)
	m.left -= body
	if m.left == 0 {
		m.have = 0
	}
	return n + int(body), m.left == 0
}
