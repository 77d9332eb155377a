package kafka

import (
	"context"
	"errors"
	"fmt"

	"chorale/client"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// record is a Kafka record. A key, a value or a header's value is nil if it is null, which differs from being empty.
type record struct {
	offset     int64
	time       int64 // ms since 1970 UTC, or noTime
	key, value []byte
	headers    []client.Header
}

// noTime is Kafka's timestamp for a record that has none.
const noTime = -1

// partition reads the committed records of one Kafka partition.
//
// It sends its own fetch requests. The consumer of franz-go reads ahead in all partitions, whereas a merge needs one
// certain partition next. And that consumer doesn't say how far it is if the last offsets have no record to deliver.
type partition struct {
	source *source
	number int32

	records []record // fetched, but not taken yet
	next    int64    // where the next fetch begins

	// These come from Kafka.
	leader, leaderEpoch int32
	stable              int64 // the first offset of the oldest open transaction, or else the end
	end                 int64 // the high watermark
	target              int64 // the end at the moment that the import is catching up with
}

func (p *partition) String() string {
	return fmt.Sprintf("partition %d of %s", p.number, p.source.name)
}

// position returns the offset before which all records are taken.
func (p *partition) position() int64 {
	if len(p.records) > 0 {
		return p.records[0].offset
	}
	return p.next
}

func (p *partition) behind() bool { return p.position() < p.target }

// blocked reports whether an open transaction hides the next record that the target needs.
func (p *partition) blocked() bool { return len(p.records) == 0 && p.next >= p.stable && p.behind() }

// fill fetches until the partition has a record, or has reached its stable offset. The records then take at most
// share bytes, unless there is only one.
func (p *partition) fill(ctx context.Context, kafka *kgo.Client, share int) error {
	const maxFetchBytes, usualCompression = 1 << 20, 8

	for len(p.records) == 0 && p.next < p.stable {
		fetched, next, err := p.fetch(ctx, kafka, min(maxFetchBytes, share/usualCompression))
		if err != nil {
			return fmt.Errorf("%v: %w", p, err)
		}

		p.records, p.next = copyRecords(fetched, share), next
		if len(p.records) < len(fetched) {
			p.next = fetched[len(p.records)].Offset
		}
	}
	return nil
}

var decompressor = kgo.DefaultDecompressor()

// fetch returns some records from p.next on, and the offset after them. There are no records if these offsets belong
// to aborted transactions, to their markers, or to records that compaction has removed. Kafka sends at least one whole
// batch, even if it exceeds maxBytes.
func (p *partition) fetch(ctx context.Context, kafka *kgo.Client, maxBytes int) ([]*kgo.Record, int64, error) {
	const readCommitted = 1

	part := kmsg.NewFetchRequestTopicPartition()
	part.Partition, part.CurrentLeaderEpoch = p.number, p.leaderEpoch
	part.FetchOffset, part.PartitionMaxBytes = p.next, int32(maxBytes)

	request := kmsg.NewPtrFetchRequest()
	request.IsolationLevel, request.MinBytes, request.MaxWaitMillis = readCommitted, 1, 5000
	request.Topics = []kmsg.FetchRequestTopic{
		{Topic: p.source.name, TopicID: p.source.id, Partitions: []kmsg.FetchRequestTopicPartition{part}},
	}

	response, err := request.RequestWith(ctx, kafka.Broker(int(p.leader)))
	if err == nil {
		err = kerr.ErrorForCode(response.ErrorCode)
	}
	if err != nil {
		return nil, 0, err
	}

	for _, t := range response.Topics {
		for i := range t.Partitions {
			options := kgo.ProcessFetchPartitionOpts{Offset: p.next, IsolationLevel: kgo.ReadCommitted()}
			got, next := kgo.ProcessFetchPartition(options, &t.Partitions[i], decompressor, nil)
			if got.Err != nil || next > p.next {
				return got.Records, next, got.Err
			}
		}
	}
	return nil, 0, errors.New("the broker has sent no records, as it does under a quota")
}

// The memory of a record and of a header, without their data.
const recordOverhead, headerOverhead = 88, 40

// copyRecords copies the first record, and as many more as fit into limit bytes. The originals point into a whole
// response, which even one waiting record would keep in memory.
func copyRecords(fetched []*kgo.Record, limit int) []record {
	var count, dataBytes, allBytes int
	for _, r := range fetched {
		data, overhead := len(r.Key)+len(r.Value), recordOverhead
		for _, h := range r.Headers {
			data += len(h.Value)
			overhead += headerOverhead + len(h.Key)
		}
		if count > 0 && allBytes+data+overhead > limit {
			break
		}
		count, dataBytes, allBytes = count+1, dataBytes+data, allBytes+data+overhead
	}

	arena := make([]byte, 0, dataBytes)
	clone := func(data []byte) []byte {
		if data == nil {
			return nil
		}
		arena = append(arena, data...)
		return arena[len(arena)-len(data) : len(arena) : len(arena)]
	}

	records := make([]record, count)
	for i, r := range fetched[:count] {
		records[i] = record{offset: r.Offset, time: r.Timestamp.UnixMilli(), key: clone(r.Key), value: clone(r.Value)}
		if r.Attrs.TimestampType() < 0 { // a format from before Kafka 0.10
			records[i].time = noTime
		}

		records[i].headers = make([]client.Header, len(r.Headers))
		for j, h := range r.Headers {
			records[i].headers[j] = client.Header{Key: h.Key, Value: clone(h.Value)}
		}
	}
	return records
}
