package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/must"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const sharedName = "bus.test:7070"

// namedCluster has three nodes at 10.0.0.0 to 10.0.0.2, and a DNS server that rotates its answers.
type namedCluster struct {
	*fakeCluster
	dials, lookups atomic.Int64

	mu     sync.Mutex
	names  map[string][]string
	faults map[string]string // by IP address: "drops", "refuses" or "frozen"
}

func newNamedCluster(t *testing.T) *namedCluster {
	f := &namedCluster{fakeCluster: newCluster(t, 3), names: map[string][]string{}, faults: map[string]string{}}
	for i, n := range f.nodes {
		ip := fmt.Sprint("10.0.0.", i)
		f.names[n.name] = []string{ip}
		f.names["bus.test"] = append(f.names["bus.test"], ip)
	}
	return f
}

func (f *namedCluster) lookUp(_ context.Context, host string) ([]string, error) {
	f.lookups.Add(1)
	f.mu.Lock()
	defer f.mu.Unlock()

	ips := f.names[host]
	if len(ips) == 0 {
		return nil, errors.New("no such host")
	}
	f.names[host] = slices.Concat(ips[len(ips)-1:], ips[:len(ips)-1])
	return ips, nil
}

func (f *namedCluster) dial(ctx context.Context, _, address string) (net.Conn, error) {
	f.dials.Add(1)
	remote, err := net.ResolveTCPAddr("tcp", address)
	must.Do(err)
	f.mu.Lock()
	fault := f.faults[remote.IP.String()]
	f.mu.Unlock()

	switch fault {
	case "drops":
		<-ctx.Done()
		return nil, ctx.Err()
	case "refuses":
		return nil, errors.New("connection refused")
	case "frozen":
		conn, _ := net.Pipe()
		return conn, nil
	}
	conn, err := f.nodes[remote.IP.To4()[3]].listener.DialContext(ctx)
	return connTo{conn, remote}, err
}

type connTo struct {
	net.Conn
	remote net.Addr
}

func (c connTo) RemoteAddr() net.Addr { return c.remote }

// client returns a client that knows only the shared name.
func (f *namedCluster) client(t *testing.T, o Options) *Client {
	c, err := Dial([]string{sharedName}, secured(o))
	must.OK(t, err)
	t.Cleanup(func() { c.Close() })
	c.nodes.system = system{lookUp: f.lookUp, dial: f.dial}
	return c
}

// TestNameWithOneHealthyAddress has a name whose last address is the only one that works.
func TestNameWithOneHealthyAddress(t *testing.T) {
	for _, fault := range []string{"drops", "refuses", "frozen"} {
		for _, onNode := range []string{"", sharedName} {
			t.Run(fault+" "+onNode, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f := newNamedCluster(t)
					f.faults["10.0.0.0"], f.faults["10.0.0.1"] = fault, fault
					c := f.client(t, Options{Nodes: GivenOnly})

					limit := 2 * connectGrace
					if fault == "frozen" && onNode == "" {
						limit = (firstHedge + laterHedge) * 3 / 2
					}
					for _, allowed := range []time.Duration{limit, 0} { // the second call knows where to go
						began := time.Now()
						st, err := statusOf(c, onNode)
						must.OK(t, err)
						if took := time.Since(began); st.NodeId != "node2" || took > allowed {
							t.Errorf("%s has answered after %v, want node2 within %v", st.NodeId, took, allowed)
						}
					}

					if got := c.Addresses(); !slices.Equal(got, []string{sharedName}) {
						t.Errorf("got the addresses %v, want only the given one", got)
					}
					if got := c.nodes.inTurn(); !slices.Equal(got, []string{sharedName}) {
						t.Errorf("a download would try %v, want the name once", got)
					}
					if got := len(c.nodes.all()); got != 3 {
						t.Errorf("got %d nodes, want one for each IP address", got)
					}
				})
			})
		}
	}
}

// TestNameWithNodesThatRefuseCalls: a node that isn't ready can't check tokens, so it refuses even a status.
func TestNameWithNodesThatRefuseCalls(t *testing.T) {
	for _, refusing := range []int{2, 3} {
		inBubble(t, fmt.Sprint(refusing, " of 3"), func(t *testing.T) {
			f := newNamedCluster(t)
			for _, n := range f.nodes[:refusing] {
				n.onStatus = func(*api.GetStatusResponse) error { return status.Error(codes.Unavailable, "not ready") }
			}

			_, err := statusOf(f.client(t, Options{Nodes: GivenOnly}), sharedName)
			if wantError := refusing == len(f.nodes); (err != nil) != wantError {
				t.Errorf("got the error %v", err)
			}
			for _, n := range f.nodes {
				must.Equal(t, n.asked.Load(), 1)
			}
		})
	}
}

func TestNameWithoutHealthyAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNamedCluster(t)
		for _, ip := range f.names["bus.test"] {
			f.faults[ip] = "refuses"
		}

		for _, onNode := range []string{"", sharedName} {
			_, err := statusOf(f.client(t, Options{}), onNode)
			if text := fmt.Sprint(err); !strings.Contains(text, sharedName) || !strings.Contains(text, "refused") {
				t.Errorf("got %v, want the name and the reason", err)
			}
		}
	})
}

// TestNameGetsOtherAddresses replaces the addresses of a name, as a rolling restart in Kubernetes does.
func TestNameGetsOtherAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNamedCluster(t)
		f.names["bus.test"] = []string{"10.0.0.0", "10.0.0.1"}
		c := f.client(t, Options{Nodes: GivenOnly})
		_, err := statusOf(c, "")
		must.OK(t, err)

		f.mu.Lock()
		f.names["bus.test"] = []string{"10.0.0.2"}
		f.mu.Unlock()
		f.nodes[0].stop()
		if st, err := statusOf(c, ""); st.GetNodeId() != "node2" {
			t.Errorf("got %v and %v, want the node at the new address", st, err)
		}
	})
}

// TestSparesRestWhileNameWorks keeps a host with IPv4 and IPv6 from getting two connections of each client.
func TestSparesRestWhileNameWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNamedCluster(t)
		c := f.client(t, Options{})
		for range 50 {
			_, err := c.nodes.next(t.Context(), c.nodes.streamRoute())
			must.OK(t, err)
		}
		if got := f.dials.Load(); got != 1 {
			t.Errorf("the client has dialed %d times, want once", got)
		}
	})
}

func TestClientSpreadsFromOneName(t *testing.T) {
	for _, c := range []struct {
		advertised       string
		members, lookups int
	}{
		{advertised: "10.0.0.%d:7070", members: 3},
		{advertised: "node%d:7070", members: 3, lookups: 1},
		// The name leads to a proxy:
		{advertised: "10.0.1.%d:7070"},
		{advertised: "node%d:7080"},
		{advertised: "internal%d:7070", lookups: 1},
	} {
		t.Run(c.advertised, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newNamedCluster(t)
				for i, n := range f.nodes {
					m := &api.MemberStatus{NodeId: n.name, ApiAddress: fmt.Sprintf(c.advertised, i), Gossip: "alive"}
					f.members = append(f.members, m)
				}
				s := f.client(t, Options{}).nodes
				s.learn(s.all()[0])
				if c.members > 0 {
					s.learn(s.all()[0]) // it remembers the member, and needs no further lookup
				}

				var preferred []string
				for _, n := range s.all() {
					if !n.fallback && n.member != sharedName {
						preferred = append(preferred, n.member)
					}
				}
				if len(preferred) != c.members {
					t.Errorf("the client spreads over %v, want %d members", preferred, c.members)
				}
				if got := int(f.lookups.Load()) - 1; got != c.lookups {
					t.Errorf("got %d lookups of advertised names, want %d", got, c.lookups)
				}
			})
		})
	}
}

func TestAdvertisedNameNeedsNoSecondLookup(t *testing.T) {
	f := newNamedCluster(t)
	f.members = []*api.MemberStatus{{NodeId: "node0", ApiAddress: sharedName}}
	s := f.client(t, Options{}).nodes
	s.learn(s.all()[0])
	if got := f.lookups.Load(); got != 1 {
		t.Errorf("got %d lookups, want only that of the connection", got)
	}
}

// TestOnlyNamesAreLookedUp also covers a program with its own dialer, whose names may mean nothing to DNS.
func TestOnlyNamesAreLookedUp(t *testing.T) {
	for _, address := range []string{"10.0.0.1:7070", "[::1]:7070", "dns:///bus.test:7070", "unix:socket"} {
		if parseHostName(address) != nil {
			t.Errorf("%s counts as a host name", address)
		}
	}

	f := newNamedCluster(t)
	f.members = []*api.MemberStatus{{NodeId: "node0", ApiAddress: "node0:7070"}}
	dial := func(ctx context.Context, _ string) (net.Conn, error) { return f.dial(ctx, "tcp", "10.0.0.0:7070") }
	s := dialWith(t, dial, Options{}, sharedName).nodes
	s.system.lookUp = f.lookUp
	s.learn(s.all()[0])
	if got := f.lookups.Load(); got != 0 {
		t.Errorf("got %d lookups, want none", got)
	}
}
