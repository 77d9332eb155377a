package budget

import (
	"context"
	"io"
	"net"
	"net/http"
	"slices"
)

// This file charges the memory of HTTP requests to the budget. Each request is a Call. Wrappers around its body and its
// ResponseWriter count the bytes that the handler reads and writes.
//
// The wrappers also tell the budget when a call waits for its client: Call.expected for more of the body, and unsent
// bytes for a write. The budget closes the connection if a write stalls, or if the token of a waiting call is revoked.

const (
	// An HTTP handler has a body, its decoded form and its encoded form in memory at the same time.
	copies = 3
	// writeStepBytes is how much of a response is written at a time, so that a slow reader doesn't look stalled.
	writeStepBytes = 64 << 10
	// receiveWindowBytes is how much of its requests' bodies an HTTP/2 connection can send before handlers read them.
	receiveWindowBytes = 1 << 20
	// maxFrameBytes is the lowest limit that HTTP/2 allows. Each connection keeps a buffer for its largest frame.
	maxFrameBytes = 16 << 10
)

type connKey struct{}

// CountRequests makes a server count the requests on connections from Budget.Add. Set the server's
// Handler and HTTP2 first.
func CountRequests(s *http.Server) {
	s.HTTP2.MaxReadFrameSize = maxFrameBytes
	s.HTTP2.MaxReceiveBufferPerConnection = receiveWindowBytes
	s.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		return context.WithValue(ctx, connKey{}, Of(conn.RemoteAddr()))
	}

	s.DisableGeneralOptionsHandler = true // or "OPTIONS *" would bypass the handler below
	next := s.Handler
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c := r.Context().Value(connKey{}).(*Conn); c != nil {
			c.serve(next, w, r)
		} else {
			next.ServeHTTP(w, r)
		}
	})
}

// beginHandler opens a call that lasts exactly as long as its handler.
func (c *Conn) beginHandler() *Call {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := c.begin()
	k.handlers = 1
	k.expected = false
	return k
}

func (k *Call) endHandler() {
	k.conn.mu.Lock()
	defer k.conn.mu.Unlock()
	k.closeStream()
	k.handlers--
	k.finish()
}

func (c *Conn) serve(next http.Handler, w http.ResponseWriter, r *http.Request) {
	// No route uses trailers. The server keeps their names in a map of 30 times their size, and adds their values later,
	// where no handler can count them. An error response wouldn't free that map until the client reads it.
	if len(r.Trailer) > 0 {
		c.evict(Oversized)
		panic(http.ErrAbortHandler)
	}

	k := c.beginHandler()
	defer k.endHandler()

	in := &body{ReadCloser: r.Body, call: k}
	out := &response{ResponseWriter: w, call: k}
	if r.ProtoMajor > 1 && r.ContentLength != 0 {
		// HTTP/2 buffers the body before the handler reads it, so that much is charged in advance.
		in.prepaid = receiveWindowBytes
		if r.ContentLength > 0 {
			in.prepaid = min(r.ContentLength, receiveWindowBytes)
		}
	}
	if k.ChargeMemory(headBytes(r)+in.prepaid) != nil {
		panic(http.ErrAbortHandler) // returning would mean status 200
	}

	r = r.WithContext(context.WithValue(r.Context(), callKey{}, k))
	r.Body = in
	next.ServeHTTP(out, r)
	if r.ProtoMajor > 1 && out.buffered { // otherwise the server would wait for the caller after the call has ended
		out.Flush()
	}
}

// OfRequest returns the call of a request, or nil if its server doesn't count requests.
func OfRequest(r *http.Request) *Call {
	k, _ := r.Context().Value(callKey{}).(*Call)
	return k
}

// headBytes estimates the memory of a request without its body. The server keeps the method and the host apart from the
// other headers, but a client can make them just as long.
func headBytes(r *http.Request) int64 {
	return HeaderBytes(r.Header) + int64(len(r.Method)+len(r.Host)+len(r.RequestURI)*preambleFactor)
}

// body counts what a handler reads, until the call ends.
type body struct {
	io.ReadCloser
	call    *Call
	prepaid int64 // bytes that were charged in advance, and that reads have yet to use up
}

func (b *body) Read(p []byte) (int, error) {
	k, c := b.call, b.call.conn
	c.mu.Lock()
	k.expected = true
	c.mu.Unlock()

	n, err := b.ReadCloser.Read(p)
	covered := min(int64(n)*copies, b.prepaid)
	b.prepaid -= covered

	c.mu.Lock()
	k.expected = err == nil
	c.mu.Unlock()

	if closed := k.ChargeMemory(int64(n)*copies - covered); closed != nil {
		return 0, closed
	}
	return n, err
}

// response counts what a handler writes, until the write returns.
type response struct {
	http.ResponseWriter
	call     *Call
	buffered bool // something was written since the last flush
}

// Unwrap is for http.ResponseController.
func (r *response) Unwrap() http.ResponseWriter { return r.ResponseWriter }

// unsent changes the count of unsent bytes.
func (k *Call) unsent(bytes int64) {
	c := k.conn
	c.mu.Lock()
	if k.open && bytes > 0 {
		k.produced(bytes)
	} else if k.open {
		k.add(charges{total: bytes, unsent: bytes})
	}
	c.mu.Unlock()
	c.budget.enforce()
}

func (r *response) Write(b []byte) (written int, err error) {
	bytes := int64(len(b)) * copies
	r.call.unsent(bytes)
	defer r.call.unsent(-bytes)

	r.buffered = true
	for part := range slices.Chunk(b, writeStepBytes) {
		n, err := r.ResponseWriter.Write(part)
		written += n
		if err != nil {
			return written, err
		}

		c := r.call.conn
		c.mu.Lock()
		r.call.progress()
		c.mu.Unlock()
	}
	return written, nil
}

// FlushError is for http.ResponseController. A flush can block on the client. So it counts some bytes as unsent
// meanwhile, or the budget wouldn't notice the stall.
func (r *response) FlushError() error {
	r.call.unsent(callBytes)
	defer r.call.unsent(-callBytes)
	r.buffered = false
	return http.NewResponseController(r.ResponseWriter).Flush()
}

// Flush implements http.Flusher.
func (r *response) Flush() { _ = r.FlushError() } // the next write reports the error
