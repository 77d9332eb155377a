package scan

import (
	"unsafe"

	"chorale/internal/message"
)

// cachedBlock is a decoded block in the Cache. It is immutable.
//
// A load wants a few of the hundred records that quiet topics have in a block. Finding those among the records would
// take the whole block through the processor's cache, so the block lists where its topics are.
type cachedBlock struct {
	records []byte
	spans   []topicSpan
}

// topicSpan stands for neighbouring records of one topic. They begin where the previous span ends.
type topicSpan struct{ id, end uint32 }

// newCachedBlock takes over the result of format.File.Decompress, which has about this many topics.
func newCachedBlock(records []byte, topics uint32) cachedBlock {
	spans := make([]topicSpan, 0, topics)
	for end := 0; end < len(records); {
		r := message.Record(records[end:])
		end += message.Stride(r.Size())
		if len(spans) == 0 || spans[len(spans)-1].id != r.Topic() {
			spans = append(spans, topicSpan{id: r.Topic()})
		}
		spans[len(spans)-1].end = uint32(end)
	}
	return cachedBlock{records, spans}
}

func (b cachedBlock) memory() int64 {
	return int64(cap(b.records) + cap(b.spans)*int(unsafe.Sizeof(topicSpan{})))
}

// appendWanted appends the records of the topics that a scan may want from the block's file.
func (b cachedBlock) appendWanted(dst []byte, p *part) []byte {
	start := uint32(0)
	for _, s := range b.spans {
		if p.mayWant(s.id) {
			dst = append(dst, b.records[start:s.end]...)
		}
		start = s.end
	}
	return dst
}
