package kafka

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// partition reads the committed records of one Kafka partition.
//
// It sends its own fetch requests. The consumer of franz-go reads ahead in all partitions, whereas a merge needs one
// certain partition next. And that consumer doesn't say how far it is if the last offsets have no record to deliver.
type partition struct {
	source *source
	number int32

	records []record // decoded, but not taken yet
	bytes   int      // the memory that they take
	next    int64    // where the decoding continues

	download   *download // has the records from next on; nil if they must be fetched
	batchBytes int       // the size of the last batch that was fetched
	untouched  bool      // the first import hasn't fetched anything yet, so it has no value that a tombstone could end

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

// take removes the first record.
func (p *partition) take() {
	p.bytes -= p.records[0].bytes
	p.records = p.records[1:]
	if len(p.records) == 0 {
		p.records = nil // frees them
	}
}

// append adds fetched records. A timestamp after now is wrong, and would hold back the rest of the partition while
// newer values of its keys pass in other partitions. So such a record is merged no later than its successor would be.
// If all timestamps are in the future, but ascend, nothing changes.
func (p *partition) append(records []record, now int64) {
	for i := range records {
		p.bytes += records[i].bytes
	}
	if len(p.records) > 0 {
		records = slices.Concat(p.records, records)
	}
	p.records = records

	for i := len(records) - 2; i >= 0; i-- {
		if r := &records[i]; r.mergeTime > now {
			r.mergeTime = min(r.mergeTime, records[i+1].mergeTime)
		}
	}
}

// fetch asks the leader for the batches from p.next on. Kafka sends at least one whole batch, even if it exceeds
// maxBytes.
func (p *partition) fetch(
	ctx context.Context, kafka *kgo.Client, maxBytes int,
) (answer kmsg.FetchResponseTopicPartition, err error) {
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
	if err != nil || len(response.Topics) == 0 || len(response.Topics[0].Partitions) == 0 {
		return answer, err
	}
	answer = response.Topics[0].Partitions[0]
	return answer, kerr.ErrorForCode(answer.ErrorCode)
}

// decode returns the next records of the download that fit into limit bytes, and advances p.next past them. There are
// none if the offsets belong to aborted transactions, to their markers, or to records that compaction has removed.
func (p *partition) decode(limit int) ([]record, error) {
	decoded, next, more, err := p.download.decode(p.next, limit)
	if err != nil || next == p.next {
		p.dropDownload()
		return nil, err
	}

	// A record that was written after the listing must wait: older ones of its key may not be listed either.
	listed := slices.DeleteFunc(decoded, func(r *kgo.Record) bool { return r.Offset >= p.stable })
	records := copyRecords(listed, limit)
	p.next = min(next, p.stable)
	if len(records) < len(listed) {
		p.next = listed[len(records)].Offset
	}

	if p.next == next && !more {
		p.dropDownload()
	}
	return records, nil
}

func (p *partition) dropDownload() {
	if p.download.file != nil {
		_ = p.download.file.Close() // it has no name, so this deletes it
	}
	p.download = nil
}
