package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"

	"google.golang.org/grpc"
)

// dialFirst connects a client to the first node alone. The network has the nodes of these
// clusters, and machines that never answer.
func dialFirst(t *testing.T, o Options, clusters ...*fakeCluster) *Client {
	t.Helper()
	o.DialOptions = append(o.DialOptions,
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			for _, c := range clusters {
				for _, n := range c.nodes {
					if n.name == address {
						if n.down.Load() {
							return nil, errors.New("connection refused")
						}
						return n.listener.DialContext(ctx)
					}
				}
			}
			<-ctx.Done()
			return nil, ctx.Err()
		}))
	cl, err := Dial([]string{"passthrough:///" + clusters[0].nodes[0].name}, secured(o))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := cl.Close(); err != nil {
			t.Error(err)
		}
	})
	return cl
}

func member(id, address string) *api.MemberStatus {
	return &api.MemberStatus{NodeId: id, ApiAddress: "passthrough:///" + address}
}

// TestOneAddressIsEnough: a client that was given one node continues on the others when that one ends.
func TestOneAddressIsEnough(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.members = []*api.MemberStatus{member("node0", "elsewhere"), member("node1", "node1"), member("node2", "node2")}
		cl := dialFirst(t, Options{}, c)
		p := publisher(t, cl, PublisherOptions{})
		s, err := cl.Subscribe(ctx, SubscribeOptions{Filters: []string{"a"}})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		for i := range 6 {
			if i%2 == 1 {
				time.Sleep(time.Second)
				c.nodes[i/2].stop()
			}
			if i == 5 { // the last one has ended: the first one serves again
				c.nodes[0].start()
			}
			begin := time.Now()
			want := fmt.Sprint("message ", i)
			if _, err := p.Publish(ctx, Message{Topic: "a", Payload: []byte(want)}).Wait(ctx); err != nil {
				t.Fatal(err)
			}
			if m, err := s.Next(ctx); err != nil || string(m.Payload) != want {
				t.Fatalf("%q, %v; want %q", m.Payload, err, want)
			}
			if took := time.Since(begin); took > 2*time.Second {
				t.Errorf("message %d took %v", i, took)
			}
		}
		if got := len(cl.Addresses()); got != 1 {
			t.Errorf("%d addresses are listed as given", got)
		}
	})
}

// TestMembersOutOfReach: members whose addresses can't be reached, or belong to another node or cluster now,
// change neither where a client publishes nor how soon it continues when its node is back.
func TestMembersOutOfReach(t *testing.T) {
	wait := func(t *testing.T, nodes NodeChoice) (took time.Duration) {
		synctest.Test(t, func(t *testing.T) {
			c, other := newCluster(t, 1), newCluster(t, 2)
			other.id = "c2"
			other.nodes[0].name, other.nodes[1].name = "other0", "node1"
			c.members = []*api.MemberStatus{
				member("node0", "10.0.0.1"), member("node1", "node1"), member("node2", "10.0.0.3"), member("node3", "node0"),
			}
			cl := dialFirst(t, Options{Nodes: nodes}, c, other)
			p := publisher(t, cl, PublisherOptions{})
			for i := range 20 {
				time.Sleep(time.Second)
				c.nodes[0].stop()
				r := p.Publish(ctx, Message{Topic: "a", Payload: []byte("x")})
				time.Sleep(time.Duration(i) * 300 * time.Millisecond)
				c.nodes[0].start()
				begin := time.Now()
				if _, err := r.Wait(ctx); err != nil {
					t.Fatal(err)
				}
				took = max(took, time.Since(begin))
			}
			if got := len(c.payloads()); got != 20 || len(other.payloads()) > 0 {
				t.Errorf("%d messages are stored, and %d in another cluster", got, len(other.payloads()))
			}
		})
		return took
	}
	// Backoffs have jitter, so a run without members can be faster than usual.
	with, without := wait(t, AllNodes), max(wait(t, GivenOnly), backoffMax*3/2)
	if with > without+connectGrace {
		t.Errorf("going on takes %v, and %v without members", with, without)
	}
}

// TestCallOutlastsMembersOutOfReach: while the given address is down, no failure of a learned one ends a call.
func TestCallOutlastsMembersOutOfReach(t *testing.T) {
	for name, failure := range map[string]string{
		"refused":    "connection refused",
		"unknown CA": "tls: failed to verify certificate: x509: certificate signed by unknown authority",
		"other name": "tls: failed to verify certificate: x509: certificate is valid for n1, not node1",
	} {
		inBubble(t, name, func(t *testing.T) {
			w := newNetwork(t, 2, 0)
			dial := func(ctx context.Context, address string) (net.Conn, error) {
				if address == "proxy" {
					return w.connect(ctx, "node0")
				}
				return nil, errors.New(failure)
			}
			c := dialWith(t, dial, Options{}, "passthrough:///proxy")
			if _, err := statusOf(c, ""); err != nil {
				t.Fatal(err)
			}

			w.cluster.nodes[0].stop()
			restart := time.AfterFunc(3*time.Second, w.cluster.nodes[0].start)
			defer restart.Stop()
			if _, err := statusOf(c, ""); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestFirstContact: wrong addresses cause an error after the ConnectTimeout. Once a node has answered, the
// client waits for nodes.
func TestFirstContact(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].stop()
		calls := map[string]func(*Client) error{
			"publish": func(cl *Client) error {
				_, err := publisher(t, cl, PublisherOptions{}).Publish(ctx, Message{Topic: "a"}).Wait(ctx)
				return err
			},
			"subscribe": func(cl *Client) error {
				_, err := cl.Subscribe(ctx, SubscribeOptions{Filters: []string{"a"}})
				return err
			},
		}
		for name, call := range calls {
			begin := time.Now()
			err := call(c.dial(t, Options{ConnectTimeout: defaultConnectTimeout}))
			if took := time.Since(begin); took < defaultConnectTimeout || took > 2*defaultConnectTimeout {
				t.Errorf("%s: failed after %v", name, took)
			}
			if !errors.Is(err, ErrUnavailable) || !strings.Contains(err.Error(), "node0") ||
				!strings.Contains(err.Error(), "refused") || !strings.Contains(err.Error(), "7070") {
				t.Errorf("%s: %v", name, err)
			}
			if name == "publish" && !errors.Is(err, ErrUnpublished) {
				t.Errorf("it was sent nowhere: %v", err)
			}
		}
		c.nodes[0].start()
		known := c.dial(t, Options{ConnectTimeout: defaultConnectTimeout})
		p := publisher(t, known, PublisherOptions{})
		if _, err := p.Publish(ctx, Message{Topic: "a"}).Wait(ctx); err != nil {
			t.Fatal(err)
		}
		patient := publisher(t, c.dial(t, Options{ConnectTimeout: -1}), PublisherOptions{})
		c.nodes[0].stop()
		results := []*Result{p.Publish(ctx, Message{Topic: "a"}), patient.Publish(ctx, Message{Topic: "a"})}
		time.Sleep(time.Minute)
		c.nodes[0].start()
		for _, r := range results {
			if _, err := r.Wait(ctx); err != nil {
				t.Error(err)
			}
		}
	})
}

// TestOnlyAddressHangs: calls that wait for the members at the same time all end with their context.
func TestOnlyAddressHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hang := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		cl, err := Dial([]string{"passthrough:///off"}, Options{DialOptions: []grpc.DialOption{hang}})
		if err != nil {
			t.Fatal(err)
		}
		defer cl.Close()
		go cl.Get(ctx, "a", GetOptions{})
		synctest.Wait()
		short, cancel := context.WithTimeout(ctx, time.Millisecond)
		defer cancel()
		begin := time.Now()
		_, err = cl.Get(short, "a", GetOptions{})
		if !errors.Is(err, context.DeadlineExceeded) || time.Since(begin) > time.Millisecond {
			t.Errorf("got %v after %v", err, time.Since(begin))
		}
	})
}
