package load

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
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

// This file measures the memory of idle subscribers, for docs/how-to/sizing.md. Use make bench NAME=idle-memory.

var (
	subscribers   = flag.Int("subscribers", 10_000, "idle subscribers per node")
	perConnection = flag.Int("per-connection", 1000, "idle subscribers that share a connection")
)

// subscribeIdle opens n subscriptions on each node, which nothing matches. The result closes them. The benchmark fails
// if one of them ends earlier, or gets a message.
func subscribeIdle(b *testing.B, nodes []*procs.Node, token string, n, perConnection int) (stop func()) {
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

func residentBytes(n *procs.Node) float64 {
	return float64(must.Get(must.Get(procfs.NewProc(n.PID())).Stat()).ResidentMemory())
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
					before := residentBytes(node[0])
					defer subscribeIdle(b, node, token, n, perConnection)()
					after := residentBytes(node[0])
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
