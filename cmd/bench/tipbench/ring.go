package tipbench

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/tsv"
	"chorale/tip"
)

// This file prepares "chorale bench tip". It fills a tip without a node, so it stamps the records itself. It then
// chooses filters that match a given share of the messages, which is called the selectivity.

const (
	readBytes  = 256 << 10 // size of one read; a node uses the same size
	blockBytes = 8 << 10   // size of one block of a partition index
)

// ring is a tip that is filled with messages for a benchmark.
type ring struct {
	Scenario
	tip      *tip.Tip
	table    *topic.Table
	last     []uint64 // sequence number of each topic's last message
	next     uint64   // sequence number of the next message
	counts   []int    // messages in the tip, by topic
	messages int      // sum of counts
}

func newRing(ctx context.Context, o Options, messageBytes, partitions int) (*ring, error) {
	r := &ring{tip: tip.New(o.RingBytes), table: topic.NewTable(), next: 1}
	r.Scenario = Scenario{
		Data:         o.Data,
		RingBytes:    o.RingBytes,
		MessageBytes: messageBytes,
		Partitions:   partitions,
		Topics:       o.Topics,
		Seed:         o.Seed,
	}

	fill := r.fillRandom
	if o.Data != "" {
		fill = r.fillFromFile
	}
	if err := fill(ctx); err != nil {
		return nil, err
	}

	r.tip.Publish()
	r.count()
	return r, nil
}

// fillRandom appends messages to random topics, until the first tenth of the tip has been overwritten.
func (r *ring) fillRandom(ctx context.Context) error {
	for p := range r.Partitions {
		for t := range r.Topics {
			r.table.Intern(fmt.Appendf(nil, "bench/p%d/t%d", p, t))
		}
	}
	r.last = make([]uint64, r.table.Len())

	record := message.NewRecord(message.Draft{Payload: make([]byte, r.MessageBytes)}, 0, 1, 0, 1)
	rnd := rand.New(rand.NewPCG(r.Seed, 1))
	for left := r.RingBytes + r.RingBytes/10; left > 0 && ctx.Err() == nil; left -= int64(message.Stride(len(record))) {
		r.append(rnd.Uint32N(r.table.Len()), record)
	}
	return ctx.Err()
}

func (r *ring) append(id uint32, record message.Record) {
	record.Stamp(id, r.next, r.last[id], 1)
	r.tip.Append(r.table.Partition(id), record, false)
	r.last[id] = r.next
	r.next++
	if r.next%256 == 0 {
		// Publish makes the appended records visible to readers.
		r.tip.Publish()
	}
}

func (r *ring) fillFromFile(ctx context.Context) error {
	f, err := os.Open(r.Data)
	if err != nil {
		return err
	}
	defer f.Close()

	var payload []byte
	for line, err := range tsv.Lines(f) {
		if err = errors.Join(err, ctx.Err()); err != nil {
			return fmt.Errorf("%s: %w", r.Data, err)
		}
		id, isNew := r.table.Intern([]byte(line.Topic))
		if isNew {
			r.last = append(r.last, 0)
		}
		payload = line.Payload(payload[:0], int64(r.MessageBytes))
		r.append(id, message.NewRecord(message.Draft{Payload: payload}, id, r.next, 0, line.Time))
	}
	if r.next == 1 {
		return fmt.Errorf("%s has no messages", r.Data)
	}

	r.Partitions = int(r.table.Partitions())
	r.Topics = int(r.table.Len()) / r.Partitions
	return nil
}

// count finds how many messages of each topic the tip still has, since filling may have overwritten the oldest.
func (r *ring) count() {
	r.counts = make([]int, r.table.Len())
	everything, _ := topic.ParseFilters("**")
	reader := r.tip.NewReader(topic.NewSelection(r.table, everything), r.tip.First()-1)
	buf := make([]byte, 0, 1<<20)

	for {
		out, p, err := reader.Read(buf, cap(buf))
		if err != nil || p.Count == 0 {
			return
		}
		r.messages += p.Count
		// A record begins with its length and its topic's ID, with 4 bytes each.
		for off := 0; off < len(out); {
			r.counts[binary.LittleEndian.Uint32(out[off+4:])]++
			off += message.Stride(int(binary.LittleEndian.Uint32(out[off:])))
		}
	}
}

// errNoShare means that ring.filters found no filters that match the requested fraction of the messages.
var errNoShare = errors.New("found no set of partitions or topics that is close to this selectivity")

// filters chooses random filters that match about the given share of the messages. It picks whole partitions, or single
// topics if the partitions are too large.
func (r *ring) filters(share float64, reader int) (*topic.Filters, error) {
	sizes := make([]int, r.table.Partitions())
	for id, n := range r.counts {
		sizes[r.table.Partition(uint32(id))] += n
	}
	partition := func(p int) string { return r.table.PartitionName(uint32(p)) + "/**" }

	if share >= 1 { // use one filter per top-level subtree, because the tip has a shortcut for "**"
		var names []string
		for p := range sizes {
			first, _, _ := strings.Cut(partition(p), "/")
			names = append(names, first+"/**")
		}
		slices.Sort(names)
		names = slices.Compact(names)
		return topic.ParseFilters(names[:min(len(names), topic.MaxFilters)]...)
	}

	rnd := rand.New(rand.NewPCG(r.Seed, 1000+uint64(reader)))
	want := share * float64(r.messages)
	names := pick(rnd, sizes, want, partition)
	if names == nil {
		names = pick(rnd, r.counts, want, func(id int) string { return r.table.Name(uint32(id)) })
	}
	if names == nil {
		return nil, errNoShare
	}
	return topic.ParseFilters(names...)
}

// pick chooses random partitions or topics that together have about wantCount messages. It returns their
// filters, or nil if it fails.
func pick(rnd *rand.Rand, sizes []int, wantCount float64, name func(int) string) []string {
	for range 20 {
		sum, names := 0.0, []string(nil)
		for _, i := range rnd.Perm(len(sizes)) {
			fits := sizes[i] > 0 && sum+float64(sizes[i]) <= wantCount*1.05
			needsMore := sum < wantCount*0.95
			if fits && needsMore && len(names) < topic.MaxFilters {
				sum += float64(sizes[i])
				names = append(names, name(i))
			}
		}
		if sum >= wantCount*0.9 {
			return names
		}
	}
	return nil
}
