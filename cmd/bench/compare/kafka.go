package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// This file implements the interface system for Kafka, with the client franz-go. All messages go to one Kafka topic,
// with Chorale's topic as their key. The producer is idempotent, and waits for all replicas in sync, which must be at
// least two. Readers use no consumer group, which is their fastest way, and they filter by the key.

// kafkaSetup is one way to use Kafka.
type kafkaSetup struct {
	// partitions divide the subtrees among them. Only with one partition do all messages have one order, as in Chorale.
	partitions int
	// fsync makes each replica sync each batch. By default, Kafka leaves that to the kernel.
	fsync bool
	// linger is how long the producer waits for more messages. Many partitions need longer to fill their batches.
	linger time.Duration
}

// kafkaSetups has the systems with three brokers.
var kafkaSetups = map[string]kafkaSetup{
	"kafka-fsync":    {partitions: 1, linger: 5 * time.Millisecond, fsync: true},
	"kafka":          {partitions: 1, linger: 5 * time.Millisecond},
	"kafka-subtrees": {partitions: subtrees + 1, linger: 50 * time.Millisecond}, // the last one is for liveSubtree
}

// The limits of a producer's batch, in bytes. A large batch needs fewer syncs, but is slower in the other cases.
const (
	usualBatch = 1 << 20
	largeBatch = 4 << 20
)

// kafka is a new topic on brokers that may have run before.
type kafka struct {
	kafkaSetup
	cluster    *kafkaCluster
	compress   bool // with lz4; it is only worth its time for JSON
	skipWarmUp bool // the measurement doesn't depend on the brokers' speed

	topic kafkaTopic // zero while there is none
}

// Start ignores the directory, since the cluster has its own.
func (k *kafka) Start(ctx context.Context, _ string) (err error) {
	if err := k.cluster.start(ctx); err != nil {
		return err
	}
	if !k.skipWarmUp {
		if err := k.cluster.warm(ctx); err != nil {
			return err
		}
	}

	k.topic, err = k.cluster.createTopic(ctx, k.kafkaSetup)
	return err
}

// Stop deletes the topic.
func (k *kafka) Stop() {
	if k.topic.name == "" {
		return
	}
	if err := k.cluster.deleteTopic(k.topic); err != nil {
		log.Printf("  delete Kafka's topic: %v", err)
	}
	k.topic = kafkaTopic{}
}

// exercise publishes small batches to a new topic, while each partition has a reader.
func (k *kafka) exercise(ctx context.Context, duration time.Duration) (err error) {
	defer k.Stop()
	k.topic, err = k.cluster.createTopic(ctx, k.kafkaSetup)
	if err != nil {
		return err
	}

	for i := range k.partitions {
		stop, err := k.Subscribe(ctx, 0, subtreeFilter(i), true, func([]byte) {})
		if err != nil {
			return err
		}
		defer stop()
	}

	r := run{system: k, script: jsonScript()}
	_, err = r.steady(ctx, 20_000, duration)
	return err
}

func (k *kafka) PIDs() []int             { return k.cluster.PIDs() }
func (k *kafka) Address(node int) string { return k.cluster.brokers[node].Address }

// LeaderIndex returns the leader of the first partition.
func (k *kafka) LeaderIndex(ctx context.Context) (int, error) {
	topics, err := kadm.NewClient(k.cluster.control).ListTopics(ctx, k.topic.name)
	if err := errors.Join(err, topics.Error()); err != nil {
		return 0, err
	}
	first := topics[k.topic.name].Partitions[0]
	return int(first.Leader), first.Err
}

func (k *kafka) KillLeader(ctx context.Context) error {
	leader, err := k.LeaderIndex(ctx)
	if err == nil {
		k.cluster.brokers[leader].Kill()
	}
	return err
}

// Kafka doesn't take part in the scenarios silence and groups.

func (k *kafka) FailoverClient(int) (c failoverClient, _ error) { return c, errors.ErrUnsupported }
func (k *kafka) PrepareGroups(context.Context) error            { return errors.ErrUnsupported }
func (k *kafka) Join(context.Context, job) (memberSet, error)   { return nil, errors.ErrUnsupported }

// partitionOf takes a topic such as app/07/42, or the filter of a subtree.
func (s kafkaSetup) partitionOf(name string) int32 {
	subtree := subtrees
	if !strings.HasPrefix(name, liveSubtree) {
		digits := name[len("app/"):]
		subtree = 10*int(digits[0]-'0') + int(digits[1]-'0')
	}
	return int32(subtree % s.partitions)
}

func (k *kafka) Publisher(ctx context.Context) (publisher, error) {
	codec, batch := kgo.NoCompression(), usualBatch
	if k.compress {
		codec = kgo.Lz4Compression()
	} else if k.fsync {
		batch = largeBatch
	}
	return k.cluster.producer(ctx, k.topic, k.partitionOf,
		kgo.ProducerLinger(k.linger), kgo.ProducerBatchCompression(codec), kgo.ProducerBatchMaxBytes(int32(batch)))
}

// producer has up to 32 MiB in flight, like Chorale's publisher and like Kafka's producer for Java.
func (c *kafkaCluster) producer(
	ctx context.Context, topic kafkaTopic, partitionOf func(key string) int32, options ...kgo.Opt,
) (*kafkaPublisher, error) {
	conn, err := c.connect(append(options,
		kgo.DefaultProduceTopic(topic.name),
		kgo.RequiredAcks(kgo.AllISRAcks()),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MaxBufferedBytes(32<<20),
		kgo.MaxBufferedRecords(1<<17),
	)...)
	if err != nil {
		return nil, err
	}

	if _, _, err := conn.ProducerID(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return &kafkaPublisher{conn: conn, partitionOf: partitionOf}, nil
}

type kafkaPublisher struct {
	conn        *kgo.Client
	partitionOf func(key string) int32
	free        sync.Pool // of *kafkaMessage
	failed      atomic.Pointer[error]
}

// kafkaMessage is a copy of a message, which the client keeps until it is acknowledged. It is reused, so that
// publishing allocates nothing.
type kafkaMessage struct {
	record       kgo.Record
	buffer       []byte // the key and the value
	acknowledged func()
	done         func(*kgo.Record, error)
}

func (p *kafkaPublisher) newMessage() *kafkaMessage {
	m := &kafkaMessage{}
	m.done = func(_ *kgo.Record, err error) {
		if err != nil {
			p.failed.CompareAndSwap(nil, new(err))
		} else if m.acknowledged != nil {
			m.acknowledged()
		}
		p.free.Put(m)
	}
	return m
}

func (p *kafkaPublisher) Publish(topic string, payload []byte, acknowledged func()) error {
	m, ok := p.free.Get().(*kafkaMessage)
	if !ok {
		m = p.newMessage()
	}

	m.buffer = append(append(m.buffer[:0], topic...), payload...)
	m.record = kgo.Record{Key: m.buffer[:len(topic)], Value: m.buffer[len(topic):], Partition: p.partitionOf(topic)}
	m.acknowledged = acknowledged
	p.conn.Produce(context.Background(), &m.record, m.done)
	return p.failure()
}

func (p *kafkaPublisher) PublishAndWait(ctx context.Context, topic string, payload []byte) error {
	record := &kgo.Record{Key: []byte(topic), Value: payload, Partition: p.partitionOf(topic)}
	return p.conn.ProduceSync(ctx, record).FirstErr()
}

func (p *kafkaPublisher) failure() error {
	if err := p.failed.Load(); err != nil {
		return *err
	}
	return nil
}

func (p *kafkaPublisher) Close() error {
	defer p.conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	return errors.Join(p.conn.Flush(ctx), p.failure())
}

// Subscribe reads from the partition's leader, whatever the node. It can only begin with the first message.
func (k *kafka) Subscribe(
	ctx context.Context, _ int, filter string, all bool, receive func([]byte),
) (stop func(), err error) {
	var partition int32
	switch {
	case !all:
		return nil, errors.ErrUnsupported
	case filter != "app/**":
		partition = k.partitionOf(filter)
	case k.partitions > 1:
		return nil, fmt.Errorf("%s needs several partitions, which have no common order: %w", filter, errors.ErrUnsupported)
	}

	conn, err := k.cluster.connect(
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{k.topic.name: {partition: kgo.NewOffset().At(0)}}),
		kgo.DisableFetchSessions(), // with one partition, a session would save nothing, and would have to be closed
		kgo.WithPools(&recycledRecords),
	)
	if err != nil {
		return nil, err
	}

	var reader sync.WaitGroup
	reader.Go(func() {
		err := consume(ctx, conn, keyPrefix(filter), receive)
		if !errors.Is(err, kgo.ErrClientClosed) && ctx.Err() == nil {
			log.Printf("  %s: %v", filter, err) // the caller notices missing messages
		}
	})
	return func() {
		conn.Close()
		reader.Wait()
	}, nil
}

// keyPrefix returns how the keys begin that match a filter. That also works for the filter of one topic, because the
// names of the workload's topics have the same length.
func keyPrefix(filter string) []byte { return []byte(strings.TrimSuffix(filter, "**")) }

// consume passes on the values whose keys have a prefix, until the client fails or is closed.
func consume(ctx context.Context, conn *kgo.Client, prefix []byte, receive func([]byte)) error {
	for {
		fetches := conn.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		for r := range fetches.RecordsAll() {
			if bytes.HasPrefix(r.Key, prefix) {
				receive(r.Value)
			}
			r.Recycle()
		}
	}
}

// recycledRecords saves the readers most of their allocations.
var recycledRecords recordPool

// recordPool implements kgo.PoolRecords.
type recordPool struct{ sync.Pool }

func (p *recordPool) GetRecords(n int) []kgo.Record   { return fromPool[kgo.Record](&p.Pool, n) }
func (p *recordPool) PutRecords(records []kgo.Record) { p.Put(&records) }

// fromPool returns a slice of n elements. It drops one that is far too large, so that many small batches don't hold
// much memory. A new one has some room, because the next batch may be a little larger.
func fromPool[T any](p *sync.Pool, n int) []T {
	if s, ok := p.Get().(*[]T); ok && n <= cap(*s) && cap(*s) <= 4*n+16 {
		return (*s)[:n]
	}
	return make([]T, n, n+n/8)
}
