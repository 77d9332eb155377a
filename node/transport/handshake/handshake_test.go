package handshake

import (
	"bytes"
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testLog keeps what is logged.
type testLog struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *testLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

func (l *testLog) says(what string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Contains(l.b.String(), what)
}

// newLayer returns the layer of a node of a cluster.
func newLayer(t *testing.T, id string, cluster byte) *Layer {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	layer := &Layer{
		Listener: l, Advertise: "node.example.org:7072", Log: hclog.NewNullLogger(),
		Connect: func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		},
		Node: Node{
			ID: raft.ServerID(id), Cluster: func() raftfsm.ClusterID { return raftfsm.ClusterID{cluster} },
			Directory: func() members.Directory { return members.Directory{} }, Members: func() members.List { return nil },
		},
	}
	t.Cleanup(func() { layer.Close() })
	return layer
}

// serve echoes what arrives on each connection, until the layer is closed.
func serve(layer *Layer) {
	for {
		conn, err := layer.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			_, _ = io.Copy(conn, conn)
		}()
	}
}

func (l *Layer) dialLayer(id string, to *Layer) (net.Conn, error) {
	return l.Dial(Address(raft.ServerID(id), to.Listener.Addr().String()), time.Minute)
}

// TestHandshake: a connection to another node or cluster than intended is refused before Raft sees a
// byte. The error of the caller and the log of the called node say why.
func TestHandshake(t *testing.T) {
	for _, c := range []struct {
		from, to byte // clusters
		called   string
		refused  string
	}{
		{1, 1, "b", ""},
		{1, 1, "c", "node a called node c, but this is node b"},
		{1, 1, "a", "node a called node a, but this is node b"},
		{1, 2, "b", "but this node belongs to cluster 02"},
		{1, 0, "b", "but this node has no cluster yet"},
		{0, 1, "b", "but this node belongs to cluster 01"},
		{0, 0, "b", "but this node has no cluster yet"},
	} {
		from, to := newLayer(t, "a", c.from), newLayer(t, "b", c.to)
		log := &testLog{}
		to.Log = hclog.New(&hclog.LoggerOptions{Output: log})
		go serve(to)
		conn, err := from.dialLayer(c.called, to)
		if c.refused != "" {
			if err == nil || !strings.Contains(err.Error(), c.refused) {
				t.Errorf("%+v: got %v", c, err)
			}
			for deadline := time.Now().Add(time.Minute); !log.says(c.refused); <-time.After(time.Millisecond) {
				if time.Now().After(deadline) {
					t.Fatalf("%+v: the called node logged nothing", c)
				}
			}
			continue
		}
		if err != nil {
			t.Fatalf("%+v: %v", c, err)
		}
		b := make([]byte, 6)
		if _, err := conn.Write([]byte("append")); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(conn, b); err != nil || string(b) != "append" || log.says("refused a Raft connection") {
			t.Errorf("%+v: %q, %v", c, b, err)
		}
	}
}

// TestNoAddress: Dial returns an error if the address of the node isn't known.
func TestNoAddress(t *testing.T) {
	for address, want := range map[raft.ServerAddress]string{
		Address("b", ""): "the address of node b is not known", "127.0.0.1:1": "does not name a node",
	} {
		if _, err := newLayer(t, "a", 1).Dial(address, time.Minute); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", address, err)
		}
	}
}

// FuzzHello: a Hello that can be decoded is the same after encoding it again.
func FuzzHello(f *testing.F) {
	f.Add(encode(Hello{Cluster: raftfsm.ClusterID{1}, From: "a", To: "b", Known: Known{1, 2, 3}}))
	f.Add([]byte(`{"To":"` + strings.Repeat("\xff", maxMessageBytes/2) + `"}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		h, err := read[Hello](bytes.NewReader(b))
		if err != nil || len(encode(h)) > maxMessageBytes { // JSON replaces an invalid byte with three bytes
			return
		}
		if again, err := read[Hello](bytes.NewReader(encode(h))); err != nil || again != h {
			t.Errorf("%x is decoded as %+v", b, h)
		}
	})
}

// TestRefusalsAreLogged: each refused connection is one line in the log. Raft logs nothing about it.
func TestRefusalsAreLogged(t *testing.T) {
	layer, log := newLayer(t, "b", 2), &testLog{}
	layer.Log = hclog.New(&hclog.LoggerOptions{Output: log, Level: hclog.Trace})
	transport := NewTransport(layer, nil)
	refuse := func(first []byte) {
		conn, err := net.Dial("tcp", layer.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := conn.Write(first); err != nil {
			t.Fatal(err)
		}
		// The other side may have closed already, with or without a reset.
		conn.(*net.TCPConn).CloseWrite()
		io.ReadAll(conn)
	}
	hello := func(cluster byte, to raft.ServerID) []byte {
		return encode(Hello{Cluster: raftfsm.ClusterID{cluster}, From: "a", To: to})
	}
	refuse(hello(1, "b"))
	refuse(hello(2, "c"))
	refuse([]byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n"))
	refuse(nil) // a port scan
	if err := transport.Close(); err != nil {
		t.Fatal(err)
	}
	log.mu.Lock()
	defer log.mu.Unlock()
	lines := strings.Split(strings.TrimSpace(log.b.String()), "\n")
	for _, l := range lines {
		if strings.Contains(l, "ERROR") || strings.Contains(l, "decode") {
			t.Errorf("Raft logs it too: %s", l)
		}
	}
	if got := strings.Count(log.b.String(), "refused a Raft connection"); got != 4 {
		t.Errorf("%d lines, want 4:\n%s", got, log.b.String())
	}
}

// TestLayerCloses: closing a layer closes its connections of both directions. Raft reads io.EOF from
// them, not an error.
func TestLayerCloses(t *testing.T) {
	one, two := newLayer(t, "one", 1), newLayer(t, "two", 1)
	go serve(two)
	out, err := one.dialLayer("two", two)
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() {
		in, err := one.Accept()
		if err == nil {
			_, err = io.ReadFull(in, make([]byte, 1))
		}
		if err == nil {
			_, err = in.Read(make([]byte, 1))
		}
		ended <- err
	}()
	in, err := two.dialLayer("one", one)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := in.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	if err := one.Close(); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err != io.EOF {
		t.Errorf("reading from a connection that this node closed: %v, want EOF", err)
	}
	if _, err := out.Read(make([]byte, 1)); err == nil {
		t.Error("an outgoing connection is still open")
	}
	if _, err := io.ReadAll(in); err != nil && !strings.Contains(err.Error(), "reset") {
		t.Errorf("the other end: %v", err)
	}
	if _, err := one.dialLayer("two", two); err == nil {
		t.Error("a closed layer made a connection")
	}
	if got := one.Addr().String(); got != "one@node.example.org:7072" {
		t.Errorf("Raft gets the address %s", got)
	}
}

// TestOriginal checks which processes at a node's former address count as that node.
func TestOriginal(t *testing.T) {
	directory := func(registered uint64, startIDs ...members.StartID) func() members.Directory {
		return func() members.Directory {
			return members.Directory{Incarnation: 1, StartIDs: startIDs, Registered: registered}
		}
	}
	for _, c := range []struct {
		what, id  string
		cluster   byte
		directory func() members.Directory
		want      bool
	}{
		{"the original", "a", 1, directory(20, 2), true},
		{"the original after a restart", "a", 1, directory(30, 3), true},
		{"an outdated copy", "a", 1, directory(10, 1, 4), false},
		{"the starting process itself", "a", 1, directory(20, 2, 9), false},
		{"another node", "b", 1, directory(20, 2), false},
		{"a node of another cluster", "a", 2, directory(20, 2), false},
	} {
		starting, other := newLayer(t, "a", 1).Node, newLayer(t, c.id, c.cluster)
		starting.Directory = directory(20, 2)
		other.Node.Directory = c.directory
		other.Node.Recheck = func() {}
		go serve(other)
		if got := starting.Original(9, other.Listener.Addr().String(), other.Connect)(t.Context()); got != c.want {
			t.Errorf("%s: got %v, want %v", c.what, got, c.want)
		}
	}
}

// TestRestarted checks that a restart of a node ends the connections to its earlier processes, and attempts
// that hang, but no others.
func TestRestarted(t *testing.T) {
	caller := newLayer(t, "caller", 1)
	open := func(id string, startID members.StartID) net.Conn {
		called := newLayer(t, id, 1)
		called.Node.Directory = func() members.Directory { return members.Directory{StartIDs: []members.StartID{startID}} }
		go serve(called)
		conn, err := caller.dial(t.Context(), raft.ServerID(id), called.Listener.Addr().String(), time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		return conn
	}
	earlier := open("a", 1)
	current := open("a", 2)
	other := open("b", 1)
	silent, failed := newLayer(t, "a", 1), make(chan error)
	go func() {
		_, err := caller.dial(t.Context(), "a", silent.Listener.Addr().String(), time.Hour)
		failed <- err
	}()
	if _, err := silent.Accept(); err != nil {
		t.Fatal(err)
	}
	caller.Restarted("a", 2)
	if err := <-failed; err == nil {
		t.Error("a silent node has answered")
	}
	if _, err := earlier.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the connection to the earlier process: got %v, want EOF", err)
	}
	for _, conn := range []net.Conn{current, other} {
		_, _ = conn.Write([]byte{1}) // the read reports a failure
		if _, err := conn.Read(make([]byte, 1)); err != nil {
			t.Errorf("a connection to a current process: %v", err)
		}
		conn.Close()
	}
	if n := len(caller.calls.open); n > 0 {
		t.Errorf("%d calls remain", n)
	}
}
