package main

import (
	"context"
	"errors"
	"log"
	"sync"
	"time"
	"unsafe"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// kafkaSubtrees is Kafka's side of the scenario large: one broker, on which each subtree that a client reads has its
// own topic with one partition. The batches are large and compressed with zstd, and the broker sends them as they are.
type kafkaSubtrees struct {
	kafkaArchive
	last   uint64 // of the history
	topics map[subtree]kafkaTopic
}

// largeFetch has room for many batches. A fetch cuts off its last batch, and the next one transfers that batch again.
const largeFetch = 4 << 20

// Start doesn't warm the broker up, because Load does that with reads.
func (k *kafkaSubtrees) Start(ctx context.Context, dir string) error {
	k.cluster.dir = dir
	return k.cluster.start(ctx)
}

func (k *kafkaSubtrees) Load(ctx context.Context, h history) error {
	k.last, k.topics = h.last, map[subtree]kafkaTopic{}
	for _, s := range h.subtrees {
		if err := k.fillTopic(ctx, h, s); err != nil {
			return err
		}
	}

	log.Printf("  warming up Kafka for %s", k.cluster.warmUp)
	for begun := time.Now(); time.Since(begun) < k.cluster.warmUp; {
		if err := k.read(ctx, h.subtrees[0].after(0), discard); err != nil {
			return err
		}
	}
	return nil
}

func (k *kafkaSubtrees) fillTopic(ctx context.Context, h history, s subtree) (err error) {
	k.topics[s], err = k.cluster.createTopic(ctx, kafkaSetup{partitions: 1})
	if err != nil {
		return err
	}
	p, err := k.cluster.producer(ctx, k.topics[s], func(string) int32 { return 0 }, bulkProducer...)
	if err != nil {
		return err
	}
	nth := func(buf []byte, n uint64) (string, []byte) { return h.message(buf, s.seq(n-1)) }
	return publishAll(p, nth, span{last: s.countUpTo(h.last)})
}

func (k *kafkaSubtrees) Stop() { k.cluster.stop() }

func (k *kafkaSubtrees) Client(_ context.Context, connecting bool) (reader, error) {
	if !connecting {
		return nil, errors.ErrUnsupported
	}
	return k.read, nil
}

func (k *kafkaSubtrees) read(ctx context.Context, q query, receive receiver) error {
	s := q.subtree
	next := s.countUpTo(q.after) // an offset
	conn, err := k.cluster.connect(
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{k.topics[s].name: {0: kgo.NewOffset().At(int64(next))}}),
		kgo.FetchMaxPartitionBytes(largeFetch),
		kgo.DisableFetchSessions(), // with one partition, a session would save nothing, and would have to be closed
		kgo.WithPools(&recycledRecords, &recycledBatches),
	)
	if err != nil {
		return err
	}
	defer conn.Close()

	for end := s.countUpTo(k.last); next < end; {
		fetches := conn.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		for r := range fetches.RecordsAll() {
			topic := unsafe.String(unsafe.SliceData(r.Key), len(r.Key)) // Chorale's client doesn't copy the topic either
			if err := receive(s.seq(uint64(r.Offset)), topic, r.Value); err != nil {
				return err
			}
			next++
			r.Recycle()
		}
	}
	return nil
}

// recycledBatches saves a reader of large compressed batches the allocations that recycledRecords leaves.
var recycledBatches batchPool

// batchPool implements kgo.PoolKRecords and kgo.PoolDecompressBytes.
type batchPool struct{ records, bytes sync.Pool }

func (p *batchPool) GetKRecords(n int) []kmsg.Record   { return fromPool[kmsg.Record](&p.records, n) }
func (p *batchPool) PutKRecords(records []kmsg.Record) { p.records.Put(&records) }
func (p *batchPool) PutDecompressBytes(bytes []byte)   { p.bytes.Put(&bytes) }

func (p *batchPool) GetDecompressBytes([]byte, kgo.CompressionCodecType) []byte {
	return fromPool[byte](&p.bytes, usualBatch)[:0]
}
