package kafka

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// download is the answer to a fetch. It is kept until all of its records are decoded, because one batch can have many
// times more of them than the memory of its partition holds.
type download struct {
	response kmsg.FetchResponseTopicPartition
	file     *os.File // has the response's batches if they aren't in memory
	size     int      // of the batches
}

// survey reads the headers of the batches that were fetched from an offset on. It reports whether compaction may have
// removed records from them, and returns the size of the last batch, of which Kafka may have sent only a part.
func survey(batches []byte, offset int64) (compacted bool, lastSize int) {
	const lengthAt, lengthEnd = 8, 12 // in each of Kafka's formats

	for len(batches) >= lengthEnd {
		lastSize = lengthEnd + int(binary.BigEndian.Uint32(batches[lengthAt:]))
		if lastSize > len(batches) {
			break
		}

		var b kmsg.RecordBatch
		counted := b.ReadFrom(batches[:lastSize]) == nil && b.Magic == 2 // formats before Kafka 0.11 have no count
		if !counted || b.FirstOffset > offset || b.NumRecords <= b.LastOffsetDelta {
			compacted = true
		}
		offset, batches = b.FirstOffset+int64(b.LastOffsetDelta)+1, batches[lastSize:]
	}
	return compacted, lastSize
}

// spill moves the batches to a temporary file if they exceed limit bytes.
func (d *download) spill(limit int) error {
	if len(d.response.RecordBatches) <= limit {
		return nil
	}

	file, err := os.CreateTemp("", "chorale-import-")
	if err == nil {
		d.file = file
		d.size, err = file.Write(d.response.RecordBatches)
		err = errors.Join(err, os.Remove(file.Name()))
	}
	if err != nil {
		return fmt.Errorf("can't put a batch into a temporary file: %w. Set TMPDIR to a directory with free space", err)
	}
	d.response.RecordBatches = nil
	return nil
}

// decode returns the committed records from an offset on, and the offset after them. It decompresses no further batch
// after limit bytes, and then reports that there are more.
func (d *download) decode(offset int64, limit int) (records []*kgo.Record, next int64, more bool, err error) {
	response := d.response
	if d.file != nil {
		response.RecordBatches = make([]byte, d.size)
		if _, err := d.file.ReadAt(response.RecordBatches, 0); err != nil {
			return nil, offset, false, err
		}
	}

	options := kgo.ProcessFetchPartitionOpts{Offset: offset, IsolationLevel: kgo.ReadCommitted()}
	got, next := kgo.ProcessFetchPartition(options, &response, &limitedDecompressor{left: limit}, nil)
	if errors.Is(got.Err, errEnough) {
		return got.Records, next, true, nil
	}
	return got.Records, next, false, got.Err
}

// limitedDecompressor refuses further batches once it has produced enough, which ends the decoding of a fetch. Without
// it, one megabyte of similar records could become hundreds.
type limitedDecompressor struct{ left int }

var (
	errEnough    = errors.New("enough is decompressed")
	decompressor = kgo.DefaultDecompressor()
)

func (d *limitedDecompressor) Decompress(batch []byte, codec kgo.CompressionCodecType) ([]byte, error) {
	if d.left < 0 {
		return nil, errEnough
	}
	data, err := decompressor.Decompress(batch, codec)
	d.left -= len(data)
	return data, err
}
