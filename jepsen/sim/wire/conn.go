package wire

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc/mem"
)

// conn is one end of a connection. It implements net.Conn. Writes never block: a run sends too little data
// to need flow control.
//
// The connection is simulated TCP. Write puts the bytes straight into the other end's buffer, and a timer makes them
// readable after the link's latency.
type conn struct {
	host     *Host
	peer     *conn
	address  addr
	accepted bool // this is the end that accepted the connection

	mu       sync.Mutex
	changed  sync.Cond
	incoming []packet     // on their way to this end
	data     bytes.Buffer // the bytes that have arrived, followed by those of the incoming packets
	arrived  int          // how many bytes of data can be read
	err      error        // Read returns this error once the bytes that have arrived are used up
	deadline time.Time
	alarm    *time.Timer // wakes Read at the deadline
}

// packet carries either data or the error that ends the connection.
type packet struct {
	at   time.Time
	size int
	end  error
}

func newConn(h *Host, address addr) *conn {
	c := &conn{host: h, address: address}
	c.changed.L = &c.mu
	return c
}

// Write implements net.Conn.
func (c *conn) Write(b []byte) (int, error) {
	c.mu.Lock()
	err := c.err
	c.mu.Unlock()
	if err != nil && err != io.EOF {
		return 0, err
	}
	c.peer.send(b, nil)
	return len(b), nil
}

// send queues a packet from the peer. The packet arrives at c after the link's latency.
func (c *conn) send(data []byte, end error) {
	p := packet{at: time.Now().Add(c.host.net.latency(c.peer.host.node, c.host.node)), size: len(data), end: end}

	c.mu.Lock()
	defer c.mu.Unlock()
	if n := len(c.incoming); n == 0 {
		time.AfterFunc(time.Until(p.at), c.arrive)
	} else if last := c.incoming[n-1].at; last.After(p.at) {
		p.at = last // as in TCP, a packet never overtakes an earlier one
	}
	c.incoming = append(c.incoming, p)
	c.data.Write(data)
}

// arrive delivers the packets that are due.
//
// They are lost if the link is cut or the machine has no power. They then stay queued, and are tried again as in TCP.
// They are refused if the receiving process has ended (host.life), which resets the sender's end.
func (c *conn) arrive() {
	how := c.host.net.reach(c)
	if how == refused {
		c.peer.fail(syscall.ECONNRESET)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if how == refused || (c.err == net.ErrClosed && c.host.life.Err() == nil) {
		c.incoming = nil
		c.data.Truncate(c.arrived)
		return
	}
	if how == lost {
		time.AfterFunc(resend, c.arrive)
		return
	}

	for len(c.incoming) > 0 && !c.incoming[0].at.After(time.Now()) {
		p := c.incoming[0]
		c.incoming = c.incoming[1:]
		c.arrived += p.size
		if c.err == nil {
			c.err = p.end
		}
	}

	if len(c.incoming) > 0 {
		time.AfterFunc(time.Until(c.incoming[0].at), c.arrive)
	}
	c.changed.Broadcast()
}

// Read implements net.Conn.
func (c *conn) Read(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.await(); err != nil {
		return 0, err
	}
	return c.take(b), nil
}

// ReadOnReady is like Read, but takes a buffer from the pool after data has arrived. gRPC reads from TCP connections in
// this way. Without this method, it would allocate a large buffer for each connection.
func (c *conn) ReadOnReady(size int, pool mem.BufferPool) (*[]byte, int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.await(); err != nil {
		return nil, 0, err
	}
	b := pool.Get(size)
	return b, c.take(*b), nil
}

// await waits until there is data to read. The caller must hold c.mu.
func (c *conn) await() error {
	for {
		switch {
		case c.err == net.ErrClosed:
			return c.err
		case !c.deadline.IsZero() && !time.Now().Before(c.deadline):
			return os.ErrDeadlineExceeded
		case c.arrived > 0:
			return nil
		case c.err != nil:
			return c.err
		}
		c.changed.Wait()
	}
}

// take moves data that has arrived to b. The caller must hold c.mu.
func (c *conn) take(b []byte) int {
	n := copy(b, c.data.Next(min(len(b), c.arrived)))
	c.arrived -= n
	return n
}

// fail makes this end of the connection return err, unless this end is already closed.
func (c *conn) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != net.ErrClosed {
		c.err = err
	}
	c.changed.Broadcast()
}

// Close implements net.Conn. Data that was already written still reaches the peer.
func (c *conn) Close() error {
	c.host.remove(c)
	c.close(true)
	return nil
}

// close closes this end of the connection. If tell is true, it sends EOF to the other end.
func (c *conn) close(tell bool) {
	c.mu.Lock()
	first := c.err != net.ErrClosed
	c.mu.Unlock()
	c.fail(net.ErrClosed)
	if first && tell {
		c.peer.send(nil, io.EOF)
	}
}

// SetReadDeadline implements net.Conn.
func (c *conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.alarm != nil {
		c.alarm.Stop()
	}
	c.deadline = t
	if !t.IsZero() {
		c.alarm = time.AfterFunc(time.Until(t), c.changed.Broadcast)
	}
	return nil
}

// SetWriteDeadline implements net.Conn.
func (c *conn) SetWriteDeadline(time.Time) error { return nil }

// SetDeadline implements net.Conn.
func (c *conn) SetDeadline(t time.Time) error { return c.SetReadDeadline(t) }

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return c.address }

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr { return c.peer.address }
