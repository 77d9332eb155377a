package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/wait"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

// grayCluster has nodes that can be silent, busy or without a leader, and one client with default options.
type grayCluster struct {
	*network
	client *Client

	silent     sync.Map     // has the names of the nodes, and the connections, from which nothing arrives
	newest     atomic.Value // the last connection
	queue      atomic.Int64 // how long each GetProducer takes
	leaderless atomic.Bool
	pings      atomic.Int64
	attempts   atomic.Int64 // of GetProducer
}

func newGrayCluster(t *testing.T, nodes int) *grayCluster {
	g := &grayCluster{network: newNetwork(t, nodes, 0)}
	var addresses []string
	for i, n := range g.cluster.nodes {
		n.stop()
		n.options = []grpc.ServerOption{grpc.UnaryInterceptor(g.intercept), grpc.UnknownServiceHandler(g.answerPing)}
		n.start()
		addresses = append(addresses, g.cluster.members[i].ApiAddress)
	}

	g.client = dialWith(t, g.dial, Options{OnWait: func(Wait) {}}, addresses...)
	return g
}

func (g *grayCluster) answerPing(_ any, s grpc.ServerStream) error {
	g.pings.Add(1)
	return s.SendMsg(&api.GetStatusRequest{}) // any empty message
}

func (g *grayCluster) intercept(
	ctx context.Context, q any, call *grpc.UnaryServerInfo, serve grpc.UnaryHandler,
) (any, error) {
	if call.FullMethod == api.Stream_GetProducer_FullMethodName {
		g.attempts.Add(1)
		wait.Sleep(ctx, time.Duration(g.queue.Load()))
		if g.leaderless.Load() {
			return nil, api.Error(codes.Unavailable, "UNAVAILABLE", "no leader", nil)
		}
	}
	return serve(ctx, q)
}

func (g *grayCluster) dial(ctx context.Context, name string) (net.Conn, error) {
	conn, err := g.connect(ctx, name)
	if err != nil {
		return nil, err
	}
	c := &grayConn{Conn: conn, cluster: g, node: name}
	c.open, c.close = context.WithCancel(context.Background())
	g.newest.Store(c)
	return c, nil
}

type grayConn struct {
	net.Conn
	cluster *grayCluster
	node    string
	open    context.Context
	close   context.CancelFunc
}

func (c *grayConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	for {
		_, frozen := c.cluster.silent.Load(c.node)
		_, dead := c.cluster.silent.Load(c)
		if !frozen && !dead {
			return n, err
		}
		if !wait.Sleep(c.open, 50*time.Millisecond) {
			return 0, net.ErrClosed
		}
	}
}

func (c *grayConn) Close() error {
	c.close()
	return c.Conn.Close()
}

// node returns the name of the node that serves the next call.
func (g *grayCluster) node(t *testing.T) string {
	t.Helper()
	st, err := statusOf(g.client, "")
	if err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	return st.NodeId
}

func (g *grayCluster) call(ctx context.Context) error {
	_, err := api.NewStreamClient(g.client.Conn()).GetProducer(ctx, &api.GetProducerRequest{ProducerId: make([]byte, 16)})
	return err
}

// succeedsWithin repeats an operation with a deadline until it succeeds, and checks how long that takes.
func succeedsWithin(t *testing.T, limit, deadline time.Duration, do func(context.Context) error) {
	t.Helper()
	for begin := time.Now(); ; {
		limited, cancel := context.WithTimeout(ctx, deadline)
		err := do(limited)
		cancel()
		if took := time.Since(begin); took > limit {
			t.Fatalf("got %v after %v, want success within %v", err, took, limit)
		}
		if err == nil {
			return
		}
	}
}

func TestSilentNode(t *testing.T) {
	type operation = func(context.Context) error
	all := SubscribeOptions{Filters: []string{"**"}, From: Tip()}

	for name, prepare := range map[string]func(*testing.T, *grayCluster) operation{
		"call": func(_ *testing.T, g *grayCluster) operation { return g.call },
		"list": func(_ *testing.T, g *grayCluster) operation {
			return func(ctx context.Context) (err error) {
				for _, err = range g.client.Topics(ctx) {
				}
				return err
			}
		},
		"subscribe": func(_ *testing.T, g *grayCluster) operation {
			return func(ctx context.Context) error {
				g.client.nodes.streams.Store(0) // each attempt prefers the same node
				_, err := g.client.Subscribe(ctx, all)
				return err
			}
		},
		"slot of a large group": func(_ *testing.T, g *grayCluster) operation { // it opens a further connection
			slot := all
			slot.slot = &api.Slot{Count: 64}
			return func(ctx context.Context) error {
				g.client.nodes.streams.Store(0)
				s, err := g.client.Subscribe(ctx, slot)
				if err == nil {
					s.Close()
				}
				synctest.Wait()
				return err
			}
		},
		"receive": func(t *testing.T, g *grayCluster) operation {
			s := subscribe(t, g.client, all)
			return func(ctx context.Context) error {
				g.cluster.fill(1)
				_, err := s.Next(ctx)
				return err
			}
		},
		"publish": func(t *testing.T, g *grayCluster) operation {
			p := publisher(t, g.client, PublisherOptions{})
			return func(ctx context.Context) error {
				_, err := p.Publish(ctx, Message{Topic: "a"}).Wait(ctx)
				return err
			}
		},
	} {
		for _, deadline := range []time.Duration{100 * time.Millisecond, 3 * time.Second, time.Minute} {
			inBubble(t, fmt.Sprint(name, "/", deadline), func(t *testing.T) {
				g := newGrayCluster(t, 3)
				first, do := g.node(t), prepare(t, g)
				succeedsWithin(t, 0, deadline, do)

				g.silent.Store(first, true)
				succeedsWithin(t, 3100*time.Millisecond, deadline, do)
				for range 6 { // the client stays away
					time.Sleep(5 * time.Second)
					succeedsWithin(t, 0, deadline, do)
				}

				g.silent.Clear()
				time.Sleep(2 * forgetFailureAfter)
				g.node(t) // starts a probe
				if got := g.node(t); got != first {
					t.Errorf("the client uses %s, want it back at %s", got, first)
				}
			})
		}
	}
}

// TestSilentNodeAfterAnOutage pauses the client's own network first. That looks like a slow node, so each step of the
// rule takes 9 s longer. If a call has given up just before the ping is due, the ping waits for the next call.
func TestSilentNodeAfterAnOutage(t *testing.T) {
	for deadline, limit := range map[time.Duration]time.Duration{
		3 * time.Second: 34 * time.Second,
		time.Hour:       31 * time.Second,
	} {
		inBubble(t, deadline.String(), func(t *testing.T) {
			g := newGrayCluster(t, 3)
			first := g.node(t)
			for _, n := range g.cluster.nodes {
				g.silent.Store(n.name, true)
			}
			time.AfterFunc(7*time.Second, g.silent.Clear)
			succeedsWithin(t, 8*time.Second, time.Hour, g.call)
			synctest.Wait()

			g.silent.Store(first, true)
			succeedsWithin(t, limit, deadline, g.call)
		})
	}
}

// TestBacklogIsNoSignOfLife makes a call while a slow subscriber reads what the node has sent before it froze.
func TestBacklogIsNoSignOfLife(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrayCluster(t, 3)
		first := g.node(t)
		s := subscribe(t, g.client, SubscribeOptions{Filters: []string{"**"}, From: Tip()})
		for range 100 {
			g.cluster.fill(1)
			synctest.Wait()
		}

		go func() {
			for wait.Sleep(t.Context(), 500*time.Millisecond) {
				_, _ = s.Next(t.Context())
			}
		}()
		g.silent.Store(first, true)
		succeedsWithin(t, 3100*time.Millisecond, time.Minute, g.call)
	})
}

// TestProxyLimitsStreams opens one stream more than a connection allows. That call must not wait forever.
func TestProxyLimitsStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrayCluster(t, 1)
		proxy := g.cluster.nodes[0]
		proxy.stop()
		proxy.options = append(proxy.options, grpc.MaxConcurrentStreams(1))
		proxy.start()

		c := dialWith(t, g.dial, Options{Nodes: GivenOnly, OnWait: func(Wait) {}}, g.cluster.members[0].ApiAddress)
		subscribe(t, c, SubscribeOptions{Filters: []string{"**"}, From: Tip()})

		limited, cancel := context.WithTimeout(ctx, 5*time.Minute)
		defer cancel()
		var err error
		for _, err = range c.Topics(limited) {
		}
		if !errors.Is(err, ErrUnavailable) || limited.Err() != nil {
			t.Errorf("got %v, want ErrUnavailable before the deadline", err)
		}
	})
}

// TestClientStays has the delays that aren't the fault of one silent node.
func TestClientStays(t *testing.T) {
	inBubble(t, "in a long queue", func(t *testing.T) {
		g := newGrayCluster(t, 3)
		g.queue.Store(int64(time.Minute))
		succeedsWithin(t, time.Minute, time.Hour, g.call)
		if dials, _ := g.totals(); dials != 1 || g.attempts.Load() != 1 {
			t.Errorf("%d connections and %d attempts, want one of each", dials, g.attempts.Load())
		}
		if pings := g.pings.Load(); pings > 10 {
			t.Errorf("%d pings in a minute, want at most 10", pings)
		}
	})

	inBubble(t, "with a node that was slow before", func(t *testing.T) {
		g := newGrayCluster(t, 3)
		for name := range g.queues {
			g.queues[name] = 900 * time.Millisecond
		}
		g.silent.Store(g.node(t), true)
		time.AfterFunc(5*time.Second, g.silent.Clear)

		succeedsWithin(t, 6*time.Second, time.Hour, g.call)
		if dials, _ := g.totals(); dials != 1 {
			t.Errorf("%d connections, want 1", dials)
		}
	})

	inBubble(t, "with tiny deadlines", func(t *testing.T) {
		g := newGrayCluster(t, 3)
		g.queue.Store(int64(time.Second))
		for range 100 {
			limited, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
			if err := g.call(limited); err != nil && !errors.Is(err, context.DeadlineExceeded) {
				t.Fatal(err)
			}
			cancel()
		}
		if dials, _ := g.totals(); dials != 1 {
			t.Errorf("%d connections, want 1", dials)
		}
	})

	inBubble(t, "while its own network pauses", func(t *testing.T) {
		g := newGrayCluster(t, 3)
		first := g.node(t)
		for _, n := range g.cluster.nodes {
			g.silent.Store(n.name, true)
		}
		time.AfterFunc(8*time.Second, g.silent.Clear)

		succeedsWithin(t, 9*time.Second, time.Hour, g.call)
		time.Sleep(time.Second)
		if _, open := g.totals(); open != 1 || g.attempts.Load() != 1 || g.node(t) != first {
			t.Errorf("%d connections and %d attempts, want one of each, at %s", open, g.attempts.Load(), first)
		}
	})
}

func TestDeadConnectionToTheOnlyNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrayCluster(t, 1)
		g.node(t)
		g.silent.Store(g.newest.Load(), true)
		succeedsWithin(t, 11*time.Second, time.Second, g.call)
	})
}

// TestSilentLeader: a follower's client has connections to all nodes, but doesn't fail over to the silent leader.
func TestSilentLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrayCluster(t, 3)
		own := g.node(t)
		var leader string
		for _, address := range g.client.Addresses() {
			st, err := api.NewStreamClient(g.client.Conn()).GetStatus(ctx, &api.GetStatusRequest{}, OnNode(address))
			if err != nil {
				t.Fatal(err)
			}
			if st.NodeId != own {
				leader = st.NodeId
			}
		}

		g.silent.Store(leader, true)
		g.leaderless.Store(true)
		time.AfterFunc(time.Second, func() { g.leaderless.Store(false) })
		succeedsWithin(t, 2*time.Second, time.Hour, g.call)
	})
}

func TestIdleClientSendsNoPings(t *testing.T) {
	for _, keepAlive := range []time.Duration{0, 3500 * time.Millisecond} {
		inBubble(t, keepAlive.String(), func(t *testing.T) {
			g := newGrayCluster(t, 1)
			g.cluster.nodes[0].keepAlive = keepAlive
			if err := firstCalls["publish"](g.client, nil); err != nil {
				t.Fatal(err)
			}

			s := subscribe(t, g.client, SubscribeOptions{Filters: []string{"**"}, From: Tip()})
			minute, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			if _, err := s.Next(minute); !errors.Is(err, context.DeadlineExceeded) || g.pings.Load() != 0 {
				t.Errorf("got %v and %d pings", err, g.pings.Load())
			}
		})
	}
}
