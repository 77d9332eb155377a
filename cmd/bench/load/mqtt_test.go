package load

import (
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/jepsen/devices"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
	"chorale/node/mqtt/packet"

	"golang.org/x/sync/errgroup"
)

var (
	sessionCount  = flag.Int("sessions", 10_000, "for the benchmarks of MQTT sessions: the number of clients")
	retainedCount = flag.Int("retained", 1_000_000, "for BenchmarkMQTTRetained: the number of retained messages")
)

func startBroker(b *testing.B) *procs.Cluster {
	flags := []string{"--tip-size", "64MiB", "--election-timeout", "1s", "--pprof"}
	return procstest.Start(b, procstest.Options{Binary: program(b), MQTT: true, Flags: flags})
}

// dialMQTT connects a client with a persistent session and a will.
func dialMQTT(b *testing.B, n *procs.Node, id string) (*devices.Conn, *packet.Connack, error) {
	raw, err := new(net.Dialer).DialContext(b.Context(), "tcp", n.MQTT)
	if err != nil {
		return nil, nil, err
	}
	if err := raw.SetDeadline(time.Now().Add(5 * time.Minute)); err != nil {
		return nil, nil, err
	}
	return devices.Connect(b.Context(), raw, &packet.Connect{
		Version: packet.V311, ClientID: id, KeepAlive: 600,
		Will: &packet.Will{Topic: "status/" + id, Payload: []byte("offline"), QoS: 1},
	})
}

// fleet is a set of MQTT clients. Each has a persistent session with a subscription to its own subtree.
type fleet struct {
	b     *testing.B
	nodes []*procs.Node
	conns []*devices.Conn
}

// each calls f for the number of each client, with a limit on the calls at one time.
func (c *fleet) each(limit int, f func(i int) error) {
	var g errgroup.Group
	g.SetLimit(limit)
	for i := range c.conns {
		g.Go(func() error { return f(i) })
	}
	if err := g.Wait(); err != nil {
		c.b.Fatal(err)
	}
}

func newFleet(b *testing.B, nodes []*procs.Node) *fleet {
	c := &fleet{b: b, nodes: nodes, conns: make([]*devices.Conn, *sessionCount)}
	c.each(128, func(i int) (err error) {
		c.conns[i], _, err = dialMQTT(b, nodes[i%len(nodes)], fmt.Sprint("d", i))
		if err != nil {
			return err
		}
		filter := packet.Subscription{Filter: fmt.Sprintf("commands/d%d/#", i), QoS: 1}
		if err := c.conns[i].Send(&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{filter}}); err != nil {
			return err
		}
		_, err = devices.Expect[*packet.Suback](c.conns[i])
		return err
	})
	return c
}

// command publishes one message for each client.
func (c *fleet) command(t tenant, payload string) {
	p := must.Get(t.conn.Publisher(client.PublisherOptions{}))
	for i := range c.conns {
		m := client.Message{Topic: fmt.Sprintf("commands/d%d/do", i), Payload: []byte(payload)}
		must.Get(0, p.PublishFunc(c.b.Context(), m, func(client.Ack, error) {})) // Close returns the error
	}
	must.Get(0, p.Close(c.b.Context()))
}

// receive waits until a client gets the message with this payload. It acknowledges all messages.
func (c *fleet) receive(i int, payload string) error {
	for {
		m, err := devices.Expect[*packet.Publish](c.conns[i])
		if err == nil {
			err = c.conns[i].Send(&packet.Ack{Kind: packet.TypePuback, ID: m.ID})
		}
		if err != nil || string(m.Payload) == payload {
			return err
		}
	}
}

// leave disconnects all clients, and waits until the nodes have closed their connections.
func (c *fleet) leave() {
	c.each(128, func(i int) error {
		defer c.conns[i].Close()
		err := c.conns[i].Send(&packet.Disconnect{})
		if err == nil {
			_, err = io.Copy(io.Discard, c.conns[i])
		}
		return err
	})
}

// BenchmarkMQTTResume measures how long it takes until all clients have resumed their sessions, each on another node
// than before. All connect at the same moment. A client is done when it has the message that it missed. If a node
// refuses a client, the client tries again after a second.
func BenchmarkMQTTResume(b *testing.B) {
	cluster := startBroker(b)
	t, c, s := newTenant(b, cluster, "", ""), newFleet(b, cluster.Nodes), samples{}
	for round := 1; b.Loop(); round++ {
		c.leave()
		missed := fmt.Sprint("round ", round)
		c.command(t, missed)
		t.settle(b)
		before, _ := usage(c.nodes)
		retries := make([]int, len(c.conns))
		start := time.Now()
		c.each(-1, func(i int) (err error) {
			var ack *packet.Connack
			for ; retries[i] < 60; retries[i]++ {
				c.conns[i], ack, err = dialMQTT(b, c.nodes[(i+round)%len(c.nodes)], fmt.Sprint("d", i))
				if err == nil {
					break
				}
				<-time.After(time.Second)
			}
			if err != nil || !ack.SessionPresent {
				return fmt.Errorf("client %d has not resumed its session: %v", i, err)
			}
			return c.receive(i, missed)
		})
		s.add("s-until-all", time.Since(start).Seconds())
		after, _ := usage(c.nodes)
		s.add("cpu-s", after-before)
		s.add("refused-clients", float64(len(slices.DeleteFunc(retries, func(n int) bool { return n == 0 }))))
	}
	s.report(b)
	c.leave()
}

// BenchmarkMQTTIdle measures the memory and the processor time that idle connections take on all three nodes together.
// Each has a will and a subscription, and has received a message. The figures include the replicas of the sessions, but
// not the kernel's memory for the sockets. It needs Linux.
func BenchmarkMQTTIdle(b *testing.B) {
	const span = 5 * time.Second
	for b.Loop() {
		cluster := startBroker(b)
		t := newTenant(b, cluster, "", "")
		(&fleet{b: b, conns: make([]*devices.Conn, *sessionCount)}).command(t, "creates the topics")
		t.settle(b)
		liveBefore := allLiveBytes(cluster)
		_, residentBefore := usage(cluster.Nodes)

		c := newFleet(b, cluster.Nodes)
		c.command(t, "hello")
		c.each(128, func(i int) error { return c.receive(i, "hello") })
		<-time.After(2 * span) // until the nodes have saved the positions
		live := allLiveBytes(cluster)
		before, _ := usage(cluster.Nodes)
		<-time.After(span)
		after, resident := usage(cluster.Nodes)
		b.ReportMetric((live-liveBefore)/1024/float64(len(c.conns)), "live-KiB/conn")
		b.ReportMetric((resident-residentBefore)/1024/float64(len(c.conns)), "resident-KiB/conn")
		b.ReportMetric((after-before)/span.Seconds(), "cores")
		c.leave()
		cluster.Stop()
	}
}

func allLiveBytes(c *procs.Cluster) (sum float64) {
	for _, n := range c.Nodes {
		sum += liveBytes(n)
	}
	return sum
}

// BenchmarkMQTTRetained measures the time from a SUBSCRIBE to the last retained message of a random subtree with ten
// topics. The clients are new, persistent and already connected, and take turns at the nodes. Use -benchtime 300x.
func BenchmarkMQTTRetained(b *testing.B) {
	const perSubtree = 10
	cluster := startBroker(b)
	t := newTenant(b, cluster, "", "")
	must.Get(admin.New(t.conn).ChangeSettings(b.Context(), admin.Settings{TopicLimit: uint64(2**retainedCount + 10_000)}))
	subtrees := *retainedCount / perSubtree
	retain(b, cluster, subtrees, perSubtree)
	t.settle(b)

	rng := rand.New(rand.NewPCG(1, 0))
	var took []time.Duration
	for i := 0; b.Loop(); i++ {
		conn, _, err := dialMQTT(b, cluster.Nodes[i%len(cluster.Nodes)], fmt.Sprint("reader", i))
		must.Get(0, err)
		filter := packet.Subscription{Filter: fmt.Sprintf("state/d%d/#", rng.IntN(subtrees)), QoS: 1}
		start := time.Now()
		must.Get(0, conn.Send(&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{filter}}))
		for left := perSubtree; left > 0; {
			if m, ok := must.Get(conn.Receive()).(*packet.Publish); ok && m.Retain {
				left--
			}
		}
		took = append(took, time.Since(start))
		must.Get(0, conn.Send(&packet.Disconnect{}))
		must.Get(io.Copy(io.Discard, conn))
		conn.Close()
	}
	slices.Sort(took)
	b.ReportMetric(took[len(took)/2].Seconds()*1000, "p50-ms")
	b.ReportMetric(took[len(took)*99/100].Seconds()*1000, "p99-ms")
}

// retain publishes a retained message to each topic, through MQTT. The messages of one subtree end up far from each
// other in the stream.
func retain(b *testing.B, c *procs.Cluster, subtrees, perSubtree int) {
	const window = 500
	conn, _, err := dialMQTT(b, must.Get(c.Leader(b.Context())), "writer")
	must.Get(0, err)
	defer conn.Close()
	var unsent []packet.Packet
	for i, total := 0, subtrees*perSubtree; i < total; i++ {
		unsent = append(unsent, &packet.Publish{
			QoS: 1, ID: uint16(1 + len(unsent)), Retain: true, Payload: fmt.Appendf(nil, `{"value": %d}`, i),
			Topic: fmt.Sprintf("state/d%d/s%d", i%subtrees, i/subtrees),
		})
		if len(unsent) == window || i == total-1 {
			must.Get(0, conn.Send(unsent...))
			for range unsent {
				must.Get(devices.Expect[*packet.Ack](conn))
			}
			unsent = nil
		}
	}
}
