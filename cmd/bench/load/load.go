// Package load runs load tests on a cluster through the Go client, so it sees the same rates and
// latencies as applications.
package load

import (
	"fmt"
	"io"
	"math/rand/v2"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// DefaultTopic is the subtree that load tests publish to and subscribe to.
const DefaultTopic = "bench"

// Report is the result of a load test. Programs read its JSON form.
type Report struct {
	Clients           int     `json:"clients"`
	Messages          int64   `json:"messages"`
	Bytes             int64   `json:"payload_bytes"`
	Seconds           float64 `json:"seconds"`
	MessagesPerSecond float64 `json:"messages_per_second"`
	BytesPerSecond    float64 `json:"payload_bytes_per_second"`
	// Measured describes the interval that Latency covers, such as "from publish to delivery".
	Measured string `json:"measured"`
	// Latency is nil if nothing was measured.
	Latency *Latency `json:"latency_seconds,omitempty"`
}

// Latency holds percentiles in seconds.
type Latency struct {
	P50  float64 `json:"p50"`
	P90  float64 `json:"p90"`
	P99  float64 `json:"p99"`
	P999 float64 `json:"p99_9"`
	Max  float64 `json:"max"`
}

// Histogram collects latencies of up to an hour, in microseconds. It isn't safe for concurrent use.
type Histogram struct{ counts *hdrhistogram.Histogram }

// NewHistogram returns an empty histogram.
func NewHistogram() Histogram { return Histogram{hdrhistogram.New(1, time.Hour.Microseconds(), 3)} }

// Add records one latency. d may be negative, because the clocks of two machines can differ.
func (h Histogram) Add(d time.Duration) {
	_ = h.counts.RecordValue(min(max(d.Microseconds(), 1), time.Hour.Microseconds()))
}

// Latency returns the percentiles, or nil if the histogram is empty.
func (h Histogram) Latency() *Latency {
	if h.counts.TotalCount() == 0 {
		return nil
	}
	at := func(percent float64) float64 { return float64(h.counts.ValueAtPercentile(percent)) / 1e6 }
	return &Latency{P50: at(50), P90: at(90), P99: at(99), P999: at(99.9), Max: float64(h.counts.Max()) / 1e6}
}

// tally counts the work of one client. Each client has its own, so no locks are needed.
type tally struct {
	messages, bytes int64
	latency         Histogram
}

func newTally() *tally { return &tally{latency: NewHistogram()} }

// newReport adds up the tallies of all clients. took is the duration of the test.
func newReport(tallies []*tally, took time.Duration, measured string) *Report {
	all := newTally()
	for _, t := range tallies {
		all.messages += t.messages
		all.bytes += t.bytes
		all.latency.counts.Merge(t.latency.counts)
	}

	seconds := max(took.Seconds(), 1e-9)
	return &Report{
		Clients: len(tallies), Messages: all.messages, Bytes: all.bytes, Seconds: took.Seconds(),
		MessagesPerSecond: float64(all.messages) / seconds, BytesPerSecond: float64(all.bytes) / seconds, Measured: measured,
		Latency: all.latency.Latency(),
	}
}

func (r *Report) WriteTable(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintf(t, "messages\t%d\tin %.2f s, clients: %d\n", r.Messages, r.Seconds, r.Clients)
	fmt.Fprintf(t, "rate\t%.0f/s\t%.1f MiB/s of payload\n", r.MessagesPerSecond, r.BytesPerSecond/(1<<20))
	if l := r.Latency; l != nil {
		fmt.Fprintf(t, "latency\t%.2f ms\tmedian %s\n", l.P50*1000, r.Measured)
		for _, row := range []struct {
			name    string
			seconds float64
		}{{"90 %", l.P90}, {"99 %", l.P99}, {"99.9 %", l.P999}, {"max", l.Max}} {
			fmt.Fprintf(t, "\t%.2f ms\t%s\n", row.seconds*1000, row.name)
		}
	}
	return t.Flush()
}

// stampBytes is the length of the timestamp at the start of a payload: decimal Unix nanoseconds followed by a space.
const stampBytes = 20

// Filler returns text that compresses by about a third, like JSON with random values.
func Filler(size int) []byte {
	r := rand.New(rand.NewPCG(1, 2))
	b := make([]byte, size)
	for i := range b {
		b[i] = "abcdefghijklmnopqrstuvwxyz ,.:0123456789"[r.IntN(40)]
	}
	return b
}

// stamp writes a timestamp to the start of the payload, unless the payload is too short. A subscriber in another
// process computes the latency of the delivery from it.
func stamp(payload []byte, now time.Time) {
	if len(payload) >= stampBytes {
		strconv.AppendInt(payload[:0], now.UnixNano(), 10)
		payload[stampBytes-1] = ' '
	}
}

// stamped returns the timestamp at the start of the payload, or false if there is none.
func stamped(payload []byte) (time.Time, bool) {
	text, _, found := strings.Cut(string(payload[:min(len(payload), stampBytes)]), " ")
	ns, err := strconv.ParseInt(text, 10, 64)
	return time.Unix(0, ns), found && err == nil && len(text) == stampBytes-1
}
