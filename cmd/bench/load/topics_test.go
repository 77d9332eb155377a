package load

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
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

// The benchmarks in this file put many topics on real three-node clusters with a tip of 64 MiB. They need Linux:
//
//	go test ./cmd/bench/load -run '^$' -bench ManyTopics -benchtime 1x -timeout 0 -topics 10000000
//	go test ./cmd/bench/load -run '^$' -bench RandomNames -benchtime 1x -timeout 0 -topics 1000000

var (
	topicName = flag.String("topic-name", "dev/g%[1]d/d%[2]d/state",
		"for BenchmarkManyTopics: format for a group of 1,000 topics and a topic")
	topicRate = flag.Int("topic-rate", 50_000, "new topics per second; at full speed, queueing would hide stalls")
)

const tipMiB = 64

// BenchmarkManyTopics creates topics while another client measures the longest pause in publishing. Then it measures
// the memory of the nodes, and how long a follower takes to start after it was killed.
func BenchmarkManyTopics(b *testing.B) {
	for b.Loop() {
		c := startCluster(b, false, "--pprof")
		ctx := b.Context()
		n := *topicCount
		t := newTenant(b, c, "a", "")
		must.Get(admin.New(t.conn).ChangeSettings(ctx, admin.Settings{TopicLimit: 4*uint64(n) + 10_000}))
		longest := probe(b, newTenant(b, c, "b", ""))
		if refused := create(b, t, n, func(i int) string { return fmt.Sprintf(*topicName, i/1000, i) }); refused > 0 {
			b.Fatalf("%d topics were refused", refused)
		}
		b.ReportMetric(longest().Seconds()*1000, "creating-gap-ms")
		t.settle(b)

		// Messages to a few topics now cause a snapshot of all topics on each node. The nodes then delete old files.
		longest = probe(b, newTenant(b, c, "b", ""))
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

// BenchmarkRandomNames lets one client use a new name for each message until its quota is used up. It compares the
// nodes before that and after the names have expired. Meanwhile, another client must be able to create topics.
func BenchmarkRandomNames(b *testing.B) {
	for b.Loop() {
		c := startCluster(b, false, "--pprof")
		ctx := b.Context()
		n := *topicCount
		good, bad := newTenant(b, c, "good", ""), newTenant(b, c, "bad", "")
		must.Get(admin.New(good.conn).SetQuota(ctx, admin.Quota{Subtree: "bad/**", Topics: uint64(n)}))
		// The same traffic fills the tip and the caches before each measurement. Its files are counted apart.
		usual := func() (m nodeUsage, written float64) {
			before := measureNodes(c).files
			must.Get(good.publish(ctx, PublishOptions{Size: 128, Messages: 1_000_000, Rate: 50_000}))
			good.settle(b)
			m = measureNodes(c)
			return m, m.files - before
		}
		before, written := usual()

		if refused := create(b, bad, n+1000, func(int) string {
			return fmt.Sprintf("bad/%016x%016x", rand.Uint64(), rand.Uint64())
		}); refused != 1000 {
			b.Fatalf("%d topics were refused, want 1000", refused)
		}
		probe(b, newTenant(b, c, "other", ""))()
		full, start := measureNodes(c), time.Now()
		must.Get(admin.New(good.conn).SetRetention(ctx, admin.RetentionPolicy{Filter: "bad/**", MaxAge: time.Second}))
		wait.Until(ctx, time.Second, func() bool { return must.Get(admin.New(good.conn).Status(ctx, "")).Topics < 2000 })
		b.ReportMetric(time.Since(start).Seconds(), "forgotten-s")
		after, _ := usual()
		if create(b, bad, 1, func(int) string { return "bad/again" }) > 0 {
			b.Fatal("the quota is still used up")
		}
		b.ReportMetric(full.resident/before.resident, "resident-full/before")
		b.ReportMetric(after.resident/before.resident, "resident-after/before")
		b.ReportMetric(after.live/before.live, "live-after/before")
		b.ReportMetric(full.files/before.files, "files-full/before")
		b.ReportMetric((after.files-written)/before.files, "files-after/before")
		c.Stop()
	}
}

// create publishes one message to each of n topics, and counts those that are refused because of a topic limit.
func create(b *testing.B, t tenant, n int, name func(i int) string) (refused int) {
	p, start := must.Get(t.conn.Publisher(client.PublisherOptions{})), time.Now()
	for i := range n {
		if i%100 == 0 {
			<-time.After(time.Duration(i)*time.Second/time.Duration(*topicRate) - time.Since(start))
		}
		m := client.Message{Topic: name(i), Payload: fmt.Appendf(nil, "%032x", rand.Uint64())}
		must.Get(0, p.PublishFunc(b.Context(), m, func(_ client.Ack, err error) {
			if errors.Is(err, client.ErrTooManyTopics) {
				refused++
			} else if err != nil {
				b.Error(err)
			}
		}))
	}
	if err := p.Close(b.Context()); !errors.Is(err, client.ErrTooManyTopics) {
		must.Get(0, err)
	}
	return refused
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
type nodeUsage struct{ resident, peak, live, files float64 }

func measureNodes(c *procs.Cluster) (m nodeUsage) {
	for _, n := range c.Nodes {
		status, files := must.Get(must.Get(procfs.NewProc(n.PID())).NewStatus()), 0.0
		for _, e := range must.Get(os.ReadDir(filepath.Join(n.Dir, "segments"))) {
			if info, err := e.Info(); !errors.Is(err, fs.ErrNotExist) { // compaction may have deleted the file
				files += float64(must.Get(info, err).Size())
			}
		}
		m = nodeUsage{
			max(m.resident, float64(status.VmRSS)), max(m.peak, float64(status.VmHWM)), max(m.live, liveBytes(n)),
			max(m.files, files),
		}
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
