package websocket

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"slices"
	"sync"
	"time"
)

// These are the parts of a frame's first two bytes (section 5.2).
const (
	final    = 0x80
	reserved = 0x70
	opMask   = 0x0F

	opContinue = 0x0
	opBinary   = 0x2
	opClose    = 0x8
	opPing     = 0x9
	opPong     = 0xA

	masked             = 0x80
	maxShortLength     = 125 // also the limit for a control frame
	length16, length64 = 126, 127
)

const (
	// maxFrameBytes limits the frames that Write sends, because it copies each of them.
	maxFrameBytes = 64 << 10
	// answerTimeout limits how long the answer to a control frame may take.
	answerTimeout = 10 * time.Second
)

// ErrProtocol means that the peer has broken a rule of WebSocket.
var ErrProtocol = errors.New("invalid WebSocket frame")

// stream reads and writes the payloads of binary frames. Only one goroutine may read at a time. A read can continue
// after a timeout.
type stream struct {
	net.Conn
	in      *bufio.Reader
	left    uint64 // unread bytes of the current frame
	mask    [4]byte
	offset  int  // in mask
	partial bool // the current message goes on in another frame

	writing sync.Mutex
	failed  error // guarded by writing; nothing may follow a part of a frame, or a close frame

	mu       sync.Mutex
	deadline time.Time // for writes
}

func (s *stream) Read(b []byte) (int, error) {
	for s.left == 0 {
		if err := s.nextFrame(); err != nil {
			return 0, err
		}
	}

	n, err := s.in.Read(b[:min(uint64(len(b)), s.left)])
	s.unmask(b[:n])
	s.left -= uint64(n)
	return n, err
}

func (s *stream) unmask(b []byte) {
	for i := range b {
		b[i] ^= s.mask[(s.offset+i)&3]
	}
	s.offset = (s.offset + len(b)) & 3
}

// nextFrame reads the header of a data frame, or handles a whole control frame. It consumes nothing until it has all
// the bytes that it needs.
func (s *stream) nextFrame() error {
	head, err := s.in.Peek(2)
	if err != nil {
		return err
	}

	op := head[0] & opMask
	last := head[0]&final != 0
	length := uint64(head[1] &^ masked)
	control := op == opClose || op == opPing || op == opPong
	beginsMessage := op == opBinary && !s.partial
	continuesMessage := op == opContinue && s.partial

	switch {
	case head[0]&reserved != 0 || head[1]&masked == 0:
		return fmt.Errorf("%w: it has a reserved bit, or no mask", ErrProtocol)
	case control && (!last || length > maxShortLength):
		return fmt.Errorf("%w: a control frame is fragmented or too long", ErrProtocol)
	case !control && !beginsMessage && !continuesMessage:
		return fmt.Errorf("%w: it has the opcode %d; send binary messages", ErrProtocol, op)
	}

	// Two values of length mean that the real length follows, in 2 or 8 bytes. The mask comes after that.
	maskAt := 2
	switch length {
	case length16:
		maskAt += 2
	case length64:
		maskAt += 8
	}
	size := maskAt + len(s.mask)
	if control {
		size += int(length)
	}
	if head, err = s.in.Peek(size); err != nil {
		return err
	}

	s.mask = [4]byte(head[maskAt:])
	s.offset = 0
	defer s.in.Discard(size)
	switch {
	case control:
		return s.answer(op, head[size-int(length):])
	case length == length16:
		length = uint64(binary.BigEndian.Uint16(head[2:]))
	case length == length64:
		length = binary.BigEndian.Uint64(head[2:])
	}

	s.left = length
	s.partial = !last
	return nil
}

// answer handles a control frame. It returns io.EOF for a close frame.
func (s *stream) answer(op byte, payload []byte) error {
	if op == opPong {
		return nil
	}

	s.unmask(payload)
	s.writing.Lock()
	defer s.writing.Unlock()
	s.Conn.SetWriteDeadline(time.Now().Add(answerTimeout)) // the deadline of the last Write may have passed
	defer s.restoreDeadline()

	if op == opPing {
		return s.send(opPong, payload)
	}
	_ = s.send(opClose, nil) // the peer may have left
	s.failed = net.ErrClosed
	return io.EOF
}

func (s *stream) Write(b []byte) (n int, _ error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	for part := range slices.Chunk(b, maxFrameBytes) {
		if err := s.send(opBinary, part); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}

// send writes one frame. The caller holds s.writing.
func (s *stream) send(op byte, payload []byte) error {
	if s.failed != nil {
		return s.failed
	}

	const maxHeader = 10
	frame := append(make([]byte, 0, maxHeader+len(payload)), final|op)
	switch n := len(payload); {
	case n <= maxShortLength:
		frame = append(frame, byte(n))
	case n <= math.MaxUint16:
		frame = binary.BigEndian.AppendUint16(append(frame, length16), uint16(n))
	default:
		frame = binary.BigEndian.AppendUint64(append(frame, length64), uint64(n))
	}

	_, s.failed = s.Conn.Write(append(frame, payload...))
	return s.failed
}

func (s *stream) SetDeadline(t time.Time) error {
	return errors.Join(s.SetReadDeadline(t), s.SetWriteDeadline(t))
}

func (s *stream) SetWriteDeadline(t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.deadline = t
	return s.Conn.SetWriteDeadline(t)
}

func (s *stream) restoreDeadline() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Conn.SetWriteDeadline(s.deadline)
}
