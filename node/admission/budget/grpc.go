package budget

import (
	"context"
	"net"

	"golang.org/x/net/http2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// gRPC doesn't say what it buffers. It accepts requests before a handler asks for them, and keeps responses after the
// handler has returned. So the budget watches the frames that pass between gRPC and TLS.
//
// A request is charged as "unread" from its first byte until the handler decodes it. A response is charged as "unsent"
// from Call.Sending until its last byte is written. windows.go limits how much can be unread.

const (
	// MaxPublicCalls limits the open calls of one connection that need no credentials, and MaxPublicBytes
	// each of their requests.
	MaxPublicCalls, MaxPublicBytes = 16, 1 << 10
	// A connection isn't read while maxUnidentified calls, or one with maxUnidentifiedBytes, wait for their
	// credentials to be checked.
	maxUnidentified, maxUnidentifiedBytes = 64, 32 << 10
	// writeBufferBytes is the buffer that gRPC borrows for a write; see api.ServerOptions.
	writeBufferBytes = 256 << 10
)

// Credentials wraps the credentials of a gRPC server, so that the calls on connections from Budget.Add are counted. The
// server must have StreamWindowBytes, call Begin from its tap handle, ask Call.AwaitRequest before it receives, and
// report its messages with Call.Decoding and Call.Sending.
func Credentials(inner credentials.TransportCredentials) credentials.TransportCredentials {
	return watchingCredentials{inner}
}

type watchingCredentials struct {
	credentials.TransportCredentials
}

func (w watchingCredentials) Clone() credentials.TransportCredentials { return w }

func (w watchingCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := w.TransportCredentials.ServerHandshake(raw)
	if c := Of(raw.RemoteAddr()); c != nil && err == nil {
		s := &streams{conn: c, open: map[uint32]*Call{}, writer: newWindowWriter(conn)}
		conn = &watchedConn{
			Conn: conn, preface: len(http2.ClientPreface), in: incoming{streams: s}, out: outgoing{streams: s},
		}
	}
	return conn, info, err
}

// Begin returns the context for a call whose headers gRPC has just read. A public call is one that needs no
// credentials. Errors are gRPC statuses.
func Begin(ctx context.Context, headers map[string][]string, public bool) (context.Context, error) {
	p, _ := peer.FromContext(ctx)
	c := Of(p.Addr)
	if c == nil {
		return ctx, nil
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	k := c.newest
	c.newest = nil
	if k == nil || k.ended() {
		return ctx, status.Error(codes.Unavailable, ErrClosed.Error())
	}

	if public {
		if c.public >= MaxPublicCalls {
			return ctx, status.Errorf(codes.ResourceExhausted, "this connection has %d open health checks: end one of them",
				MaxPublicCalls)
		}
		k.public = true
		c.public++
	}

	k.add(charges{total: HeaderBytes(headers)})
	return context.WithValue(ctx, callKey{}, k), nil
}

// OfRPC returns the call for which Begin has made a context, or nil.
func OfRPC(ctx context.Context) *Call {
	k, _ := ctx.Value(callKey{}).(*Call)
	return k
}

// Decoding notes that the handler takes the next message. The message and the given bytes count until Processed is
// called or the call ends. If Decoding returns ErrClosed, the handler must give up.
func (k *Call) Decoding(bytes int64) error {
	if k == nil {
		return nil
	}

	c := k.conn
	c.mu.Lock()
	var wire int64
	if len(k.arrived) > 0 {
		wire, k.arrived = pop(k.arrived)
	}
	k.request += wire + bytes
	k.add(charges{total: bytes, unread: -wire})
	c.mu.Unlock()
	return c.enforce()
}

// Processed notes that the handler no longer has the messages that it has taken.
func (k *Call) Processed() {
	if k != nil {
		k.conn.mu.Lock()
		defer k.conn.mu.Unlock()
		k.add(charges{total: -k.request})
		k.request = 0
	}
}

// Sending counts the memory of a message that gRPC is about to queue, until the message is sent or dropped.
func (k *Call) Sending(bytes int64) {
	if k == nil {
		return
	}
	bytes = k.conn.budget.limits.responseBytes(bytes)
	k.conn.mu.Lock()
	if k.open {
		k.sending = append(k.sending, bytes)
		k.produced(bytes)
	}
	k.conn.mu.Unlock()
	k.conn.budget.enforce()
}

// pop removes the first entry of a list. A list that becomes empty keeps its memory.
func pop(list []int64) (int64, []int64) {
	if len(list) == 1 {
		return list[0], list[:0]
	}
	return list[0], list[1:]
}

// watchedConn is a connection in plain text that carries gRPC.
type watchedConn struct {
	net.Conn
	preface int // bytes of it that are still to come
	in      incoming
	out     outgoing
}

// Read returns at most the rest of one frame. So when gRPC calls Begin, the call's headers are the last that were read.
func (w *watchedConn) Read(b []byte) (int, error) {
	if w.preface > 0 {
		n, err := w.Conn.Read(b[:min(len(b), w.preface)])
		w.preface -= n
		return n, err
	}

	c := w.in.conn
	for w.in.paused {
		select {
		case <-c.changed:
		case <-c.done:
			return 0, net.ErrClosed
		}
		c.mu.Lock()
		w.in.paused = w.in.mustPause()
		c.mu.Unlock()
	}
	if w.in.owes { // the layers below may have thousands of frames in their buffers
		if err := c.pay(true); err != nil {
			return 0, err
		}
	}

	n, err := w.Conn.Read(b[:min(len(b), w.in.rest())])
	c.mu.Lock()
	w.in.scan(b[:n], &w.in)
	w.in.paused = w.in.mustPause()
	w.in.owes = c.debt(true) > 0
	c.mu.Unlock()

	if w.in.oversized {
		c.evict(Oversized)
		return 0, net.ErrClosed
	}
	c.budget.enforce()
	return n, err
}

// Write releases messages and calls before it sends their last bytes. Otherwise a client could see the end of one call,
// and find that call still counted when it makes the next.
func (w *watchedConn) Write(b []byte) (int, error) {
	c := w.out.conn
	c.mu.Lock()
	w.out.scan(b, &w.out)
	c.writing = true
	c.park(writeBufferBytes + int64(len(b))) // TLS makes a copy
	c.mu.Unlock()

	n, err := w.out.writer.Write(b)

	c.mu.Lock()
	c.add(charges{total: -c.parkedBytes, unsent: -c.parkedBytes})
	c.writing = false
	c.parkedBytes = 0
	c.mu.Unlock()
	return n, err
}

// streams holds the open streams of a connection. It is guarded by conn.mu.
type streams struct {
	conn *Conn
	open map[uint32]*Call
	last uint32 // the highest ID so far

	writer *windowWriter // has its own lock
}

func (s *streams) close(id uint32) {
	if k := s.open[id]; k != nil {
		delete(s.open, id)
		k.closeStream()
	}
}

// incoming counts what the caller sends.
type incoming struct {
	*streams
	frames
	call *Call // of the current frame, or nil

	paused    bool // the next Read must wait for the handlers
	owes      bool // the next Read must first pay for processor time
	oversized bool // a public call has exceeded MaxPublicBytes
}

// mustPause reports whether the connection must wait for its handlers. None of these waits needs more
// bytes from the caller.
func (in *incoming) mustPause() bool {
	c, k := in.conn, in.call
	betweenFrames := in.have == 0

	switch {
	case c.account == c.budget.peers:
		return false
	case c.unidentified > maxUnidentified:
		return betweenFrames && (k == nil || k != c.newest)
	case k != nil && !k.identified && k.charged.unread > maxUnidentifiedBytes:
		return betweenFrames
	}
	return false
}

func (in *incoming) beginFrame(h http2.FrameHeader) {
	c := in.conn
	if h.Type == http2.FrameHeaders && h.StreamID > in.last && !c.closed {
		c.newest = c.begin()
		c.newest.window = window{writer: in.writer, stream: h.StreamID, allowed: baseWindowBytes}
		in.open[h.StreamID] = c.newest
		in.last = h.StreamID
	}

	in.call = in.open[h.StreamID]
	if h.Type != http2.FrameData {
		c.park(fieldBytes) // gRPC queues most frames for the goroutine that writes
	} else if in.call != nil && in.call.open {
		in.call.received += int64(h.Length)
		in.call.arriving(frameSlack(int64(h.Length)))
	}
}

// frameSlack returns how much larger gRPC's buffer is than a frame of this size.
func frameSlack(bytes int64) int64 {
	switch {
	case bytes <= 1<<10:
		return 0
	case bytes <= 4<<10:
		return 4<<10 - bytes
	}
	return max(16<<10-bytes, 0)
}

func (k *Call) arriving(bytes int64) {
	k.partial += bytes
	k.add(charges{total: bytes, unread: bytes})
}

func (in *incoming) data(b []byte) {
	k := in.call
	for k != nil && k.open && len(b) > 0 {
		lackedHead := k.in.have < messageHeadBytes
		n, whole := k.in.next(b)
		b = b[n:]
		k.partialFor = 0
		k.arriving(int64(n))
		if lackedHead && (whole || k.in.have == messageHeadBytes) {
			k.window.announced = append(k.window.announced, k.in.length())
			k.window.notify()
		}
		if whole {
			k.arriving(fieldBytes)
			k.arrived = append(k.arrived, k.partial)
			k.partial = 0
			k.turn.arrived()
		}
		if k.public && k.in.left+k.charged.unread > MaxPublicBytes {
			in.oversized = true
		}
	}
}

func (in *incoming) endFrame(h http2.FrameHeader) {
	k := in.call
	if k != nil && h.Type == http2.FrameData && h.Flags.Has(http2.FlagDataPadded) {
		k.window.admitted += 1 + int64(in.padding) // it uses up the window, as does the byte with its length
	}

	if h.Type == http2.FrameRSTStream {
		in.close(h.StreamID)
	} else if k != nil && endsStream(h) {
		k.expected = false
		k.window.notify()
	}
}

func endsStream(h http2.FrameHeader) bool {
	return (h.Type == http2.FrameData || h.Type == http2.FrameHeaders) && h.Flags.Has(http2.FlagDataEndStream)
}

// outgoing releases what the node sends.
type outgoing struct {
	*streams
	frames
	call *Call // of the current frame, or nil
}

func (out *outgoing) beginFrame(h http2.FrameHeader) { out.call = out.open[h.StreamID] }

func (out *outgoing) data(b []byte) {
	k := out.call
	for k != nil && len(b) > 0 {
		n, whole := k.out.next(b)
		b = b[n:]
		k.progress()
		if whole && len(k.sending) > 0 {
			var bytes int64
			bytes, k.sending = pop(k.sending)
			k.add(charges{total: -bytes, unsent: -bytes})
		}
	}
}

func (out *outgoing) endFrame(h http2.FrameHeader) {
	if h.Type == http2.FrameRSTStream || endsStream(h) {
		out.conn.stalled = 0
		out.close(h.StreamID)
	}
}
