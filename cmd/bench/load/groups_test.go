package load

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"

	"golang.org/x/sync/errgroup"
)

var (
	groupCount  = flag.Int("groups", 10_000, "for BenchmarkIdleGroups: the number of groups")
	groupTopics = flag.Int("group-topics", 100, "for BenchmarkIdleGroups: the topics of each group")
	groupSpan   = flag.Duration("group-span", 20*time.Second, "for BenchmarkIdleGroups: the length of a measurement")
)

const scrapeEvery = 15 * time.Second

// BenchmarkIdleGroups measures a publisher with 500 messages per second, and the processor time of the nodes, while
// their metrics are scraped. It compares a cluster without groups to the same cluster with plain idle subscriptions,
// with idle groups, and with an idle member in each group. Each group has its own subtree. It needs Linux.
//
// The cluster without groups is measured first and last, and the ratios refer to the mean. last/first shows the noise.
func BenchmarkIdleGroups(b *testing.B) {
	for b.Loop() {
		c, ctx, n := startCluster(b, false), b.Context(), *groupCount
		t := newTenant(b, c, "a", "")
		must.Get(admin.New(t.conn).ChangeSettings(ctx, admin.Settings{TopicLimit: uint64(n**groupTopics) + 10_000}))
		p := must.Get(t.conn.Publisher(client.PublisherOptions{}))
		for i := range n * *groupTopics {
			m := client.Message{Topic: fmt.Sprintf("dev/g%d/d%d", i / *groupTopics, i)}
			must.Get(0, p.PublishFunc(ctx, m, func(client.Ack, error) {})) // Close returns the error
		}
		must.Get(0, p.Close(ctx))
		publishApart(b, c)() // creates the publisher's topics
		t.settle(b)

		first := measureBeside(b, c, "none")
		stop := sleep(b, c.Nodes, "", (n+len(c.Nodes)-1)/len(c.Nodes), *perConnection)
		results := map[string]besideResult{"subscriptions": measureBeside(b, c, "subscriptions")}
		stop()
		eachGroup(func(i int) error {
			_, err := t.conn.CreateGroup(ctx, client.GroupOptions{
				Name: groupName(i), Filters: []string{fmt.Sprintf("dev/g%d/**", i)}, From: client.Tip(),
			})
			return err
		})
		awaitMetric(b, c, fmt.Sprintf("\nchorale_groups %d\n", n))
		<-time.After(*groupSpan / 2) // for the first measurement of each group
		results["groups"] = measureBeside(b, c, "groups")
		stop = joinGroups(b, c)
		results["members"] = measureBeside(b, c, "members")
		stop()
		eachGroup(func(i int) error {
			_, err := t.conn.DeleteGroup(ctx, groupName(i))
			return err
		})
		t.settle(b)
		last := measureBeside(b, c, "none")

		for unit := range first {
			b.ReportMetric(last[unit]/first[unit], unit+"-last/first")
			for name, r := range results {
				b.ReportMetric(2*r[unit]/(first[unit]+last[unit]), unit+"-"+name+"/none")
			}
		}
		c.Stop()
	}
}

func groupName(i int) string { return fmt.Sprint("idle/", i) }

// eachGroup runs a function for the number of each group, many at a time.
func eachGroup(f func(i int) error) {
	var g errgroup.Group
	g.SetLimit(128)
	for i := range *groupCount {
		g.Go(func() error { return f(i) })
	}
	must.Get(0, g.Wait())
}

// joinGroups gives each group a member, and returns when all have subscribed. The result ends the members.
func joinGroups(b *testing.B, c *procs.Cluster) (stop func()) {
	conns := make([]*client.Client, max(*groupCount / *perConnection, len(c.Nodes)))
	for i := range conns {
		node := c.Nodes[i%len(c.Nodes)]
		o := must.Get(node.ClientOptions())
		o.Nodes = client.GivenOnly
		conns[i] = must.Get(client.Dial([]string{node.API}, o))
	}
	ctx, cancel := context.WithCancel(b.Context())
	var members sync.WaitGroup
	var leases atomic.Int64
	eachGroup(func(i int) error {
		subscribed := make(chan struct{})
		report := sync.OnceFunc(func() { close(subscribed) })
		members.Go(func() {
			defer report()
			o := client.GroupOptions{Name: groupName(i)}
			if err := conns[i%len(conns)].JoinGroup(ctx, o, func(ctx context.Context, lease *client.Lease) error {
				leases.Add(1)
				s, err := lease.Subscribe(ctx, client.SubscribeOptions{})
				if err != nil {
					return err
				}
				defer s.Close()
				report()
				_, err = s.Next(ctx)
				return err
			}); err != nil || ctx.Err() == nil {
				b.Errorf("an idle member has ended: %v", err)
			}
		})
		<-subscribed
		return nil
	})
	<-time.After(*groupSpan / 4)
	return func() {
		if n := leases.Load(); n != int64(*groupCount) {
			b.Errorf("%d members have taken %d leases", *groupCount, n)
		}
		cancel()
		members.Wait()
		for _, conn := range conns {
			conn.Close()
		}
	}
}

// besideResult has the figures of one measurement, by name.
type besideResult map[string]float64

// measureBeside publishes for the time of -group-span. It scrapes all nodes at the start, and then every scrapeEvery.
func measureBeside(b *testing.B, c *procs.Cluster, name string) besideResult {
	stop := publishApart(b, c)
	ctx, cancel := context.WithTimeout(b.Context(), *groupSpan)
	defer cancel()
	before, _ := usage(c.Nodes)
	start := time.Now()
	for more := true; more; more = wait.For(ctx, time.After(scrapeEvery)) {
		scrape(c)
	}
	after, resident := usage(c.Nodes)
	cores := (after - before) / time.Since(start).Seconds()
	l := stop()
	b.Logf("%-13s p50 %.3f ms, p99 %.3f ms, %.3f cores, %.0f MB resident", name, l.P50*1000, l.P99*1000, cores,
		resident/1e6)
	return besideResult{"p50": l.P50, "p99": l.P99, "cpu": cores}
}

// scrape returns the metrics of all nodes.
func scrape(c *procs.Cluster) (all []byte) {
	for _, n := range c.Nodes {
		r := must.Get(http.Get("http://" + n.HTTP + "/metrics"))
		all = append(all, must.Get(io.ReadAll(r.Body))...)
		r.Body.Close()
	}
	return all
}

func awaitMetric(b *testing.B, c *procs.Cluster, line string) {
	ctx, cancel := context.WithTimeout(b.Context(), time.Minute)
	defer cancel()
	if !wait.Until(ctx, time.Second, func() bool { return bytes.Contains(scrape(c), []byte(line)) }) {
		b.Fatalf("no node reports %q", line)
	}
}
