package load

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"

	"github.com/prometheus/procfs"
)

// This file measures what topics cost in memory and at a start, for docs/how-to/sizing.md. Use make bench NAME=topics.

var (
	topicCount = flag.Int("topics", 1_000_000, "number of topics")
	topicName  = flag.String("topic-name", "dev/g%[1]d/d%[2]d/state", "format for a group of 1,000 topics and a topic")
	topicRate  = flag.Int("topic-rate", 50_000, "new topics per second; at full speed, queueing would hide stalls")
)

const tipMiB = 64

// BenchmarkManyTopics creates topics while another client measures the longest pause in publishing. Then it measures
// the memory of the nodes, and how long a follower takes to start after it was killed.
func BenchmarkManyTopics(b *testing.B) {
	for b.Loop() {
		c := startCluster(b, false, "--pprof")
		ctx := b.Context()
		n := *topicCount
		t := newTenant(b, c, "a")
		must.Get(admin.New(t.conn).ChangeSettings(ctx, admin.Settings{TopicLimit: 4*uint64(n) + 10_000}))
		longest := probe(b, newTenant(b, c, "b"))
		create(b, t, n)
		b.ReportMetric(longest().Seconds()*1000, "creating-gap-ms")
		t.settle(b)

		// Messages to a few topics now cause a snapshot of all topics on each node. The nodes then delete old files.
		longest = probe(b, newTenant(b, c, "b"))
		publish := func() { must.Get(t.publish(ctx, PublishOptions{Size: 1024, Rate: 10_000, For: 2 * time.Second})) }
		var before []string
		for _, node := range c.Nodes {
			before = append(before, snapshots(node))
		}
		for i, node := range c.Nodes {
			for snapshots(node) == before[i] {
				publish()
			}
		}
		publish()
		b.ReportMetric(longest().Seconds()*1000, "snapshot-gap-ms")
		t.settle(b)

		m := measureNodes(c)
		b.ReportMetric(m.resident/1e6, "resident-MB")
		b.ReportMetric(m.peak/1e6, "peak-MB")
		b.ReportMetric((m.resident-tipMiB<<20)/float64(n), "resident-B/topic")
		b.ReportMetric(m.live/float64(n), "live-B/topic")
		b.ReportMetric(restartFollower(b, c, t).Seconds(), "start-s")
		c.Stop()
	}
}

// create publishes one message to each of n topics.
func create(b *testing.B, t tenant, n int) {
	p, start := must.Get(t.conn.Publisher(client.PublisherOptions{})), time.Now()
	for i := range n {
		if i%100 == 0 {
			<-time.After(time.Duration(i)*time.Second/time.Duration(*topicRate) - time.Since(start))
		}
		m := client.Message{Topic: fmt.Sprintf(*topicName, i/1000, i), Payload: fmt.Appendf(nil, "%032x", rand.Uint64())}
		must.OK(b, p.PublishFunc(b.Context(), m, func(_ client.Ack, err error) {
			if err != nil {
				b.Error(err)
			}
		}))
	}
	must.OK(b, p.Close(b.Context()))
}

// probe publishes one message at a time. The result stops it, and returns the longest wait for an acknowledgement.
func probe(b *testing.B, t tenant) (stop func() time.Duration) {
	ctx, cancel := context.WithCancel(b.Context())
	p := must.Get(t.conn.Publisher(client.PublisherOptions{}))
	result := make(chan time.Duration)
	go func() {
		var longest time.Duration
		for more := true; more; more = wait.For(ctx, time.After(5*time.Millisecond)) {
			start := time.Now()
			must.Get(p.Publish(b.Context(), client.Message{Topic: t.root + "/probe"}).Wait(b.Context()))
			longest = max(longest, time.Since(start))
		}
		result <- longest
	}()
	return func() time.Duration {
		cancel()
		return <-result
	}
}

// snapshots returns the names of a node's finished snapshots.
func snapshots(n *procs.Node) string {
	return fmt.Sprint(must.Get(filepath.Glob(filepath.Join(n.Dir, "raft", "snapshots", "*[0-9]"))))
}

// nodeUsage is in bytes. Each field is the highest value among the nodes.
type nodeUsage struct{ resident, peak, live float64 }

func measureNodes(c *procs.Cluster) (m nodeUsage) {
	for _, n := range c.Nodes {
		status := must.Get(must.Get(procfs.NewProc(n.PID())).NewStatus())
		m.resident = max(m.resident, float64(status.VmRSS))
		m.peak = max(m.peak, float64(status.VmHWM))
		m.live = max(m.live, liveBytes(n))
	}
	return m
}

// restartFollower kills a follower, and returns how long it takes until it serves all messages again.
func restartFollower(b *testing.B, c *procs.Cluster, t tenant) time.Duration {
	n, last := c.Nodes[0], must.Get(admin.New(t.conn).Status(b.Context(), "")).LastSeq
	if n == must.Get(c.Leader(b.Context())) {
		n = c.Nodes[1]
	}
	must.Get(0, n.Kill())
	start := time.Now()
	must.Get(0, n.Start())
	must.Get(0, n.AwaitReady(b.Context(), last))
	return time.Since(start)
}
