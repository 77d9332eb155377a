package api

import (
	"bufio"
	"net"
	"slices"
	"sync"
)

const socketReadBytes = 64 << 10

var socketBuffers = sync.Pool{New: func() any { return new([]byte) }}

// Socket is a buffered connection for TLS to run on. Without it, crypto/tls makes about one system call per record of 16 KiB.
type Socket struct {
	net.Conn
	in *bufio.Reader

	mu   sync.Mutex // TLS also writes while it reads, for example to answer a key update
	held *[]byte    // records that wait for flush; nil if writes go directly to Conn
}

// NewSocket wraps a TCP connection.
func NewSocket(conn net.Conn) *Socket {
	return &Socket{Conn: conn, in: bufio.NewReaderSize(conn, socketReadBytes)}
}

// Peek returns the next n bytes without consuming them.
func (s *Socket) Peek(n int) ([]byte, error) { return s.in.Peek(n) }

// Read implements net.Conn.
func (s *Socket) Read(b []byte) (int, error) { return s.in.Read(b) }

// Write implements net.Conn.
func (s *Socket) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held == nil {
		return s.Conn.Write(b)
	}
	*s.held = append(*s.held, b...)
	return len(b), nil
}

func (s *Socket) hold() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = socketBuffers.Get().(*[]byte)
}

func (s *Socket) flush() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, err := s.Conn.Write(*s.held)
	*s.held = (*s.held)[:0]
	socketBuffers.Put(s.held)
	s.held = nil
	return err
}

// Coalesce wraps the TLS connection that runs on s, so that each Write sends its records together. The handshake must be complete.
//
// Closing the result sends no TLS alert, because that blocks for seconds if the peer doesn't read. gRPC and Raft detect a
// truncated message by themselves.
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
		c.socket.hold()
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
func Loopback(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
