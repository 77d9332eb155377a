package load

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"sync"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/jepsen/procs"

	"github.com/prometheus/procfs"
	"golang.org/x/sync/errgroup"
)

// The benchmarks in this file put many subscribers on real three-node clusters. They need Linux. Use
// -benchtime 1x for one round.

var (
	subscribers   = flag.Int("subscribers", 10_000, "idle subscribers per node")
	perConnection = flag.Int("per-connection", 1000, "idle subscribers that share a connection")
)

// idleSpan is the length of a measurement. Each idle subscriber gets its position at least once in this time.
const idleSpan = 5 * time.Second

// sleep opens n subscriptions on each node. Nothing matches them, although they share a partition with the messages of
// tenant "a". The result closes them. The benchmark fails if one of them ends earlier, or gets a message.
func sleep(b *testing.B, nodes []*procs.Node, token string, n, perConnection int) (stop func()) {
	var conns []*client.Client
	var sleepers sync.WaitGroup
	var g errgroup.Group
	g.SetLimit(32)
	for _, node := range nodes {
		o := must.Get(node.ClientOptions())
		o.Token, o.Nodes = token, client.GivenOnly
		for i := range n {
			if i%perConnection == 0 {
				conns = append(conns, must.Get(client.Dial([]string{node.API}, o)))
			}
			conn := conns[len(conns)-1]
			g.Go(func() error {
				s, err := conn.Subscribe(b.Context(), client.SubscribeOptions{
					Filters: []string{fmt.Sprintf("a/new/idle%d/**", i)}, From: client.Tip(),
				})
				if err == nil {
					sleepers.Go(func() {
						if _, err := s.Next(b.Context()); !errors.Is(err, client.ErrClosed) {
							b.Errorf("an idle subscription returned: %v", err)
						}
					})
				}
				return err
			})
		}
	}
	must.Get(0, g.Wait())
	<-time.After(time.Second)
	return func() {
		for _, conn := range conns {
			conn.Close()
		}
		sleepers.Wait()
	}
}

// usage returns the CPU seconds and the resident bytes of the nodes together.
func usage(nodes []*procs.Node) (cpu, resident float64) {
	for _, n := range nodes {
		stat := must.Get(must.Get(procfs.NewProc(n.PID())).Stat())
		cpu, resident = cpu+stat.CPUTime(), resident+float64(stat.ResidentMemory())
	}
	return cpu, resident
}

// BenchmarkIdleSubscribers compares publishing with 10 and with many idle subscribers per node. It measures
// acknowledgements and CPU time while nothing matches. Then it measures delivery to one more subscriber, which
// wants 10 % of the messages.
func BenchmarkIdleSubscribers(b *testing.B) {
	c := startCluster(b, false)
	ctx := b.Context()
	s := samples{}
	t := newTenant(b, c, "a", "")
	must.Get(t.publish(ctx, PublishOptions{Size: 128, Messages: 10_000}))
	measure := func(idle int) map[string]float64 {
		defer sleep(b, c.Nodes, "", idle, *perConnection)()
		out := map[string]float64{}
		for _, rate := range []int{500, 5000} {
			before, _ := usage(c.Nodes)
			r := must.Get(t.publish(ctx, PublishOptions{Size: 128, Rate: rate, For: idleSpan}))
			after, _ := usage(c.Nodes)
			out[fmt.Sprint(rate, "-cores")] = (after - before) / r.Seconds
			out[fmt.Sprint(rate, "-ack-ms")] = r.Latency.P50 * 1000
			out[fmt.Sprint(rate, "-delivery-ms")] = t.delivery(b, rate).P50 * 1000
		}
		return out
	}
	for b.Loop() {
		few, many := measure(10), measure(*subscribers)
		for unit := range few {
			s.add(unit, few[unit])
			s.add(unit+"-many/few", many[unit]/few[unit])
		}
	}
	s.report(b)
}

// delivery publishes at a rate, and returns how long a subscriber waits for the messages of every tenth subtree.
func (t tenant) delivery(b *testing.B, rate int) *Latency {
	const span = 2 * time.Second
	o := SubscribeOptions{Subscribers: 1, For: span, Progress: func(int) {}}
	for i := 0; i < subtrees; i += 10 {
		o.Filters = append(o.Filters, fmt.Sprintf("%s/new/%02d/**", t.root, i))
	}
	delivered := make(chan *Report)
	go func() { delivered <- must.Get(Subscribe(b.Context(), t.conn, o)) }()
	must.Get(t.publish(b.Context(), PublishOptions{Size: 128, Rate: rate, For: span}))
	return (<-delivered).Latency
}

// BenchmarkIdleMemory measures a node's memory per idle subscriber. With TLS, the subscribers use a token.
func BenchmarkIdleMemory(b *testing.B) {
	for _, secure := range []bool{false, true} {
		b.Run(fmt.Sprint("tls=", secure), func(b *testing.B) {
			s := samples{}
			for b.Loop() {
				c, token := startCluster(b, secure, "--pprof"), ""
				if secure {
					_, secret, err := c.CreateToken(b.Context(), "a/**")
					token = must.Get(secret, err)
				}
				measure := func(name string, node []*procs.Node, n, perConnection int) {
					live := liveBytes(node[0])
					_, before := usage(node)
					defer sleep(b, node, token, n, perConnection)()
					_, after := usage(node)
					s.add(name+"-resident-KiB", (after-before)/1024/float64(n))
					s.add(name+"-live-KiB", (liveBytes(node[0])-live)/1024/float64(n))
				}
				measure("shared", c.Nodes[:1], *subscribers, *perConnection)
				measure("own", c.Nodes[1:2], *subscribers/4, 1)
				c.Stop()
			}
			s.report(b)
		})
	}
}

// liveBytes returns the size of a node's heap and stacks without garbage.
func liveBytes(n *procs.Node) (sum float64) {
	transport := &http.Transport{TLSClientConfig: must.Get(n.ClientOptions()).TLS, DisableKeepAlives: true}
	scheme := "http://"
	if transport.TLSClientConfig != nil {
		scheme = "https://"
	}
	var profile []byte
	for range 2 { // the second collection empties the pools
		r := must.Get((&http.Client{Transport: transport}).Get(scheme + n.HTTP + "/debug/pprof/heap?gc=1&debug=1"))
		profile = must.Get(io.ReadAll(r.Body))
		r.Body.Close()
	}
	for _, name := range []string{"HeapAlloc", "Stack"} {
		sum += must.Get(strconv.ParseFloat(string(regexp.MustCompile(`# ` + name + ` = (\d+)`).FindSubmatch(profile)[1]), 64))
	}
	return sum
}

// publishApart publishes 500 messages per second, and returns after the first second. It uses another process, because
// in this one, the publisher would wait for thousands of other goroutines.
func publishApart(b *testing.B, c *procs.Cluster) (stop func() *Latency) {
	leader, out := must.Get(c.Leader(b.Context())), new(bytes.Buffer)
	cmd := exec.CommandContext(b.Context(), leader.Binary, "bench", "publish", "--addr", leader.API, "--rate", "500",
		"--for", "1h", "--json")
	cmd.Stdout, cmd.Stderr = out, os.Stderr
	must.Get(0, cmd.Start())
	<-time.After(time.Second)
	return func() *Latency {
		var r Report
		must.Get(0, cmd.Process.Signal(os.Interrupt))
		must.Get(0, cmd.Wait())
		must.Get(0, json.Unmarshal(out.Bytes(), &r))
		return r.Latency
	}
}
