package budget

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"slices"
	"testing"

	"chorale/internal/must"

	"golang.org/x/net/http2"
	"pgregory.net/rapid"
)

// recorder is a connection that keeps what is written.
type recorder struct {
	net.Conn
	out bytes.Buffer
}

func (r *recorder) Write(b []byte) (int, error) { return r.out.Write(b) }

// TestWindowsAreReplaced cuts gRPC's frames into any writes, and has updates of the budget between those.
func TestWindowsAreReplaced(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var written, wanted bytes.Buffer
		grpc, both := http2.NewFramer(&written, nil), http2.NewFramer(io.MultiWriter(&written, &wanted), nil)
		for _, kind := range rapid.SliceOf(rapid.IntRange(0, 4)).Draw(t, "frames") {
			switch kind {
			case 0:
				both.WriteData(1, false, make([]byte, rapid.IntRange(0, 40).Draw(t, "data")))
			case 1:
				both.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte{0x88}})
				both.WriteContinuation(1, true, []byte{0x88})
			case 2:
				both.WriteWindowUpdate(0, 7)
			case 3:
				grpc.WriteWindowUpdate(1, 7)
			case 4:
				other := http2.Setting{ID: http2.SettingMaxFrameSize, Val: maxFrameBytes}
				window := http2.Setting{ID: http2.SettingInitialWindowSize, Val: StreamWindowBytes}
				grpc.WriteSettings(other, window)
				window.Val = baseWindowBytes
				http2.NewFramer(&wanted, nil).WriteSettings(other, window)
			}
		}

		conn := new(recorder)
		w, updates := newWindowWriter(conn), 0
		for part := range slices.Chunk(written.Bytes(), rapid.IntRange(1, 100).Draw(t, "write")) {
			must.Get(w.Write(part))
			if rapid.Bool().Draw(t, "update") {
				w.update(3, 1000)
				updates++
			}
		}

		// The framer refuses a frame in the middle of a block of headers.
		all := conn.out.Bytes()
		var others []byte
		for in := http2.NewFramer(nil, &conn.out); conn.out.Len() > 0; {
			start := len(all) - conn.out.Len()
			if u, ok := must.Get(in.ReadFrame()).(*http2.WindowUpdateFrame); ok && u.StreamID == 3 && u.Increment == 1000 {
				updates--
			} else {
				others = append(others, all[start:len(all)-conn.out.Len()]...)
			}
		}
		if updates != 0 || !bytes.Equal(others, wanted.Bytes()) {
			t.Fatalf("%d updates are missing, and the other frames are\n%x, want\n%x", updates, others, wanted.Bytes())
		}
	})
}

// publishStream is a gRPC call whose client sends all of its batches.
type publishStream struct {
	*Call
	conn   net.Conn
	client *script
}

func newPublishStream(b *Budget, o *Owner) publishStream {
	c, conn, s := watch(b)
	http2.NewFramer(&s.in, nil).WriteHeaders(http2.HeadersFrameParam{StreamID: 1, EndHeaders: true})
	io.Copy(io.Discard, conn)
	c.newest.Identify(o)
	return publishStream{c.newest, conn, s}
}

// publish passes on batches of 256 KiB, and returns how much more the client may then send.
func (p publishStream) publish(t *testing.T, batches int) int64 {
	for range batches {
		for part := range slices.Chunk(grpcMessage(256<<10), maxFrameBytes) {
			http2.NewFramer(&p.client.in, nil).WriteData(1, false, part)
		}
		io.Copy(io.Discard, p.conn)
		must.OK(t, p.AwaitRequest(t.Context(), false))
		must.OK(t, p.Decoding(0))
		p.Processed()
		p.Turn().End()
	}
	return p.window.allowed - p.received
}

func TestBusyStreamsShareTheExtraWindows(t *testing.T) {
	b := newBudget(nodeBytes, 100)
	first := newPublishStream(b, owner(1, 1))
	if window := first.publish(t, 1); window != baseWindowBytes {
		t.Errorf("after one batch, the window has %d bytes", window)
	}
	if window := first.publish(t, 60); window < 3<<20 {
		t.Errorf("after many batches, the window has only %d bytes", window)
	}

	streams, sum := []publishStream{first}, first.publish(t, 0)-baseWindowBytes
	for range 15 {
		s := newPublishStream(b, owner(1, 1))
		streams = append(streams, s)
		sum += s.publish(t, 20) - baseWindowBytes
	}
	if sum > b.limits.extraWindowBytes() {
		t.Errorf("the extra windows add up to %d bytes", sum)
	}
	if window := newPublishStream(b, nil).publish(t, 1); window < maxExtraWindowBytes {
		t.Errorf("another node has a window of only %d bytes", window)
	}

	for _, s := range streams {
		s.conn.Close()
	}
	if left := b.extraWindows.Load(); left != 0 {
		t.Errorf("closed streams have windows of %d bytes", left)
	}
}

func TestOnlyASenderWithAWindowCanStall(t *testing.T) {
	for _, sent := range []int{1000, baseWindowBytes} {
		t.Run(fmt.Sprint(sent), func(t *testing.T) {
			b := newBudget(nodeBytes, 100)
			p := newPublishStream(b, owner(1, 1))
			for part := range slices.Chunk(grpcMessage(1 << 20)[:sent], maxFrameBytes) {
				http2.NewFramer(&p.client.in, nil).WriteData(1, false, part)
			}
			io.Copy(io.Discard, p.conn)

			for range stallSweeps + 1 {
				b.Sweep()
			}
			if closed := b.Status().Closed[Stalled] > 0; closed != (sent < baseWindowBytes) {
				t.Errorf("closed: %v", closed)
			}
		})
	}
}
