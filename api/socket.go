package api

import (
	"net"
	"slices"
	"sync"
)

// A Socket starts with a small buffer, and switches to a large pooled one only after a read fills the small one. So
// idle connections need little memory.
const socketReadBytes, idleReadBytes = 64 << 10, 512

var socketBuffers = sync.Pool{New: func() any { return new([]byte) }}

// Socket is a buffered connection for TLS to run on. Without it, crypto/tls makes about one system call per record of
// 16 KiB. Nodes also use it for plain text, in place of gRPC's read buffer.
type Socket struct {
	net.Conn

	// Only the reading goroutine uses these.
	small  [idleReadBytes]byte
	large  *[]byte // from Buffers, or nil
	busy   bool    // the next read uses the large buffer
	unread []byte  // the part of small or large that Read hasn't returned yet

	mu       sync.Mutex // TLS also writes while it reads, for example to answer a key update
	buffered *[]byte    // records that wait for flush; nil if writes go directly to Conn
}

// NewSocket wraps a TCP connection.
func NewSocket(conn net.Conn) *Socket { return &Socket{Conn: conn} }

// Peek waits for the next bytes, and returns them without consuming them.
func (s *Socket) Peek() ([]byte, error) {
	if len(s.unread) > 0 {
		return s.unread, nil
	}

	if s.large != nil {
		Buffers.Put(s.large)
	}
	s.large, s.unread = nil, nil
	buf := s.small[:]
	if s.busy {
		s.large = Buffers.Get(socketReadBytes)
		buf = *s.large
	}

	n, err := s.Conn.Read(buf)
	s.unread = buf[:n]
	s.busy = n == len(buf)
	if n > 0 {
		err = nil // return the data first; the next read repeats the error
	}
	return s.unread, err
}

// Read implements net.Conn.
func (s *Socket) Read(b []byte) (int, error) {
	next, err := s.Peek()
	n := copy(b, next)
	s.unread = next[n:]
	return n, err
}

// Write implements net.Conn.
func (s *Socket) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.buffered == nil {
		return s.Conn.Write(b)
	}
	*s.buffered = append(*s.buffered, b...)
	return len(b), nil
}

func (s *Socket) startBuffering() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.buffered = socketBuffers.Get().(*[]byte)
}

func (s *Socket) flush() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, err := s.Conn.Write(*s.buffered)
	*s.buffered = (*s.buffered)[:0]
	socketBuffers.Put(s.buffered)
	s.buffered = nil
	return err
}

// Coalesce wraps the TLS connection that runs on s, so that each Write sends its records together. The
// handshake must be complete.
//
// Closing the result sends no TLS alert, because sending one would block for seconds if the peer doesn't read. gRPC and
// Raft detect a truncated message by themselves.
func (s *Socket) Coalesce(secured net.Conn) net.Conn { return &coalesced{Conn: secured, socket: s} }

type coalesced struct {
	net.Conn
	socket *Socket

	mu  sync.Mutex
	err error // permanent, because TLS can't continue after a lost record
}

func (c *coalesced) Write(b []byte) (n int, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return 0, c.err
	}

	for part := range slices.Chunk(b, socketBufferBytes) {
		c.socket.startBuffering()
		_, c.err = c.Conn.Write(part)
		if err := c.socket.flush(); err != nil {
			c.err = err
		}
		if c.err != nil {
			break
		}
		n += len(part)
	}
	return n, c.err
}

func (c *coalesced) Close() error { return c.socket.Close() }

// Loopback reports whether a host:port is certainly on this machine. It resolves no names.
// Clients use it to refuse to send a token over a network in plain text.
func Loopback(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
