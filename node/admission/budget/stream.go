package budget

import (
	"context"
	"net"
)

// Serve counts a whole connection as one call, for a protocol that has no requests, such as MQTT. The connection must
// run on one from Budget.Add. The handler gets a context with the call, and a connection to use in place of conn. It
// must count what it keeps with Call.ChargeMemory.
func Serve(ctx context.Context, conn net.Conn, handle func(context.Context, net.Conn)) {
	k := Of(conn.RemoteAddr()).beginHandler()
	defer k.endHandler()
	handle(context.WithValue(ctx, callKey{}, k), &stream{Conn: conn, call: k})
}

// stream counts what an unauthenticated caller has sent, until the first answer, and what is being written.
//
// The first part is the preamble, such as MQTT's CONNECT. It counts preambleFactor times, because parsing enlarges it.
// Conn.known says that the caller has shown valid credentials. Conn.enforce closes connections if the node's limit is
// exceeded, and fails if this one is closed.
type stream struct {
	net.Conn
	call     *Call
	preamble int64 // bytes; guarded by call.conn.mu
}

func (s *stream) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	k, c := s.call, s.call.conn
	if n == 0 || c.known.Load() {
		return n, err
	}

	c.mu.Lock()
	s.preamble += int64(n) * preambleFactor
	k.add(charges{total: int64(n) * preambleFactor})
	c.mu.Unlock()

	if closed := c.enforce(); closed != nil {
		return 0, closed
	}
	return n, err
}

// Write must get at most writeStepBytes at a time, or a slow reader looks stalled: progress is noted only after each
// write, and the budget closes a connection without any. The factor copies estimates the handler's copies of the bytes.
func (s *stream) Write(b []byte) (int, error) {
	k, c := s.call, s.call.conn
	k.unsent(int64(len(b)) * copies)
	defer k.unsent(-int64(len(b)) * copies)
	n, err := s.Conn.Write(b)

	c.mu.Lock()
	defer c.mu.Unlock()
	k.progress()
	k.add(charges{total: -s.preamble})
	s.preamble = 0
	return n, err
}
