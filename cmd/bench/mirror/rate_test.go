package mirror

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/mirror"
	"chorale/internal/must"
	"chorale/internal/wait"
)

var (
	messages = flag.Int("messages", 1_200_000, "messages for each step of BenchmarkRate")
	size     = flag.Int("size", 128, "bytes of each payload in BenchmarkRate")
	settle   = flag.Duration("settle", 3*time.Second, "pause before each step of BenchmarkRate, for files and merges")
)

// BenchmarkRate publishes as fast as the source allows, and then copies these messages twice: with a mirror that runs
// at the target, and with one at the source. The steps run one after the other, because real clusters don't share their
// processors. Before them, the tips of both clusters are filled.
//
// Random payloads are the worst case: the source doesn't compress them, but the target does, because of the header.
func BenchmarkRate(b *testing.B) {
	source, target, chorale := startSites(b, "--tip-size", "64MiB")
	flood(b, source.client, "warm", *messages/2, randomPayload)
	flood(b, target.client, "warm", *messages/2, randomPayload)
	round := 0
	measure := func(b *testing.B, fill payloadFunc) {
		round++
		root := fmt.Sprint("data", round)
		time.Sleep(*settle)
		top := perSecond(func() { flood(b, source.client, root, *messages, fill) })
		b.ReportMetric(top, "source-msgs/s")
		for _, place := range []struct{ name, source, target string }{
			{"at-target", source.far, target.near}, {"at-source", source.near, target.far},
		} {
			prefix := fmt.Sprint(place.name, round)
			time.Sleep(*settle)
			name, config := "mirrors/"+prefix, mirror.Config{Filters: []string{root + "/**"}, Prefix: prefix}
			must.OK(b, mirror.Create(b.Context(), source.client, target.client, name, config))
			p := startMirror(b, chorale, name, "--until-tip", "--source", place.source, "--target", place.target)
			wait.Until(b.Context(), time.Millisecond, func() bool {
				return strings.Contains(p.output(), "started:") || wait.Closed(p.exited)
			})
			copied := perSecond(func() { <-p.exited })
			if !p.ProcessState.Success() {
				b.Fatal(p.output())
			}
			checkCount(b, target.client, prefix+"/**")
			b.ReportMetric(copied, place.name+"-msgs/s")
			b.ReportMetric(copied/top, place.name+"/source")
		}
	}
	for name, fill := range map[string]payloadFunc{"text": textPayload, "random": randomPayload} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				measure(b, fill)
			}
		})
	}
}

func perSecond(work func()) float64 {
	start := time.Now()
	work()
	return float64(*messages) / time.Since(start).Seconds()
}

// payloadFunc fills a payload.
type payloadFunc func(random *rand.ChaCha8, payload []byte)

func randomPayload(random *rand.ChaCha8, payload []byte) { random.Read(payload) }

// textPayload writes fields like those of JSON, with random numbers.
func textPayload(random *rand.ChaCha8, payload []byte) {
	keys := [...]string{`{"order":`, `,"customer":`, `,"state":"paid","total":`, `,"currency":"EUR","item":`}
	var field [64]byte
	for i := 0; len(payload) > 0; i++ {
		text := strconv.AppendUint(append(field[:0], keys[i%len(keys)]...), random.Uint64()%1e8, 10)
		payload = payload[copy(payload, text):]
	}
}

// flood publishes to 10,000 topics, as fast as it can.
func flood(b *testing.B, c *client.Client, root string, count int, fill payloadFunc) {
	topics := make([]string, 10_000)
	for i := range topics {
		topics[i] = fmt.Sprintf("%s/%d/%d", root, i%100, i)
	}
	p, err := c.Publisher(client.PublisherOptions{})
	must.OK(b, err)
	random, payload := rand.NewChaCha8([32]byte{}), make([]byte, *size)
	for range count {
		fill(random, payload)
		m := client.Message{Topic: topics[random.Uint64()%uint64(len(topics))], Payload: payload}
		if err := p.PublishFunc(context.Background(), m, nil); err != nil {
			b.Fatal(err)
		}
	}
	must.OK(b, p.Close(b.Context()))
}

// checkCount checks that the topics of a filter have all copies. It asks again while a node is behind.
func checkCount(b *testing.B, c *client.Client, filter string) {
	for end := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		count := 0
		for t, err := range c.Topics(b.Context(), filter) {
			must.OK(b, err)
			count += int(t.PublishedMessages)
		}
		if count == *messages {
			return
		}
		if count > *messages || time.Now().After(end) {
			b.Fatalf("%s has %d messages, want %d", filter, count, *messages)
		}
	}
}
