package kafka

import (
	"time"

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

// lastTime is the end of the year 9999, after which RFC 3339 can't express a time.
const lastTime = 253402300799999

// hasTime reports whether the record's message gets an original time.
func (r *record) hasTime() bool { return r.time != noTime && r.time <= lastTime }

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
		c := record{offset: r.Offset, time: millis(r.Timestamp), key: clone(r.Key), value: clone(r.Value)}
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

// millis returns the lowest 58 bits of the timestamp from which franz-go has computed t, or noTime.
//
// franz-go multiplies the timestamp by 1e6 = 64 * 15625. That overflows after the year 2262, such as for a producer
// that gives microseconds, and the result would look like an ordinary time. The modular inverse undoes it.
func millis(t time.Time) int64 {
	const inverseOf15625 = 0x790fb65668c26139 // modulo 2^64

	if t.Equal(time.UnixMilli(noTime)) {
		return noTime
	}
	return int64(uint64(t.UnixNano()) * inverseOf15625 / 64)
}
