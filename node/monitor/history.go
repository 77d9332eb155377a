// Package monitor collects what the console shows about a node: the rates and latencies of the last hour, the progress
// of subscriptions, totals for the subtrees of the topic tree, and a comparison of ways to split the topics over files.
// It also counts the load of each tenant, has the node's metrics, and says which are stable. It checks no rights;
// package service does.
package monitor

import (
	"math"
	"slices"
	"sync"
	"time"

	"chorale/api"
	"chorale/segments"

	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/types/known/timestamppb"
)

const (
	// Interval is the time between two samples.
	Interval = 5 * time.Second
	kept     = int(time.Hour / Interval)
)

// Reading has the counters of a node at one moment.
type Reading struct {
	Time               time.Time
	LastSeq, Delivered uint64
	Ack, Delivery      *dto.Histogram // in seconds
	Subscriptions      int64
	Files              []segments.FileMeta
}

// History keeps the samples of the last hour. The zero value is empty. It is safe for concurrent use.
type History struct {
	mu      sync.Mutex
	last    Reading
	samples []*api.Sample
}

// Add turns the change since the previous reading into a sample.
func (h *History) Add(r Reading) {
	h.mu.Lock()
	defer h.mu.Unlock()

	before := h.last
	h.last = r
	if before.Time.IsZero() {
		return
	}

	seconds := r.Time.Sub(before.Time).Seconds()
	h.samples = append(h.samples[max(0, len(h.samples)+1-kept):], &api.Sample{
		EndTime:            timestamppb.New(r.Time.Round(Interval)), // the same on all nodes
		PublishRate:        float64(r.LastSeq-min(before.LastSeq, r.LastSeq)) / seconds,
		DeliveryRate:       float64(r.Delivered-before.Delivered) / seconds,
		Ack:                latency(before.Ack, r.Ack),
		Delivery:           latency(before.Delivery, r.Delivery),
		Subscriptions:      uint64(r.Subscriptions),
		Files:              uint64(len(r.Files)),
		WriteAmplification: writeAmplification(r.Files),
	})
}

// Since returns the samples that end after t. The caller must not change them.
func (h *History) Since(t time.Time) []*api.Sample {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(h.samples), func(s *api.Sample) bool { return !s.EndTime.AsTime().After(t) })
}

// latency describes the observations between two states of a histogram. It returns nil if there are none.
func latency(before, after *dto.Histogram) *api.Latency {
	count := float64(after.GetSampleCount() - before.GetSampleCount())
	if count == 0 {
		return nil
	}

	quantile := func(q float64) float64 {
		var low, below float64 // the previous bucket's bound and cumulative count
		for i, b := range after.Bucket {
			high := b.GetUpperBound()
			upTo := float64(b.GetCumulativeCount() - before.Bucket[i].GetCumulativeCount())
			if upTo >= q*count {
				return low + (high-low)*(q*count-below)/(upTo-below)
			}
			low, below = high, upTo
		}
		return low // the quantile is beyond the last bucket
	}

	return &api.Latency{Median: api.Duration(int64(1e9 * quantile(0.5))), P99: api.Duration(int64(1e9 * quantile(0.99)))}
}

// writeAmplification returns how many times the stored bytes were written on average. A byte is written once to a
// segment, and once more by each merge. It is an upper bound, because an optional merge also has inputs of lower tiers.
func writeAmplification(files []segments.FileMeta) float64 {
	var written, stored int64
	for _, f := range files {
		written += f.Bytes * (int64(f.Tier) + 1)
		stored += f.Bytes
	}
	return math.Round(100*float64(written)/float64(max(stored, 1))) / 100 // more digits would reveal exact sizes
}
