package mirror

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"chorale/client"
)

var (
	messages = flag.Int("messages", 2_000_000, "messages for each step of BenchmarkRate")
	size     = flag.Int("size", 128, "bytes of each payload in BenchmarkRate")
)

// BenchmarkRate publishes as fast as the source allows, and then copies these messages twice: with the delay before the
// source, and with the delay before the target. Each copy includes the start of the process. The steps run one after
// the other, because real clusters don't share their processors. Before them, both clusters are warmed up.
func BenchmarkRate(b *testing.B) {
	source, target, chorale := startSites(b, "--tip-size", "128MiB")
	flood(b, source.client, "warm", *messages/2)
	flood(b, target.client, "warm", *messages/2)
	for round := 0; b.Loop(); round++ {
		root := fmt.Sprint("data", round)
		top := perSecond(func() { flood(b, source.client, root, *messages) })
		b.ReportMetric(top, "source-msgs/s")
		for _, place := range []struct{ name, source, target string }{
			{"at-target", source.far, target.near}, {"at-source", source.near, target.far},
		} {
			prefix := fmt.Sprint(place.name, round)
			copied := perSecond(func() {
				p := startMirror(b, chorale, prefix, root+"/**", "--prefix", prefix, "--until-tip",
					"--source", place.source, "--target", place.target)
				if <-p.exited; !p.ProcessState.Success() {
					b.Fatal(p.output())
				}
			})
			checkCount(b, target.client, prefix+"/**")
			b.ReportMetric(copied, place.name+"-msgs/s")
			b.ReportMetric(copied/top, place.name+"/source")
		}
	}
}

func perSecond(work func()) float64 {
	start := time.Now()
	work()
	return float64(*messages) / time.Since(start).Seconds()
}

// flood publishes messages that don't compress to 10,000 topics, as fast as it can.
func flood(b *testing.B, c *client.Client, root string, count int) {
	topics := make([]string, 10_000)
	for i := range topics {
		topics[i] = fmt.Sprintf("%s/%d/%d", root, i%100, i)
	}
	p, err := c.Publisher(client.PublisherOptions{})
	must(b, err)
	random, payload := rand.NewChaCha8([32]byte{}), make([]byte, *size)
	for range count {
		random.Read(payload)
		m := client.Message{Topic: topics[random.Uint64()%uint64(len(topics))], Payload: payload}
		if err := p.PublishFunc(context.Background(), m, nil); err != nil {
			b.Fatal(err)
		}
	}
	must(b, p.Close(b.Context()))
}

// checkCount checks that the topics of a filter have all copies. It asks again while a node is behind.
func checkCount(b *testing.B, c *client.Client, filter string) {
	for end := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		count := 0
		for t, err := range c.Topics(b.Context(), filter) {
			must(b, err)
			count += int(t.Messages)
		}
		if count == *messages {
			return
		}
		if count > *messages || time.Now().After(end) {
			b.Fatalf("%s has %d messages, want %d", filter, count, *messages)
		}
	}
}
