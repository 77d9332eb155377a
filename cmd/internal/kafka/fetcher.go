package kafka

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"
)

const (
	maxFetches       = 32 // in flight
	maxDecoders      = 4  // a batch takes many times its size while it is decoded
	maxFetchBytes    = 1 << 20
	usualCompression = 8
)

// fetcher reads ahead for one merge.
type fetcher struct {
	kafka      *kgo.Client
	partitions []*partition
	share      int   // the memory for the records of each partition, in bytes; the last record can exceed it
	now        int64 // in ms since 1970 UTC
}

// wants reports whether a partition has room for more records, and Kafka has some.
func (f *fetcher) wants(p *partition) bool { return p.next < p.stable && p.bytes <= f.share/4 }

// needs reports whether the merge must wait for more records of a partition. If the first one is from the future, its
// successors decide when its turn is.
func (f *fetcher) needs(p *partition) bool {
	return f.wants(p) && (len(p.records) == 0 || p.records[0].mergeTime > f.now)
}

// fill fetches until no partition needs records. Partitions run low at about the same time, so it also fetches for
// those that only want some. Otherwise each of them would soon cost its own round trip.
func (f *fetcher) fill(ctx context.Context) error {
	decoders := make(chan struct{}, maxDecoders)

	for slices.ContainsFunc(f.partitions, f.needs) {
		fetches, ctx := errgroup.WithContext(ctx)
		fetches.SetLimit(maxFetches)
		for _, p := range f.partitions {
			if f.wants(p) {
				fetches.Go(func() error { return f.fetch(ctx, p, decoders) })
			}
		}
		if err := fetches.Wait(); err != nil {
			return unavailable{err}
		}
	}
	return nil
}

// fetch fetches once for a partition. decoders is a semaphore.
func (f *fetcher) fetch(ctx context.Context, p *partition, decoders chan struct{}) error {
	batches, err := p.fetch(ctx, f.kafka, min(maxFetchBytes, f.share/usualCompression))
	if err != nil {
		return fmt.Errorf("%v: %w", p, err)
	}

	decoders <- struct{}{}
	defer func() { <-decoders }()
	records, err := p.decode(batches, f.share-p.bytes)
	if err != nil {
		return fmt.Errorf("%v: %w", p, err)
	}
	p.append(records, f.now)
	return nil
}
