package client

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/wait"

	"google.golang.org/grpc"
)

// network connects clients to a fake cluster, and delays them as an overloaded node does.
type network struct {
	cluster *fakeCluster
	full    time.Time                // until then, the listen backlogs drop all attempts to connect
	queues  map[string]time.Duration // by node: how long an accepted connection waits for its handshake

	mu    sync.Mutex
	dials int
	open  map[string]int // by node
}

func newNetwork(t *testing.T, nodes int, queue time.Duration) *network {
	w := &network{cluster: filled(t, nodes, 1), queues: map[string]time.Duration{}, open: map[string]int{}}
	for _, n := range w.cluster.nodes {
		n.stop()
		n.socketBytes = 4096 // or a crowd would need a gigabyte
		n.start()
		w.queues[n.name] = queue

		m := member(n.name, n.name)
		m.Voter, m.Gossip = true, "alive"
		w.cluster.members = append(w.cluster.members, m)
	}
	return w
}

// client returns a client that knows the addresses of the first nodes.
func (w *network) client(t *testing.T, nodes int, o Options) *Client {
	var addresses []string
	for _, m := range w.cluster.members[:nodes] {
		addresses = append(addresses, m.ApiAddress)
	}
	return dialWith(t, w.connect, o, addresses...)
}

type dialer = func(context.Context, string) (net.Conn, error)

func dialWith(t *testing.T, dial dialer, o Options, addresses ...string) *Client {
	o.DialOptions = append(o.DialOptions, grpc.WithContextDialer(dial))
	c, err := Dial(addresses, secured(o))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func (w *network) connect(ctx context.Context, address string) (net.Conn, error) {
	w.mu.Lock()
	w.dials++
	w.mu.Unlock()

	if time.Now().Before(w.full) {
		<-ctx.Done()
		return nil, ctx.Err()
	}

	for _, n := range w.cluster.nodes {
		if n.name != address || n.down.Load() {
			continue
		}
		conn, err := n.listener.DialContext(ctx)
		if err != nil {
			return nil, err
		}

		w.count(address, 1)
		queued, leave := context.WithTimeout(context.Background(), w.queues[address])
		return queuedConn{conn, queued, sync.OnceFunc(func() { leave(); w.count(address, -1) })}, nil
	}
	return nil, errors.New("connection refused")
}

// count changes the number of a node's open connections, and returns it.
func (w *network) count(node string, change int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.open[node] += change
	return w.open[node]
}

func (w *network) totals() (dials, open int) {
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.open {
		open += n
	}
	return w.dials, open
}

// queuedConn receives nothing while it is queued.
type queuedConn struct {
	net.Conn
	queued  context.Context
	onClose func()
}

func (c queuedConn) Read(b []byte) (int, error) {
	<-c.queued.Done()
	return c.Conn.Read(b)
}

func (c queuedConn) Close() error {
	defer c.onClose()
	return c.Conn.Close()
}

func firstMessage(c *Client, onWait func(Wait)) error {
	s, err := c.Subscribe(ctx, SubscribeOptions{Filters: []string{"**"}, OnWait: onWait})
	if err == nil {
		_, err = s.Next(ctx)
	}
	return err
}

// firstCalls are the ways in which a program can begin.
var firstCalls = map[string]func(c *Client, onWait func(Wait)) error{
	"subscribe": firstMessage,
	"publish": func(c *Client, onWait func(Wait)) error {
		p, err := c.Publisher(PublisherOptions{OnWait: onWait})
		if err == nil {
			_, err = p.Publish(ctx, Message{Topic: "a"}).Wait(ctx)
		}
		return err
	},
	"ask": func(c *Client, _ func(Wait)) error {
		_, err := statusOf(c, "")
		return err
	},
}

// TestBusyNodes: a new client waits, says so, keeps its place in the queue, and ends up with one connection.
func TestBusyNodes(t *testing.T) {
	for _, test := range []struct {
		name          string
		nodes, killed int
		queue         time.Duration
		maxDials      int
	}{
		{name: "one node", nodes: 1, queue: 25 * time.Second, maxDials: 1},
		{name: "short queues", nodes: 3, queue: 900 * time.Millisecond, maxDials: 1},
		{name: "medium queues", nodes: 3, queue: 5 * time.Second, maxDials: 2},
		{name: "long queues", nodes: 3, queue: 25 * time.Second, maxDials: 3},
		{name: "a killed node", nodes: 3, killed: 1, queue: 25 * time.Second, maxDials: 7},
	} {
		for name, call := range firstCalls {
			inBubble(t, test.name+"/"+name, func(t *testing.T) {
				w, log := newNetwork(t, test.nodes, test.queue), new(waitLog)
				for _, n := range w.cluster.nodes[:test.killed] {
					n.stop()
				}

				begin := time.Now()
				if err := call(w.client(t, test.nodes, Options{}), log.hear); err != nil || time.Since(begin) != test.queue {
					t.Fatalf("got %v after %v, want success after %v", err, time.Since(begin), test.queue)
				}
				if dials, open := w.totals(); dials > test.maxDials || open != 1 {
					t.Errorf("%d attempts and %d open connections, want at most %d and 1", dials, open, test.maxDials)
				}

				mustReport := name != "ask" && test.queue >= 5*time.Second
				if told := strings.Join(log.take(t), "\n"); mustReport && !strings.Contains(told, "busy") {
					t.Errorf("OnWait heard %q", told)
				}
			})
		}
	}
}

func TestFullListenBacklog(t *testing.T) {
	for name, call := range firstCalls {
		inBubble(t, name, func(t *testing.T) {
			w := newNetwork(t, 3, 20*time.Second)
			w.full = time.Now().Add(20 * time.Second)
			if err := call(w.client(t, 3, Options{}), nil); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestSlowClient: in a busy process, a connection can complete between a failure and the decision to give up.
func TestSlowClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork(t, 1, 0)
		slowly := func(ctx context.Context, address string) (net.Conn, error) {
			time.Sleep(2500 * time.Millisecond)
			return w.connect(ctx, address)
		}
		c := dialWith(t, slowly, Options{ConnectTimeout: time.Second}, "passthrough:///node0")
		if err := firstMessage(c, func(Wait) { time.Sleep(time.Second) }); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute)
	})
}

// TestStarvedProcess: a process with thousands of new clients takes seconds to notice that TCP has connected.
func TestStarvedProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork(t, 1, 0)
		slowly := func(ctx context.Context, address string) (net.Conn, error) {
			time.Sleep(10 * time.Second)
			return w.connect(ctx, address)
		}
		if err := firstMessage(dialWith(t, slowly, Options{}, "passthrough:///node0"), nil); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute)
	})
}

// TestSlowOpening: a node that completes the handshake, and then doesn't answer, isn't a wrong address either.
func TestSlowOpening(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, until := newNetwork(t, 2, 0), time.Now().Add(time.Minute)
		w.cluster.nodes[1].stop()
		w.cluster.nodes[0].onFrame = func(*api.SubscribeResponse) error {
			time.Sleep(time.Until(until))
			return nil
		}
		if err := firstMessage(w.client(t, 2, Options{}), nil); err != nil {
			t.Error(err)
		}
	})
}

func TestWrongAddresses(t *testing.T) {
	// otherProtocol is a distant server that doesn't speak gRPC.
	otherProtocol := func(greeting string) dialer {
		return func(ctx context.Context, _ string) (net.Conn, error) {
			conn, server := net.Pipe()
			go io.Copy(io.Discard, server)
			go func() {
				wait.Sleep(ctx, 2*connectGrace)
				io.WriteString(server, greeting)
				server.Close()
			}()
			return conn, nil
		}
	}
	refuse := func(context.Context, string) (net.Conn, error) { return nil, errors.New("connection refused") }
	drop := func(ctx context.Context, _ string) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}

	for _, test := range []struct {
		name    string
		dial    dialer
		options Options
		want    error
		within  time.Duration
	}{
		{"refused", refuse, Options{}, ErrUnavailable, 7 * time.Second},
		{"closed", otherProtocol(""), Options{}, ErrUnavailable, 7 * time.Second},
		{"no TLS", otherProtocol("HTTP/1.1 400"), Options{TLS: new(tls.Config)}, ErrTLS, 7 * time.Second},
		{"dropped", drop, Options{}, ErrUnavailable, 33 * time.Second},
		{"dropped, with a limit", drop, Options{ConnectTimeout: time.Second}, ErrUnavailable, 4 * time.Second},
	} {
		for name, call := range firstCalls {
			inBubble(t, test.name+"/"+name, func(t *testing.T) {
				begin := time.Now()
				err := call(dialWith(t, test.dial, test.options, "a:1", "b:1", "c:1"), nil)
				if took := time.Since(begin); !errors.Is(err, test.want) || took > test.within {
					t.Errorf("got %v after %v", err, took)
				}
			})
		}
	}
}

// TestFrozenNode: clients go to another node. If there is none, a call without OnWait doesn't wait for ever.
func TestFrozenNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork(t, 2, 0)
		w.queues["node0"] = time.Hour
		for range 20 {
			begin := time.Now()
			if err := firstMessage(w.client(t, 2, Options{}), nil); err != nil || time.Since(begin) > 3*time.Second {
				t.Fatalf("got %v after %v", err, time.Since(begin))
			}
		}

		begin := time.Now()
		_, err := statusOf(w.client(t, 1, Options{}), "")
		if took := time.Since(begin); !errors.Is(err, ErrUnavailable) || took > 121*time.Second {
			t.Errorf("got %v after %v", err, took)
		}
	})
}

// TestCrowdSpreads: clients with the same addresses spread over the nodes, and so do the clients of a killed node.
func TestCrowdSpreads(t *testing.T) {
	const crowd, queue = 300, 500 * time.Millisecond
	for _, test := range []struct {
		name      string
		addresses int
		nodes     NodeChoice
	}{{"all addresses", 3, AllNodes}, {"one address", 1, AllNodes}, {"given first", 1, GivenFirst}} {
		inBubble(t, test.name, func(t *testing.T) {
			w := newNetwork(t, 3, 0)
			w.queues["node0"] = queue
			for range crowd {
				go firstMessage(w.client(t, test.addresses, Options{Nodes: test.nodes}), nil)
			}
			time.Sleep(2 * queue)

			one, two := w.count("node1", 0), w.count("node2", 0)
			if test.nodes == AllNodes && min(crowd-one-two, one, two) < crowd/6 {
				t.Errorf("the nodes have %d, %d and %d clients", crowd-one-two, one, two)
			}

			w.cluster.nodes[0].stop()
			dials, open := w.totals() // no time passes, so the failover has no pause
			one, two = w.count("node1", 0)-one, w.count("node2", 0)-two
			if open != crowd || min(one, two) < (one+two)/5 {
				t.Errorf("the other nodes got %d and %d connections, and have %d", one, two, open)
			}

			time.Sleep(5 * time.Second)
			if later, _ := w.totals(); later != dials {
				t.Errorf("clients that have a node made %d attempts to connect", later-dials)
			}
		})
	}
}

// TestOutage: clients notice the end of a short outage soon, and try less often during a long one.
func TestOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork(t, 1, 0)
		c, n := w.client(t, 1, Options{}), w.cluster.nodes[0]
		for range 50 { // their failures must not add up
			if err := firstMessage(c, nil); err != nil {
				t.Fatal(err)
			}
		}

		n.stop()
		time.Sleep(time.Second)
		n.start()
		time.Sleep(backoffMax * 5 / 4)
		if _, open := w.totals(); open != 1 {
			t.Errorf("%d connections after a short outage", open)
		}

		n.stop()
		time.Sleep(20 * time.Second)
		before, _ := w.totals()
		time.Sleep(time.Minute)
		if after, _ := w.totals(); after-before > 41 {
			t.Errorf("%d attempts to connect in a minute", after-before)
		}
	})
}

// TestStoppingNodeCompletesCalls: a refused attempt to connect doesn't end the calls on the previous connection.
func TestStoppingNodeCompletesCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork(t, 1, 0)
		c := w.client(t, 1, Options{GiveUpAfter: -1})
		s := subscribe(t, c, SubscribeOptions{Filters: []string{"last"}})

		go w.cluster.nodes[0].server.GracefulStop()
		synctest.Wait()
		if _, err := statusOf(c, ""); !errors.Is(err, ErrUnavailable) {
			t.Fatalf("a new call got %v", err)
		}
		synctest.Wait()

		w.cluster.store("last", "")
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if _, err := s.Next(short); err != nil {
			t.Error(err)
		}
		c.Close()
		synctest.Wait()
	})
}

// TestNewClientQueuesOnce: a client that had to pass over its best node keeps the connection that it got instead.
// The ranking is random, so it takes many clients to meet each order and each delay.
func TestNewClientQueuesOnce(t *testing.T) {
	const queue = 25 * time.Second
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork(t, 3, queue)
		w.cluster.nodes[0].stop()

		for range 150 {
			begin, c := time.Now(), w.client(t, 3, Options{})
			if err := firstMessage(c, func(Wait) {}); err != nil || time.Since(begin) >= 2*queue {
				t.Fatalf("got %v after %v, with a queue of %v", err, time.Since(begin), queue)
			}
			c.Close()
		}
	})
}
