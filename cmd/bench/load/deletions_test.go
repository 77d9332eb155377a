package load

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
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
	deletedTopics = flag.Int("deleted", 100_000, "for BenchmarkDeletions: how many topics are deleted")
	keptTopics    = flag.Int("kept", 100_000, "for BenchmarkDeletions: how many topics stay")
)

// pushOut is how many messages push all earlier ones out of the tip.
const pushOut = 1_000_000

// BenchmarkDeletions compares a cluster in which many topics were deleted one by one with a cluster that never had
// them. Both have the same other topics, and get the same number of messages. It reports the ratios of the live heap,
// of the size of a snapshot, and of the time for a new subscription.
func BenchmarkDeletions(b *testing.B) {
	for b.Loop() {
		ctx := b.Context()
		without, with := startCluster(b, false, "--pprof"), startCluster(b, false, "--pprof")
		clean, used := newTenant(b, without, "a", ""), newTenant(b, with, "a", "")
		kept := func(i int) string { return fmt.Sprintf("customers/%06d/profile", i%*keptTopics) }
		gone := func(i int) string { return fmt.Sprintf("customers/%06d/profile", *keptTopics+i) }
		clean.publishTo(b, *keptTopics+*deletedTopics, kept)
		used.publishTo(b, *keptTopics, kept)
		used.publishTo(b, *deletedTopics, gone)

		start := time.Now()
		var g errgroup.Group
		g.SetLimit(64)
		for i := range *deletedTopics {
			g.Go(func() error {
				done, err := admin.New(used.conn).Delete(ctx, gone(i))
				if err == nil && done.Topics != 1 {
					err = fmt.Errorf("%s: %d topics were deleted", gone(i), done.Topics)
				}
				return err
			})
		}
		must.Get(0, g.Wait())
		b.ReportMetric(float64(*deletedTopics)/time.Since(start).Seconds(), "deletions/s")
		wait.Until(ctx, time.Second, func() bool {
			left := *keptTopics + 1 // and the topic that gives deletions their seqs
			return bytes.Count(scrape(with), fmt.Appendf(nil, "\nchorale_topics %d\n", left)) == len(with.Nodes)
		})
		policy := admin.RetentionPolicy{Filter: "logs/**", MaxAge: time.Hour}
		must.Get(admin.New(used.conn).SetRetention(ctx, policy)) // deletions must not use up the room for policies
		must.Get(admin.New(clean.conn).SetRetention(ctx, policy))

		// The tip frees a chunk only when all of its messages have left, so deleted messages use memory for a while.
		b.ReportMetric(liveHeap(with)/liveHeap(without), "early-heap-ratio")
		clean.publishTo(b, pushOut, kept)
		used.publishTo(b, pushOut, kept)

		snapshots := [2]int{clean.snapshotBytes(b), used.snapshotBytes(b)}
		heaps := [2]float64{liveHeap(without), liveHeap(with)}
		b.Logf("heap of a node: %.1f and %.1f MB; snapshot: %d and %d bytes",
			heaps[0]/1e6, heaps[1]/1e6, snapshots[0], snapshots[1])
		b.ReportMetric(heaps[1]/heaps[0], "heap-ratio")
		b.ReportMetric(float64(snapshots[1])/float64(snapshots[0]), "snapshot-ratio")
		s := samples{}
		starts := map[string]client.Start{"first": client.First(), "latest": client.Latest(), "tip": client.Tip()}
		for range 30 {
			for name, from := range starts {
				s.add(name+"-ratio", used.subscribeOften(b, from, kept)/clean.subscribeOften(b, from, kept))
			}
		}
		s.report(b)
		without.Stop()
		with.Stop()
	}
}

// publishTo publishes n messages.
func (t tenant) publishTo(b *testing.B, n int, topic func(i int) string) {
	p := must.Get(t.conn.Publisher(client.PublisherOptions{}))
	for i := range n {
		m := client.Message{Topic: topic(i), Payload: make([]byte, 64)}
		must.Get(0, p.PublishFunc(b.Context(), m, func(client.Ack, error) {})) // Close returns the error
	}
	must.Get(0, p.Close(b.Context()))
}

// snapshotBytes moves all messages into files, and returns the size of a snapshot without them.
func (t tenant) snapshotBytes(b *testing.B) int {
	ctx := b.Context()
	must.Get(admin.New(t.conn).ChangeSettings(ctx, admin.Settings{SegmentSize: 64 << 10}))
	p := must.Get(t.conn.Publisher(client.PublisherOptions{}))
	last := client.Message{Topic: "end", Payload: bytes.Repeat([]byte("ends the segment"), 4<<10)}
	must.Get(p.Publish(ctx, last).Wait(ctx))
	must.Get(0, p.Close(ctx))
	var snapshot bytes.Buffer
	wait.Until(ctx, time.Second, func() bool {
		snapshot.Reset()
		must.Get(admin.New(t.conn).ReadState(ctx, &snapshot))
		return !bytes.Contains(snapshot.Bytes(), last.Payload[:64])
	})
	t.settle(b)
	return snapshot.Len()
}

// subscribeOften returns the seconds for reading 50 topics, each with a new subscription.
func (t tenant) subscribeOften(b *testing.B, from client.Start, topic func(i int) string) float64 {
	start := time.Now()
	for i := range 50 {
		o := client.SubscribeOptions{Filters: []string{topic(i * 1999)}, From: from, Until: client.AtTip()}
		s := must.Get(t.conn.Subscribe(b.Context(), o))
		var err error
		for err == nil {
			_, err = s.Next(b.Context())
		}
		s.Close()
		if err != io.EOF {
			b.Fatal(err)
		}
	}
	return time.Since(start).Seconds()
}

// liveHeap returns the mean size of the nodes' heaps after a garbage collection.
func liveHeap(c *procs.Cluster) (bytes float64) {
	for _, n := range c.Nodes {
		var profile []byte
		for range 3 { // pools are emptied by the second collection
			r := must.Get(http.Get("http://" + n.HTTP + "/debug/pprof/heap?gc=1&debug=1"))
			profile = must.Get(io.ReadAll(r.Body))
			r.Body.Close()
		}
		bytes += must.Get(strconv.ParseFloat(string(regexp.MustCompile(`# HeapAlloc = (\d+)`).FindSubmatch(profile)[1]), 64))
	}
	return bytes / float64(len(c.Nodes))
}
