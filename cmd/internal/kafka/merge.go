package kafka

import (
	"cmp"
	"container/heap"
	"context"
	"fmt"
)

// defaultBufferBytes is the memory for the decoded records of all partitions together. Downloads get as much.
const defaultBufferBytes = 64 << 20

// merge passes records to take until each partition has reached its target. The next record is always the oldest among
// the first records of all partitions, so each partition keeps its own order, whatever its timestamps are.
//
// It stops at a partition that an open transaction blocks, because the hidden record may be the oldest. After an error,
// the next call continues with the record that wasn't taken.
func (r *reader) merge(ctx context.Context, take func(*partition, *record) error) error {
	f := newFetcher(r)
	if err := f.fill(ctx); err != nil {
		return err
	}

	var heads byTime
	behind := 0
	for _, p := range r.partitions {
		if p.blocked() {
			return r.openTransaction(ctx, p)
		}
		if p.behind() {
			behind++
		}
		if len(p.records) > 0 {
			heap.Push(&heads, p)
		}
	}

	for behind > 0 {
		p := heads[0]
		wasBehind := p.behind()
		if err := take(p, &p.records[0]); err != nil {
			return err
		}
		p.take()

		if f.needs(p) { // the others don't, so their places in the heap stay the same
			if err := f.fill(ctx); err != nil {
				return err
			}
		}

		switch {
		case p.blocked():
			return r.openTransaction(ctx, p)
		case len(p.records) == 0:
			heap.Pop(&heads)
		default:
			heap.Fix(&heads, 0)
		}
		if wasBehind && !p.behind() {
			behind--
		}
	}
	return nil
}

// openTransaction returns the error for a blocked partition. It names the transaction if Kafka tells it, which needs
// version 3.0 and the right to describe the transaction.
func (r *reader) openTransaction(ctx context.Context, p *partition) error {
	name := "an open transaction"

	producers, _ := r.admin.DescribeProducers(ctx, map[string]map[int32]struct{}{p.source.name: {p.number: {}}})
	for _, producer := range producers.SortedProducers() {
		if producer.CurrentTxnStartOffset != p.stable {
			continue
		}
		name = fmt.Sprintf("an open transaction of the producer %d", producer.ProducerID)
		transactions, _ := r.admin.ListTransactions(ctx, []int64{producer.ProducerID}, nil)
		for id := range transactions {
			name = fmt.Sprintf("the open transaction %q", id)
		}
	}

	return unavailable{fmt.Errorf("%s holds back the offsets %d to %d of %v: "+
		"let it commit or time out, or abort it with kafka-transactions.sh", name, p.stable, p.end-1, p)}
}

// byTime is a heap of partitions with records.
type byTime []*partition

func (h byTime) Len() int      { return len(h) }
func (h byTime) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *byTime) Push(p any)   { *h = append(*h, p.(*partition)) }

func (h *byTime) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}

func (h byTime) Less(i, j int) bool {
	a, b := h[i], h[j]
	if a.records[0].mergeTime != b.records[0].mergeTime {
		return a.records[0].mergeTime < b.records[0].mergeTime
	}
	return cmp.Or(cmp.Compare(a.source.name, b.source.name), cmp.Compare(a.number, b.number)) < 0
}
