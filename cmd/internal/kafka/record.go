package kafka

import (
	"chorale/client"

	"github.com/twmb/franz-go/pkg/kgo"
)

// record is a Kafka record. A key, a value or a header's value is nil if it is null, which differs from being empty.
type record struct {
	offset     int64
	time       int64 // ms since 1970 UTC, or noTime
	mergeTime  int64 // the time, unless partition.append has corrected it
	key, value []byte
	headers    []client.Header
	bytes      int // the memory that it takes
}

// noTime is Kafka's timestamp for a record that has none.
const noTime = -1

// RFC 3339 can express the times from the beginning of the year 0 to the end of the year 9999.
const firstTime, lastTime = -62167219200000, 253402300799999

// hasTime reports whether the record's message gets an original time.
func (r *record) hasTime() bool { return r.time != noTime && firstTime <= r.time && r.time <= lastTime }

// The memory of a record and of a header, without their data.
const recordOverhead, headerOverhead = 104, 40

// sizeOf returns the size of the data of a record, and the memory that its copy takes.
func sizeOf(r *kgo.Record) (data, all int) {
	data, overhead := len(r.Key)+len(r.Value), recordOverhead
	for _, h := range r.Headers {
		data += len(h.Value)
		overhead += headerOverhead + len(h.Key)
	}
	return data, data + overhead
}

// copyRecords copies the first record, and as many more as fit into limit bytes. The originals point into a whole
// response, which even one waiting record would keep in memory.
func copyRecords(fetched []*kgo.Record, limit int) []record {
	var count, dataBytes, allBytes int
	for _, r := range fetched {
		data, all := sizeOf(r)
		if count > 0 && allBytes+all > limit {
			break
		}
		count, dataBytes, allBytes = count+1, dataBytes+data, allBytes+all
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
		c := record{offset: r.Offset, time: r.Timestamp.UnixMilli(), key: clone(r.Key), value: clone(r.Value)}
		if r.Attrs.TimestampType() < 0 { // a format from before Kafka 0.10
			c.time = noTime
		}
		c.mergeTime = c.time
		_, c.bytes = sizeOf(r)

		c.headers = make([]client.Header, len(r.Headers))
		for j, h := range r.Headers {
			c.headers[j] = client.Header{Key: h.Key, Value: clone(h.Value)}
		}
		records[i] = c
	}
	return records
}
