package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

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
	*reader
	share    int           // the bytes for each partition's records, and for its download; the last record can exceed it
	now      int64         // in ms since 1970 UTC
	decoders chan struct{} // a semaphore
}

// newFetcher divides the reader's memory among the partitions that have something to read.
func newFetcher(r *reader) *fetcher {
	busy := 0
	for _, p := range r.partitions {
		if p.position() < p.stable {
			busy++
		}
	}
	return &fetcher{
		reader: r, share: r.bufferBytes / max(1, busy), now: time.Now().UnixMilli(),
		decoders: make(chan struct{}, maxDecoders),
	}
}

// wants reports whether a partition has room for more records, and Kafka has some.
func (f *fetcher) wants(p *partition) bool { return p.next < p.stable && p.bytes <= f.share/4 }

// needs reports whether the merge must wait for more records of a partition. If the first one is from the future, its
// successors decide when its turn is.
func (f *fetcher) needs(p *partition) bool {
	return f.wants(p) && (len(p.records) == 0 || p.records[0].mergeTime > f.now)
}

// fill reads until no partition needs records. Partitions run low at about the same time, so it also reads for
// those that only want some. Otherwise each of them would soon cost its own round trip.
func (f *fetcher) fill(ctx context.Context) error {
	for slices.ContainsFunc(f.partitions, f.needs) {
		before := f.progress()
		reads, ctx := errgroup.WithContext(ctx)
		reads.SetLimit(maxFetches)
		for _, p := range f.partitions {
			if !f.wants(p) {
				continue
			}
			reads.Go(func() error {
				if err := f.read(ctx, p); err != nil {
					return fmt.Errorf("%v: %w", p, err)
				}
				return nil
			})
		}

		if err := reads.Wait(); err != nil {
			return err
		}
		if f.progress() == before {
			return unavailable{errors.New("the brokers have sent no records, as they do under a quota")}
		}
	}
	return nil
}

// read decodes more records of a partition. If its download is used up, it fetches the next one.
func (f *fetcher) read(ctx context.Context, p *partition) error {
	if p.download == nil {
		if err := f.fetch(ctx, p); err != nil || p.download == nil {
			return err
		}
	}

	f.decoders <- struct{}{}
	defer func() { <-f.decoders }()
	records, err := p.decode(f.share - p.bytes)
	if err != nil {
		return unavailable{err}
	}
	p.append(records, f.now)

	if p.download == nil {
		return nil
	}
	return p.download.spill(f.share)
}

// fetch gives a partition a download, unless the broker sends nothing. That is no error, because an error would end
// the other fetches, and their batches would be downloaded again.
func (f *fetcher) fetch(ctx context.Context, p *partition) error {
	// Kafka fills a response with a part of the next batch, which is of no use. So large batches are fetched one by one.
	maxBytes := min(maxFetchBytes, f.share/usualCompression)
	if p.batchBytes > maxBytes/4 {
		maxBytes = 1
	}
	response, err := p.fetch(ctx, f.kafka, maxBytes)
	if err != nil {
		return unavailable{err}
	}
	if len(response.RecordBatches) == 0 {
		return nil
	}

	compacted, lastSize := survey(response.RecordBatches, p.next)
	if compacted && !p.untouched {
		if err := f.checkTombstones(ctx, p); err != nil {
			return err
		}
	}
	p.download, p.batchBytes, p.untouched = &download{response: response}, lastSize, false
	return nil
}
