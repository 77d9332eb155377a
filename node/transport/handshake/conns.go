package handshake

import (
	"cmp"
	"maps"
	"net"
	"slices"
	"sync"
)

// Conns is a set of open connections, which lets a listener close them all when the node stops. The zero value is
// empty. It is safe for concurrent use.
//
// Closing a listener leaves its connections open, and Raft doesn't close all of its own. The ports for clients use a
// set too, so that a stuck client can't delay the shutdown.
type Conns struct {
	mu     sync.Mutex
	open   map[*openConn]struct{}
	added  uint64
	closed bool
}

// openConn is a connection that removes itself from its set on Close.
type openConn struct {
	net.Conn
	set    *Conns
	number uint64 // Add numbers the connections in order
}

// Close implements net.Conn.
func (c *openConn) Close() error {
	c.set.mu.Lock()
	delete(c.set.open, c)
	c.set.mu.Unlock()
	return c.Conn.Close()
}

// Add adds conn to the set and returns a wrapper to use in its place. If the set is closed, Add closes conn and returns
// false.
func (s *Conns) Add(conn net.Conn) (net.Conn, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		conn.Close()
		return nil, false
	}

	if s.open == nil {
		s.open = make(map[*openConn]struct{})
	}
	s.added++
	c := &openConn{conn, s, s.added}
	s.open[c] = struct{}{}
	return c, true
}

// CloseAll closes the set and all of its connections. The order is fixed, so that simulations are reproducible.
func (s *Conns) CloseAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for _, c := range slices.SortedFunc(maps.Keys(s.open), func(a, b *openConn) int {
		return cmp.Compare(a.number, b.number)
	}) {
		c.Conn.Close()
	}
}
