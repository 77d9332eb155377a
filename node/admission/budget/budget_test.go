package budget

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"
	"github.com/hashicorp/go-hclog"

	"golang.org/x/net/http2"
	"google.golang.org/grpc/credentials/insecure"
	"pgregory.net/rapid"
)

// script is a connection that delivers what the test has put into it, and discards what is written.
type script struct {
	net.Conn
	from string
	in   bytes.Buffer
}

func (s *script) Read(b []byte) (int, error)  { return s.in.Read(b) }
func (s *script) Write(b []byte) (int, error) { return len(b), nil }
func (s *script) Close() error                { return nil }
func (s *script) LocalAddr() net.Addr         { return &net.TCPAddr{} }
func (s *script) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(s.from), 1))
}

func newBudget(bytes int64, connections int) *Budget {
	return New(Limits{Bytes: bytes, Connections: connections, Processors: 1}, hclog.NewNullLogger())
}

func owner(tenant, token uint64) *Owner {
	return &Owner{Tenant: tenant, Token: token, Valid: func() bool { return true }}
}

// call opens a call on a connection. A nil owner is another node.
func call(c *Conn, o *Owner) *Call {
	c.mu.Lock()
	k := c.begin()
	c.mu.Unlock()
	k.Identify(o)
	return k
}

func chargedConn(b *Budget, o *Owner, bytes int64) *Conn {
	c := b.Add(&script{from: "10.0.0.1"})
	call(c, o).ChargeMemory(bytes)
	return c
}

func wantClosed(t *testing.T, conns []*Conn, want ...int) {
	t.Helper()
	var got []int
	for i, c := range conns {
		if c.isClosed() {
			got = append(got, i)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("closed %v, want %v", got, want)
	}
}

func TestLargestOwnerPays(t *testing.T) {
	b := newBudget(100<<20, 100)
	conns := []*Conn{
		chargedConn(b, nil, 500<<20),
		chargedConn(b, owner(1, 1), 30<<20), // the largest connection of a client
		chargedConn(b, owner(2, 2), 20<<20), // the largest of the largest tenant
		chargedConn(b, owner(2, 3), 15<<20), chargedConn(b, owner(2, 3), 12<<20),
		chargedConn(b, nil, 0), b.Add(&script{from: "10.0.0.2"}),
	}
	wantClosed(t, conns)
	conns = append(conns, chargedConn(b, owner(3, 4), 25<<20))
	wantClosed(t, conns, 3)
	for _, c := range conns {
		c.Close()
	}
	if s := b.Status(); s.ChargedBytes != 0 || s.Open != 0 || s.Closed[Memory] != 1 {
		t.Errorf("%+v", s)
	}
}

func TestFloodDisplacesOnlyItself(t *testing.T) {
	for name, b := range map[string]*Budget{"descriptors": newBudget(1<<30, 50), "memory": newBudget(1<<20, 1<<20)} {
		t.Run(name, func(t *testing.T) {
			others := []*Conn{chargedConn(b, nil, 0), chargedConn(b, owner(1, 1), 0), b.Add(&script{from: "10.0.0.2"})}
			first := b.Add(&script{from: "2001:db8::"})
			for i := range 1000 {
				b.Add(&script{from: fmt.Sprintf("2001:db8::%x", i)})
			}
			wantClosed(t, others)
			if !first.isClosed() || b.Status().Open > 70 {
				t.Errorf("%+v", b.Status())
			}
		})
	}
}

func TestFullNodeAcceptsOtherTenantsAndNodes(t *testing.T) {
	b := newBudget(1<<30, 50)
	for range 100 {
		chargedConn(b, owner(1, 1), 0)
	}
	wantClosed(t, []*Conn{chargedConn(b, owner(2, 2), 0), chargedConn(b, nil, 0)})
}

func TestEndUserDisplacesOnlyItself(t *testing.T) {
	for name, b := range map[string]*Budget{"descriptors": newBudget(1<<30, 200), "memory": newBudget(8<<20, 1<<20)} {
		t.Run(name, func(t *testing.T) {
			connect := func(user string) *Conn { return chargedConn(b, &Owner{Tenant: 1, Token: 1, User: user}, 0) }
			var others []*Conn
			for i := range 50 {
				for range 20 {
					connect("mallory")
				}
				others = append(others, connect(fmt.Sprint(i)))
			}
			wantClosed(t, others)

			for i := range 1000 { // a crowd that doesn't fit loses its newest members
				connect(fmt.Sprint("late", i))
			}
			wantClosed(t, others)
		})
	}
}

// greet sends a first byte, and returns how long the handshake had to wait.
func greet(b *Budget, from string) (*Conn, time.Duration) {
	s, start := &script{from: from}, time.Now()
	s.in.WriteByte(1)
	c := b.Add(s)
	c.Read(make([]byte, 1))
	return c, time.Since(start)
}

func TestHandshakesOfUnauthenticatedCallersAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget(1<<30, 1<<20)
		for range 3000 {
			go greet(b, "10.0.0.1")
		}
		time.Sleep(time.Second)
		for _, from := range []string{"10.0.0.1", "10.0.0.2"} {
			if c, waited := greet(b, from); c.isClosed() || waited > 100*time.Millisecond {
				t.Errorf("a newcomer from %s waited %v", from, waited)
			}
		}
		time.Sleep(maxUnauthenticatedWait)
		if busy := b.Status().Closed[Busy]; busy < 2300 || busy > 2500 { // the burst pays for 100, and each second for 50
			t.Errorf("%d handshakes were refused", busy)
		}
	})
}

func TestCrowdIsNoFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget(1<<40, 1<<20)
		crowd := func(n int) (total time.Duration) {
			for range n {
				c, waited := greet(b, "10.0.0.1")
				call(c, owner(1, 1))
				c.Close()
				total += waited
			}
			return total
		}
		if waited := crowd(25_000); waited > 0 {
			t.Errorf("a crowd waited %v", waited)
		}
	})
}

// TestCrowdWithJWTsIsNoFlood has browsers that connect at once, each with two calls and a large JWT. Then all JWTs
// expire, and the browsers come back on the same connections. At the throttle's rate, each round would take a minute.
func TestCrowdWithJWTsIsNoFlood(t *testing.T) {
	for _, hosts := range []int{1, 1000} {
		synctest.Test(t, func(t *testing.T) {
			b := newBudget(1<<40, 1<<20)
			shortLived := &Owner{Valid: func() bool { return false }}
			var crowd sync.WaitGroup
			var refused atomic.Int64
			request := func(c *Conn) {
				k := c.beginHandler()
				defer k.endHandler()
				if k.ThrottleUnauthenticated(t.Context(), 2*time.Millisecond) != nil {
					refused.Add(1)
					return
				}
				time.Sleep(time.Millisecond)
				k.Identify(shortLived)
			}

			conns := make([]*Conn, 1000)
			for _, round := range []string{"connect", "renew"} {
				start := time.Now()
				for i := range conns {
					crowd.Go(func() {
						if conns[i] == nil {
							conns[i], _ = greet(b, fmt.Sprintf("2001:%x::1", i%hosts))
						}
						crowd.Go(func() { request(conns[i]) })
						request(conns[i])
					})
				}
				crowd.Wait()

				if took := time.Since(start); took > time.Second || refused.Load() > 0 { // in virtual time
					t.Errorf("%d hosts took %v to %s, and %d calls were refused", hosts, took, round, refused.Swap(0))
				}
				b.Sweep()
			}
		})
	}
}

func TestOnlyUnauthenticatedCallersWaitForProcessorTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget(1<<30, 100)
		s := &script{from: "10.0.0.1"}
		c := b.Add(s)
		k := c.beginHandler()

		measure := func() (working, reading time.Duration) { // in virtual time
			start := time.Now()
			for range 50 {
				k.awaitWork(t.Context(), 4*time.Millisecond)
			}
			working = time.Since(start)

			s.in.Write(make([]byte, 1<<20))
			io.Copy(io.Discard, c)
			return working, time.Since(start) - working
		}

		if working, reading := measure(); working < time.Second || reading < time.Second {
			t.Errorf("an unauthenticated caller waited only %v for work, and %v for its bytes", working, reading)
		}

		k.Identify(owner(1, 1))
		if working, reading := measure(); working > 0 || reading > 0 {
			t.Errorf("a token waited %v for work, and %v for its bytes", working, reading)
		}
	})
}

// watch returns a connection after its preface: as the budget sees it, as gRPC does, and as the caller does.
func watch(b *Budget) (*Conn, net.Conn, *script) {
	s := &script{from: "10.0.0.1"}
	c := b.Add(s)
	conn, _, _ := Credentials(insecure.NewCredentials()).ServerHandshake(c)
	s.in.WriteString(http2.ClientPreface)
	io.Copy(io.Discard, conn)
	return c, conn, s
}

func grpcMessage(size int) []byte {
	return append([]byte{0, 0, byte(size >> 16), byte(size >> 8), byte(size)}, make([]byte, size)...)
}

// TestFramesAreFollowed checks the counts for any sizes of messages, frames, padding, reads and writes.
func TestFramesAreFollowed(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b := newBudget(1<<30, 100)
		c, conn, s := watch(b)
		sizes := rapid.SliceOfN(rapid.IntRange(0, 3000), 1, 5).Draw(t, "sizes")
		frame := rapid.IntRange(1, 4000).Draw(t, "frame")
		step := rapid.IntRange(1, 5000).Draw(t, "step")
		padding := make([]byte, rapid.IntRange(0, 3).Draw(t, "padding"))
		var all []byte
		for _, size := range sizes {
			all = append(all, grpcMessage(size)...)
		}
		write := func(w io.Writer) {
			for part := range slices.Chunk(all, frame) {
				http2.NewFramer(w, nil).WriteDataPadded(1, false, part, padding)
			}
		}
		read := func() {
			for buffer := make([]byte, step); s.in.Len() > 0; {
				conn.Read(buffer)
			}
		}
		http2.NewFramer(&s.in, nil).WriteHeaders(http2.HeadersFrameParam{StreamID: 1, EndHeaders: true})
		read()
		k := c.newest
		k.Identify(&Owner{})
		write(&s.in)
		read()
		if len(k.arrived) != len(sizes) || c.charged.unread < int64(len(all)) {
			t.Fatalf("%d messages and %d bytes have arrived", len(k.arrived), c.charged.unread)
		}
		for range sizes {
			k.Decoding(0)
			k.Sending(100)
		}
		var out bytes.Buffer
		write(&out)
		for part := range slices.Chunk(out.Bytes(), step) {
			conn.Write(part)
		}
		if s := b.Status(); s.UnsentBytes != 0 || len(k.arrived) != 0 || s.Calls != 1 {
			t.Fatalf("%+v", s)
		}
		http2.NewFramer(conn, nil).WriteRSTStream(1, 0)
		if s := b.Status(); s.ChargedBytes != connBytes || s.Calls != 0 {
			t.Fatalf("at the end: %+v", s)
		}
	})
}

func TestUnauthenticatedCallerIsNotReadAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget(1<<30, 100)
		c, conn, s := watch(b)
		f := http2.NewFramer(&s.in, nil)
		f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, EndHeaders: true})
		for part := range slices.Chunk(grpcMessage(1<<20), 16<<10) {
			f.WriteData(1, false, part)
		}
		go io.Copy(io.Discard, conn)
		synctest.Wait()
		if n := b.Status().UnreadBytes; n > 2*maxUnidentifiedBytes {
			t.Errorf("%d bytes were read", n)
		}
		c.newest.Identify(owner(1, 1))
		synctest.Wait()
		if s := b.Status(); s.UnreadBytes < 1<<20 {
			t.Errorf("with credentials: %+v", s)
		}
	})
}

// A call that is canceled at once has only a few bytes, so the charge for bytes wouldn't slow down a flood of them.
func TestCanceledCallsCostProcessorTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const calls = 1000
		_, conn, s := watch(newBudget(1<<30, 100))
		f := http2.NewFramer(&s.in, nil)
		for i := range uint32(calls) {
			f.WriteHeaders(http2.HeadersFrameParam{StreamID: 2*i + 1, EndHeaders: true})
			f.WriteRSTStream(2*i+1, http2.ErrCodeCancel)
		}

		start := time.Now() // virtual
		io.Copy(io.Discard, conn)
		want := time.Duration(float64(calls*callCost)/workShare) - workBurst
		if took := time.Since(start); took < want*9/10 {
			t.Errorf("the calls of an unauthenticated caller were read within %v, want about %v", took, want)
		}
	})
}

type counting struct {
	net.Listener
	*Budget
}

func (l counting) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.Add(conn), nil
}

// TestUnreadHTTPResponses checks responses that block their handler, and those that fit into the server's buffer.
func TestUnreadHTTPResponses(t *testing.T) {
	for _, size := range []int{10, 1 << 20} {
		b, ctx := newBudget(1<<30, 100), t.Context()
		s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Write(make([]byte, size))
		}))
		s.Listener = counting{s.Listener, b}
		s.Config.HTTP2 = &http.HTTP2Config{}
		s.Config.Protocols = &http.Protocols{}
		s.Config.Protocols.SetUnencryptedHTTP2(true)
		CountRequests(s.Config)
		s.Start()
		defer s.Close()
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", s.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		io.WriteString(conn, http2.ClientPreface)
		f := http2.NewFramer(conn, conn)
		f.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
		// GET /
		f.WriteHeaders(http2.HeadersFrameParam{
			StreamID: 1, BlockFragment: []byte("\x82\x86\x84"), EndHeaders: true, EndStream: true,
		})
		for frame, err := f.ReadFrame(); err != nil || frame.Header().Type != http2.FrameHeaders; frame, err = f.ReadFrame() {
			if err != nil {
				t.Fatal(err)
			}
		}
		for range stallSweeps {
			b.Sweep()
		}
		before := b.Status()
		b.Sweep()
		if before.UnsentBytes < int64(size) || b.Status().Closed[Stalled] != 1 {
			t.Errorf("%d bytes: %+v, and then %+v", size, before, b.Status())
		}
	}
}

func TestStalledCallMakesRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget(100<<20, 100)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		go b.Run(ctx)
		conns := []*Conn{b.Add(&script{from: "10.0.0.1"}), b.Add(&script{from: "10.0.0.1"})}
		call(conns[0], owner(1, 1)).Sending(30 << 20)
		k := call(conns[1], owner(1, 1))
		if k.TryReserve() || k.Reserve(ctx) != nil {
			t.Error("the call didn't wait, or waited in vain")
		}
		synctest.Wait() // the sweep frees the room before it has finished closing
		wantClosed(t, conns, 0)
	})
}

// TestLargeResponsesAreReserved checks that handlers can't all start on a large response before the
// first of them is counted.
func TestLargeResponsesAreReserved(t *testing.T) {
	for size, want := range map[int64]int{100 << 10: 100, 5 << 20: 4} {
		c := newBudget(100<<20, 100).Add(&script{from: "10.0.0.1"})
		call(c, owner(1, 1)).Sending(size)
		started := 0
		for range 100 {
			if call(c, owner(1, 1)).TryReserve() {
				started++
			}
		}
		if started != want {
			t.Errorf("%d handlers have started on responses of %d bytes, want %d", started, size, want)
		}
	}
}

// Stalled readers of spare responses make no call wait, and don't make the tenant short of room.
func TestSpareResponsesHaveTheirOwnAllowance(t *testing.T) {
	b := newBudget(100<<20, 100)
	c := b.Add(&script{from: "10.0.0.1"})
	stalled := 0
	for k := call(c, owner(1, 1)); k.TryReserveSpare(1 << 20); k = call(c, owner(1, 1)) {
		k.Sending(1 << 20)
		k.Unreserve()
		stalled++
	}
	must.Equal(t, stalled, 12) // half of a quarter

	call(c, owner(1, 1)).Sending(400 << 10)
	for range 40 {
		k := call(c, owner(1, 1))
		must.Equal(t, k.TryReserve(), true)
		k.Sending(400 << 10)
	}
	for range shortStallSweeps + 2 {
		b.Sweep()
	}
	must.Equal(t, b.Status().Closed[Stalled], 0)

	other := call(b.Add(&script{from: "10.0.0.2"}), owner(2, 2))
	must.Equal(t, other.TryReserveSpare(1<<20), true)
	must.OK(t, other.ChargeMemory(25<<20))
	must.Equal(t, other.TryReserveSpare(1<<20), false) // half of the node's memory is in use
}

// TestExpectedResponsesCount lets handlers learn of a large message, of which none has been sent yet.
func TestExpectedResponsesCount(t *testing.T) {
	for size, want := range map[int64]int{100 << 10: 100, 5 << 20: 5, 200 << 20: 1} {
		b := newBudget(100<<20, 100)
		c := b.Add(&script{from: "10.0.0.1"})

		building := 0
		for range 100 {
			if k := call(c, owner(1, 1)); k.TryReserve() {
				k.Expect(size)
				building++
			}
		}

		b.enforce()
		if building != want || c.isClosed() {
			t.Errorf("%d handlers build %d bytes, want %d; closed: %v", building, size, want, c.isClosed())
		}
	}
}

func TestFloodFromManyAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget(1<<30, 1<<20)
		first, _ := greet(b, "10.0.0.1")
		first.Trust()
		go func() {
			for i := range 5000 {
				go greet(b, fmt.Sprintf("10.1.%d.%d", i/250, i%250))
				time.Sleep(time.Millisecond)
			}
		}()
		time.Sleep(time.Second)
		if c, waited := greet(b, "10.0.0.1"); c.isClosed() || waited > 0 {
			t.Errorf("a familiar host waited %v", waited)
		}
		time.Sleep(2 * maxUnauthenticatedWait)
	})
}

func TestCrowdOvertakesFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget(1<<30, 1<<20)
		for i := range 2000 {
			go greet(b, fmt.Sprint("10.1.0.", i%30))
		}
		synctest.Wait()
		waits := make(chan time.Duration, 1000)
		for range cap(waits) {
			go func() {
				c, waited := greet(b, "10.0.0.1")
				time.Sleep(50 * time.Millisecond)
				call(c, owner(1, 1))
				waits <- waited
			}()
		}
		time.Sleep(2 * maxUnauthenticatedWait)
		for range cap(waits) {
			if waited := <-waits; waited > time.Second {
				t.Fatalf("a client of the crowd waited %v", waited)
			}
		}
	})
}

func TestCrowdDoesNotDisplaceItsTenant(t *testing.T) {
	b := newBudget(10<<20, 1<<20)
	established := chargedConn(b, owner(1, 1), 300<<10)
	for range 1000 {
		chargedConn(b, owner(1, 1), 50<<10)
	}
	wantClosed(t, []*Conn{established})
	if b.Status().Closed[Memory] == 0 {
		t.Error("the crowd has fitted")
	}
}

func TestHealthCheckKeepsNoRevokedConnectionInItsTenant(t *testing.T) {
	b := newBudget(1<<30, 100)
	c := b.Add(&script{from: "10.0.0.1"})
	k := call(c, &Owner{Tenant: 1, Token: 2, Valid: func() bool { return false }})
	c.mu.Lock()
	k.closeStream()
	c.begin()
	c.mu.Unlock()
	b.Sweep()
	if b.Status().OpenUnauthenticated != 1 {
		t.Error("the connection still counts for the tenant")
	}
}
