package main

import (
	"bytes"
	"context"
	"errors"
	"hash/crc32"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file is Kafka's side of the scenario crowd, in which many clients each recover one account at once.

// accountPartitions is how many partitions share the accounts. A client reads the whole partition of its account.
const accountPartitions = 1000

// kafkaArchive is one broker, which keeps running between the measurements.
type kafkaArchive struct {
	cluster *kafkaCluster
	history kafkaTopic
	live    kafkaTopic // takes the new messages, so that they are in no client's way
	clients []*kgo.Client
}

func (k *kafkaArchive) Start(ctx context.Context, dir string) error {
	k.cluster.dir = dir
	if err := k.cluster.start(ctx); err != nil {
		return err
	}
	return k.cluster.warm(ctx)
}

func (k *kafkaArchive) PID() int { return k.cluster.brokers[0].PID() }

// Stop only closes the clients.
func (k *kafkaArchive) Stop() {
	for _, conn := range k.clients {
		conn.Close()
	}
	k.clients = nil
}

// partitionOfAccount takes a topic or the filter of an account.
func partitionOfAccount(name string) int32 {
	account := name[:strings.LastIndexByte(name, '/')]
	return int32(crc32.ChecksumIEEE([]byte(account)) % accountPartitions)
}

// bulkProducer writes large batches with zstd. That is Kafka's best case: a slow stream would give small batches, which
// compress much less.
var bulkProducer = []kgo.Opt{kgo.ProducerLinger(time.Second), kgo.ProducerBatchCompression(kgo.ZstdCompression())}

func (k *kafkaArchive) Load(ctx context.Context, h history) (err error) {
	k.live, err = k.cluster.createTopic(ctx, kafkaSetup{partitions: 1})
	if err != nil {
		return err
	}
	k.history, err = k.cluster.createTopic(ctx, kafkaSetup{partitions: accountPartitions})
	if err != nil {
		return err
	}

	p, err := k.cluster.producer(ctx, k.history, partitionOfAccount, bulkProducer...)
	if err != nil {
		return err
	}
	if err := publishAll(p, h.message, h.span); err != nil {
		return err
	}
	return k.warmUpReads(ctx, h)
}

// warmUpReads lets the JVM compile the code for new connections, and for reading old messages.
func (k *kafkaArchive) warmUpReads(ctx context.Context, h history) error {
	for n := range uint64(250) {
		read, err := k.Client(ctx, false)
		if err != nil {
			return err
		}
		topic, _ := h.message(nil, h.after+n+1)
		if err := read(ctx, query{filters: []string{topic}}, discard); err != nil {
			return err
		}
	}
	return nil
}

func (k *kafkaArchive) Publisher(ctx context.Context) (func(string, []byte) error, error) {
	p, err := k.cluster.producer(ctx, k.live, func(string) int32 { return 0 })
	if err != nil {
		return nil, err
	}
	k.clients = append(k.clients, p.conn)
	return func(topic string, payload []byte) error { return p.Publish(topic, payload, nil) }, nil
}

// Client returns a client that sends its own fetch requests. The usual consumer would open its connection, and load
// the metadata of all partitions, during the measurement.
func (k *kafkaArchive) Client(ctx context.Context, connecting bool) (reader, error) {
	if connecting {
		return nil, errors.ErrUnsupported
	}
	conn, err := k.cluster.connect()
	if err != nil {
		return nil, err
	}
	k.clients = append(k.clients, conn)
	broker := conn.SeedBrokers()[0]
	_, err = broker.Request(ctx, kmsg.NewPtrFetchRequest()) // opens the connection

	return func(ctx context.Context, q query, receive receiver) error {
		partition, prefix := partitionOfAccount(q.filters[0]), keyPrefix(q.filters[0])
		for offset, end := int64(0), int64(1); offset < end; {
			fetched, next, err := k.fetch(ctx, broker, partition, offset)
			if err != nil {
				return err
			}
			offset, end = next, fetched.HighWatermark

			for _, r := range fetched.Records {
				if bytes.HasPrefix(r.Key, prefix) {
					if err := receive(seqOf(r.Value), string(r.Key), r.Value); err != nil {
						return err
					}
				}
				r.Recycle()
			}
		}
		return nil
	}, err
}

// seqOf takes the seq from a payload of package accounts, since Kafka's offsets count within a partition.
func seqOf(payload []byte) uint64 {
	digits, _, _ := bytes.Cut(bytes.TrimPrefix(payload, []byte(`{"n":`)), []byte(","))
	n, _ := strconv.ParseUint(string(digits), 10, 64) // the check notices a wrong payload
	return n + 1
}

var decompressor = kgo.DefaultDecompressor()

// fetch returns records of a partition from an offset on, and the offset that follows them.
func (k *kafkaArchive) fetch(
	ctx context.Context, broker *kgo.Broker, partition int32, offset int64,
) (fetched kgo.FetchPartition, next int64, err error) {
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition = partition
	p.FetchOffset = offset
	p.PartitionMaxBytes = usualBatch

	request := kmsg.NewPtrFetchRequest()
	request.Topics = []kmsg.FetchRequestTopic{
		{Topic: k.history.name, TopicID: k.history.id, Partitions: []kmsg.FetchRequestTopicPartition{p}},
	}
	request.MaxWaitMillis = 120_000 // the broker answers at once, but this also extends the client's timeout

	response, err := request.RequestWith(ctx, broker)
	if err == nil {
		err = kerr.ErrorForCode(response.ErrorCode)
	}
	if err != nil {
		return fetched, 0, err
	}

	options := kgo.ProcessFetchPartitionOpts{Offset: offset, Pools: []kgo.Pool{&recycledRecords}}
	fetched, next = kgo.ProcessFetchPartition(options, &response.Topics[0].Partitions[0], decompressor, nil)
	return fetched, next, fetched.Err
}
