package budget

import (
	"context"
	"encoding/binary"
	"net"
	"slices"

	"chorale/api"
	"chorale/internal/wait"

	"golang.org/x/net/http2"
)

// This file keeps a gRPC request with its client until the request has a turn. It does that with the flow control of
// HTTP/2 (RFC 9113, section 5.2), because the connection must go on with its pings and its other calls.
//
// gRPC has one window size for all streams. A large one lets each of 100 publishers send megabytes unasked, and a small
// one costs a round trip for each batch. So the budget sets the windows of the streams itself. A stream may send:
//
//   - each request that has got its turn,
//   - baseWindowBytes more, which shows the length of the next request,
//   - and an extra window if the stream is busy, so that a distant publisher can have many batches on their way.

const (
	// StreamWindowBytes is the window that the gRPC server must be given. Clients never learn it. It is larger than any
	// window of the budget, so gRPC accepts all that the budget allows.
	StreamWindowBytes = 2 * api.MaxMessageBytes

	// baseWindowBytes is the default of HTTP/2, which a client may use even before it has the node's settings.
	baseWindowBytes = 1<<16 - 1
	// maxExtraWindowBytes is enough for all batches that a publisher has in flight.
	maxExtraWindowBytes = 8 << 20
)

// extraWindowBytes is what the extra windows of all streams may add up to. HTTP/2 can't take a window back, so an idle
// stream keeps its own until its client replaces it, as Go's does. Therefore a stream gets at most a quarter of what
// the others have left.
func (l Limits) extraWindowBytes() int64 { return l.Bytes / 8 }

// window is the flow control of a gRPC call's requests. It is guarded by conn.mu.
type window struct {
	writer *windowWriter
	stream uint32

	// These count from the start of the stream, as Call.received does.
	allowed  int64 // what the client may send
	admitted int64 // the requests that the handler has asked for, and all padding

	extra  int64 // the stream's part of Budget.extraWindows
	recent int64 // bytes of the latest requests; each sweep halves them

	announced []int64     // the lengths of the requests whose head has arrived, and which aren't admitted yet
	changed   wait.Signal // wakes AwaitRequest; nil until that has had to wait
}

func (w *window) notify() {
	if w.changed != nil {
		w.changed.Notify()
	}
}

// AwaitRequest waits until the next request of a gRPC call has a turn, and lets the client send it. Call it before each
// attempt to receive. It also returns nil if no further request comes. It fails if ctx ends, or with ErrClosed. If
// hasLists is false, the handler doesn't decode the messages in the request.
func (k *Call) AwaitRequest(ctx context.Context, hasLists bool) error {
	if k == nil {
		return nil
	}

	k.conn.mu.Lock()
	increment, err := k.admitNext(ctx, hasLists)
	k.conn.mu.Unlock()

	if increment > 0 {
		k.window.writer.update(k.window.stream, increment)
	}
	return err
}

// admitNext returns by how much the window grows. The caller holds conn.mu, which admitNext releases while it waits.
func (k *Call) admitNext(ctx context.Context, hasLists bool) (increment int64, err error) {
	w := &k.window
	for len(w.announced) == 0 {
		if !k.open || !k.expected {
			return 0, nil
		}
		if w.changed == nil {
			w.changed = wait.NewSignal()
		}

		k.conn.mu.Unlock()
		woken := wait.For(ctx, w.changed)
		k.conn.mu.Lock()
		if !woken {
			return 0, ctx.Err()
		}
	}

	var length int64
	length, w.announced = pop(w.announced)
	if length > api.MaxMessageBytes { // gRPC refuses it by its head
		return 0, nil
	}
	if err := k.awaitTurn(ctx, length, hasLists); err != nil {
		return 0, err
	}
	if len(k.arrived) > 0 {
		k.turn.arrived()
	}

	w.admitted += messageHeadBytes + length
	increment = k.widenWindow()
	w.recent += length
	return increment, nil
}

// widenWindow returns by how much the window grows. It lets a quarter of the window drain first, because each update
// costs a write. The caller holds conn.mu.
func (k *Call) widenWindow() (increment int64) {
	w, b := &k.window, k.conn.budget
	if !k.open || !k.expected {
		return 0
	}

	trusted := k.conn.account == b.peers
	extra := int64(maxExtraWindowBytes)
	if hasWaited := k.turn != nil && k.turn.granted != nil; hasWaited {
		extra = 0 // the node is the limit, so further requests would only wait here
	} else if !trusted {
		unused := max(b.limits.extraWindowBytes()-b.extraWindows.Load()+w.extra, 0)
		extra = min(extra, w.recent/2, unused/4)
	}

	if wanted, left := baseWindowBytes+extra, w.allowed-w.admitted; left < wanted*3/4 {
		increment = wanted - left
		w.allowed += increment
	}
	if !trusted {
		k.setExtraWindow(max(w.allowed-w.admitted-baseWindowBytes, 0))
	}
	return increment
}

// setExtraWindow requires conn.mu.
func (k *Call) setExtraWindow(bytes int64) {
	if w := &k.window; bytes != w.extra {
		k.conn.budget.extraWindows.Add(bytes - w.extra)
		w.extra = bytes
	}
}

// windowWriter passes on what gRPC writes, but replaces gRPC's windows for streams by those of the budget.
type windowWriter struct {
	conn net.Conn
	lock chan struct{} // has an element during a write, and guards the fields below

	held      []byte // the start of a frame that can't be handled until more of it is there
	left      int    // bytes of the current frame that are still to be written
	inHeaders bool   // no other frame may come until the current block of headers has ended
	updates   []byte // frames that wait for the end of the current one
}

func newWindowWriter(conn net.Conn) *windowWriter {
	return &windowWriter{conn: conn, lock: make(chan struct{}, 1)}
}

// update widens the window of a stream.
func (w *windowWriter) update(stream uint32, increment int64) {
	w.lock <- struct{}{}
	defer func() { <-w.lock }()

	w.updates = append(w.updates, 0, 0, 4, byte(http2.FrameWindowUpdate), 0)
	w.updates = binary.BigEndian.AppendUint32(w.updates, stream)
	w.updates = binary.BigEndian.AppendUint32(w.updates, uint32(increment))
	if w.left == 0 && !w.inHeaders {
		if _, err := w.conn.Write(w.updates); err != nil {
			w.conn.Close() // so that gRPC notices
		}
		w.updates = w.updates[:0]
	}
}

// Write implements io.Writer. It copies b only in the rare case that it has to change something.
func (w *windowWriter) Write(b []byte) (int, error) {
	w.lock <- struct{}{}
	defer func() { <-w.lock }()

	out := b
	if len(w.held) > 0 {
		out = slices.Concat(w.held, b)
		w.held = w.held[:0]
	}

	at := w.left // where the next frame begins
	for at <= len(out) {
		if len(w.updates) > 0 && !w.inHeaders {
			out = slices.Concat(out[:at], w.updates, out[at:])
			at += len(w.updates)
			w.updates = w.updates[:0]
		}

		h, ok := nextFrame(out[at:])
		if !ok {
			w.held = append(w.held, out[at:]...)
			out = out[:at]
			break
		}

		end := at + frameHeadBytes + int(h.Length)
		switch {
		case h.Type == http2.FrameWindowUpdate && h.StreamID != 0:
			out = slices.Concat(out[:at], out[end:])
			end = at
		case h.Type == http2.FrameSettings && h.Length > 0:
			out = slices.Clone(out)
			setBaseWindow(out[at+frameHeadBytes : end])
		case h.Type == http2.FrameHeaders || h.Type == http2.FrameContinuation:
			w.inHeaders = !h.Flags.Has(http2.FlagHeadersEndHeaders)
		}
		at = end
	}
	w.left = at - len(out)

	if len(out) > 0 {
		if _, err := w.conn.Write(out); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}

// nextFrame returns the head of the frame with which b begins. It returns false if b lacks a part of the head, or a
// part of a frame that windowWriter changes.
func nextFrame(b []byte) (h http2.FrameHeader, ok bool) {
	if len(b) < frameHeadBytes {
		return h, false
	}
	h = parseFrameHead(b)
	changes := h.Type == http2.FrameWindowUpdate || h.Type == http2.FrameSettings
	return h, !changes || len(b) >= frameHeadBytes+int(h.Length)
}

// setBaseWindow changes the window for new streams in the payload of a SETTINGS frame.
func setBaseWindow(settings []byte) {
	const idBytes, settingBytes = 2, 6
	for setting := range slices.Chunk(settings, settingBytes) {
		if http2.SettingID(binary.BigEndian.Uint16(setting)) == http2.SettingInitialWindowSize {
			binary.BigEndian.PutUint32(setting[idBytes:], baseWindowBytes)
		}
	}
}
