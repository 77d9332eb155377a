package load

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/jepsen/procs/procstest"
)

var topicCount = flag.Int("topics", 20_000, "the number of topics; BenchmarkLatest publishes 10 times as many messages")

// BenchmarkLatest reads the latest values and the whole history from one node, and compares the times. The node's
// memory grows with the number of topics, and has the default size at a million:
//
//	go test ./cmd/bench/load -run '^$' -bench Latest -benchtime 3x -timeout 0 -topics 1000000
func BenchmarkLatest(b *testing.B) {
	n, rng := *topicCount, rand.New(rand.NewPCG(1, 1))
	binary := program(b)
	b.Run("in turn", func(b *testing.B) { compareLatest(b, binary, n, func(i int) int { return i % n }) })
	b.Run("at random", func(b *testing.B) { compareLatest(b, binary, n, func(int) int { return rng.IntN(n) }) })
}

func compareLatest(b *testing.B, binary string, topics int, pick func(i int) int) {
	scaled := func(mib int) string { return fmt.Sprint(mib<<10*min(topics, 1e6)/1e6, "KiB") }
	flags := []string{"--tip-size", scaled(256), "--segment-size", scaled(16)}
	cluster := procstest.Start(b, procstest.Options{Binary: binary, Nodes: 1, Flags: flags})
	c := must.Get(client.Dial([]string{cluster.Nodes[0].API}, client.Options{}))
	defer c.Close()
	want := publishStates(b, c, topics, pick)
	tenant{conn: c}.settle(b)

	var first, latest, history time.Duration
	got := make([]uint64, 0, topics)
	for b.Loop() {
		got = got[:0]
		wait, all := timeRead(b, c, client.Latest(), func(d client.Delivery) { got = append(got, d.Seq) })
		if first, latest = max(first, wait), latest+all; !slices.Equal(got, want) {
			b.Fatalf("the %d values differ from the %d of the model", len(got), len(want))
		}
		_, whole := timeRead(b, c, client.First(), func(client.Delivery) {})
		history += whole
		b.Logf("the first value after %v, all after %v; the history after %v", wait, all, whole)
	}
	b.ReportMetric(first.Seconds()*1000, "worst-first-ms")
	b.ReportMetric(latest.Seconds()*1000/float64(b.N), "latest-ms")
	b.ReportMetric(history.Seconds()*1000/float64(b.N), "history-ms")
	b.ReportMetric(history.Seconds()/latest.Seconds(), "times-faster")
}

// publishStates publishes messages of 128 bytes, and returns the last seqs of the topics in ascending order.
func publishStates(b *testing.B, c *client.Client, topics int, pick func(i int) int) []uint64 {
	p := must.Get(c.Publisher(client.PublisherOptions{}))
	last := make([]uint64, topics)
	for i := range 10 * topics {
		id := pick(i)
		m := client.Message{
			Topic: fmt.Sprintf("state/g%d/t%d", id/1000, id), Payload: bytes.Repeat(fmt.Appendf(nil, "%016x", rand.Uint64()), 8),
		}
		must.Get(0, p.PublishFunc(b.Context(), m, func(a client.Ack, err error) {
			last[id] = a.Seq
			if err != nil {
				b.Error(err)
			}
		}))
	}
	must.Get(0, p.Close(b.Context()))
	slices.Sort(last)
	return slices.DeleteFunc(last, func(seq uint64) bool { return seq == 0 })
}

// timeRead returns the times until the first message and until the end.
func timeRead(
	b *testing.B, c *client.Client, from client.Start, take func(client.Delivery),
) (first, all time.Duration) {
	start := time.Now()
	s := must.Get(c.Subscribe(b.Context(), client.SubscribeOptions{
		Filters: []string{"state/**"}, From: from, Until: client.AtTip(),
	}))
	defer s.Close()
	for {
		batch, err := s.NextBatch(b.Context())
		if err == io.EOF {
			return first, time.Since(start)
		}
		must.Get(0, err)
		if first == 0 {
			first = time.Since(start)
		}
		for d := range batch.All() {
			take(d)
		}
		batch.Release()
	}
}
