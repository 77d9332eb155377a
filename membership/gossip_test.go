package membership

import (
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"
)

func start(t *testing.T, id string, startID uint64, seeds ...string) *Gossip {
	g, err := Start(Config{
		ID: id, Bind: "127.0.0.1:0", Meta: Meta{StartID: startID}, Seeds: seeds,
		Conflict: func() {}, Log: hclog.NewNullLogger(),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { g.Close() })
	return g
}

// TestSilentSeeds checks that a seed which doesn't answer doesn't delay the others.
func TestSilentSeeds(t *testing.T) {
	var seeds []string
	var listeners []net.Listener
	for range 3 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		seeds, listeners = append(seeds, l.Addr().String()), append(listeners, l)
	}
	g := start(t, "n1", 1, seeds...)
	var contact sync.WaitGroup
	defer contact.Wait()
	contact.Go(func() { g.contact(t.Context()) })
	var conns []net.Conn
	for _, l := range listeners {
		c, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		conns = append(conns, c)
	}
	for i, c := range conns {
		c.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
		if _, err := io.ReadAll(c); err == nil {
			t.Errorf("the node gave up seed %d before it had contacted all others", i)
		}
	}
}

// TestWrongSeed checks that a node warns once about a seed, unless it has just started or has found another node.
func TestWrongSeed(t *testing.T) {
	for name, c := range map[string]struct {
		age   time.Duration
		found bool
		want  int
	}{
		"starting":  {-time.Hour, false, 0},
		"alone":     {silentWait, false, 1},
		"not alone": {silentWait, true, 0},
	} {
		var log strings.Builder
		g := start(t, "n1", 1, "127.0.0.1:1")
		g.config.Log = hclog.New(&hclog.LoggerOptions{Output: &log})
		g.started = g.started.Add(-c.age)
		if c.found {
			g.members["n2"] = Member{ID: "n2"}
		}

		g.contact(t.Context())
		g.contact(t.Context())
		if got := log.String(); strings.Count(got, "7073 by default") != c.want || strings.Count(got, "\n") != c.want {
			t.Errorf("%s: got %q, want %d lines", name, got, c.want)
		}
	}
}

// TestNewAddressIsSaved checks that a node saves the new address of another one, while gossip still has
// the old one as alive.
func TestNewAddressIsSaved(t *testing.T) {
	g := start(t, "n1", 1)
	var moved *Gossip
	for startID := range uint64(2) {
		moved = start(t, "n2", 2+startID, g.Address())
		changed := g.Changed()
		moved.contact(t.Context())
		<-changed
		moved.Close()
	}
	if got := g.known(); !slices.Contains(got, moved.Address()) {
		t.Errorf("got %v, want %s among them", got, moved.Address())
	}
}

// TestSameIDInAnotherCluster checks that a process of another cluster doesn't count as a member that has moved.
func TestSameIDInAnotherCluster(t *testing.T) {
	g, ours, theirs := start(t, "n1", 1), [16]byte{1}, [16]byte{2}
	if err := g.Update(Meta{StartID: 1, Cluster: ours}); err != nil {
		t.Fatal(err)
	}
	for i, step := range []struct{ seen, want Meta }{
		{Meta{StartID: 2}, Meta{StartID: 2}},
		{Meta{StartID: 2, Cluster: theirs}, Meta{}},
		{Meta{StartID: 3}, Meta{StartID: 3}},
		{Meta{StartID: 3, Cluster: ours}, Meta{StartID: 3, Cluster: ours}},
		{Meta{StartID: 3}, Meta{StartID: 3, Cluster: ours}},
		{Meta{StartID: 2, Cluster: theirs}, Meta{StartID: 3, Cluster: ours}},
	} {
		meta, err := step.seen.Encode()
		delegate{g}.NotifyConflict(&memberlist.Node{Name: "n2"}, &memberlist.Node{Name: "n2", Meta: meta})
		if got, _ := g.Moved("n2"); err != nil || got.Meta != step.want {
			t.Errorf("step %d: got %+v, %v", i, got.Meta, err)
		}
	}
}

// TestOwnNameIsLoopback checks that a node doesn't advertise a loopback address because its host's name
// resolves to one, unless it only listens there.
func TestOwnNameIsLoopback(t *testing.T) {
	for _, c := range []struct{ advertise, ip, bind, want string }{
		{"a.example.org:1", "127.0.1.1", "10.0.0.1", "10.0.0.1"},
		{"a.example.org:1", "10.0.0.2", "0.0.0.0", "10.0.0.2"},
		{"a.example.org:1", "127.0.1.1", "127.0.0.1", "127.0.1.1"},
		{"127.0.1.1:1", "127.0.1.1", "10.0.0.1", "127.0.1.1"},
		{"localhost:1", "127.0.0.1", "0.0.0.0", "127.0.0.1"},
	} {
		if got := (Config{Advertise: c.advertise}).outward(c.ip, c.bind); got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

// TestForgetReused checks that an address belongs to the living node that uses it, not to a dead one that
// had it before.
func TestForgetReused(t *testing.T) {
	at := func(state, host string) Member {
		return Member{State: state, Meta: Meta{API: host + ":1", HTTP: host + ":2", Raft: host + ":3"}}
	}
	members := map[string]Member{
		"moved": at("alive", "b"), "dead": at("dead", "b"), "left": at("left", "self"), "away": at("dead", "c"),
	}
	forgetReused(members, at("alive", "self").Meta)
	for id, want := range map[string]string{"moved": "b:3", "dead": "", "left": "", "away": "c:3"} {
		if got := members[id].Raft; got != want {
			t.Errorf("%s has the address %q, want %q", id, got, want)
		}
	}
}

// TestAdvertisedAddress checks that an IPv4 address is advertised in 4 bytes, and an IPv6 address in 16.
func TestAdvertisedAddress(t *testing.T) {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	tr := &transport{tcp: listener}
	for ip, size := range map[string]int{"192.0.2.1": net.IPv4len, "2001:db8::1": net.IPv6len} {
		got, port, err := tr.FinalAdvertiseAddr(ip, 7000)
		if err != nil || got.String() != ip || len(got) != size || port != 7000 {
			t.Errorf("%s: got %v in %d bytes, port %d, error %v", ip, got, len(got), port, err)
		}
	}
}

// TestRefusedWhileRunning checks that gossip lists a refused process only until it ends.
func TestRefusedWhileRunning(t *testing.T) {
	g := start(t, "n1", 1)
	meta, err := Meta{StartID: 2, Refusal: "removed"}.Encode()
	if err != nil {
		t.Fatal(err)
	}
	process := &memberlist.Node{Name: "n2/2", Meta: meta}

	delegate{g}.NotifyJoin(process)
	if got := g.Refused(); len(got) != 1 || got[0].ID != "n2" {
		t.Errorf("while it runs: got %+v, want n2", got)
	}

	delegate{g}.NotifyLeave(process)
	if got := g.Refused(); len(got) > 0 {
		t.Errorf("after it has ended: got %+v, want none", got)
	}
}
