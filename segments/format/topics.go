package format

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"chorale/topic"
)

// TopicVolume counts the messages and bytes of one topic in a file.
type TopicVolume struct {
	Name     string `json:"name"`
	ID       uint32 `json:"id"`
	Messages uint64 `json:"messages"`
	Bytes    uint64 `json:"bytes"` // of the padded records
	First    uint64 `json:"first_seq"`
	Last     uint64 `json:"last_seq"`
}

// Add counts a padded record of the topic.
func (v *TopicVolume) Add(seq uint64, bytes int) {
	if v.Messages == 0 {
		v.First = seq
	}
	v.Messages, v.Bytes, v.Last = v.Messages+1, v.Bytes+uint64(bytes), seq
}

const (
	listedTopicBytes  = 7 // smallest entry of the topic list
	indexedTopicBytes = 3 // smallest entry of the topic index
)

// appendTopicList encodes topics, which must be in tree order. Each name omits the prefix shared with the previous name.
func appendTopicList(b []byte, first uint64, topics []*topicEntry) []byte {
	b = slices.Grow(b, len(topics)*3*listedTopicBytes)
	before := ""
	for _, t := range topics {
		v, shared := &t.volume, 0
		for shared < min(len(before), len(v.Name)) && before[shared] == v.Name[shared] {
			shared++
		}
		b = binary.AppendUvarint(b, uint64(shared))
		b = binary.AppendUvarint(b, uint64(len(v.Name)-shared))
		b = append(b, v.Name[shared:]...)
		for _, x := range [...]uint64{uint64(v.ID), v.Messages, v.Bytes, v.First - first, v.Last - v.First} {
			b = binary.AppendUvarint(b, x)
		}
		before = v.Name
	}
	return b
}

func decodeTopicList(b []byte, h Header, topics uint32) ([]TopicVolume, error) {
	if uint64(topics)*listedTopicBytes > uint64(len(b)) {
		return nil, fmt.Errorf("%w: %d topics in a list of %d bytes", ErrCorrupt, topics, len(b))
	}
	volumes := make([]TopicVolume, 0, topics)
	var name []byte
	for i := range topics {
		var n [2]uint64
		var f [5]uint64
		var ok bool
		if b, ok = takeUvarints(b, n[:]); !ok || n[0] > uint64(len(name)) || n[1] > uint64(len(b)) || n[0]+n[1] > topic.MaxBytes {
			return nil, fmt.Errorf("%w: topic %d of the list: name with %d shared bytes and %d more", ErrCorrupt, i, n[0], n[1])
		}
		name = append(name[:n[0]], b[:n[1]]...)
		if b, ok = takeUvarints(b[n[1]:], f[:]); !ok || f[0] > math.MaxUint32 || f[1] == 0 {
			return nil, fmt.Errorf("%w: %q with id, messages, bytes, first and last %d", ErrCorrupt, name, f)
		}
		first := h.First + f[3]
		volumes = append(volumes, TopicVolume{Name: string(name), ID: uint32(f[0]), Messages: f[1], Bytes: f[2], First: first, Last: first + f[4]})
	}
	if len(b) > 0 {
		return nil, fmt.Errorf("%w: %d bytes after the last topic of the list", ErrCorrupt, len(b))
	}
	return volumes, nil
}

// topicIndex says which blocks have messages of a topic. Entries are only decoded when they are used, because a
// file can have millions of topics.
type topicIndex struct {
	encoded []byte
	ids     []uint32 // of the topics, ascending
	ends    []uint32 // end offset of each topic's entry in x.encoded
}

// each calls f for each run of consecutive blocks [from, to) that contain the i-th topic.
func (x *topicIndex) each(i int, f func(from, to uint32)) {
	b := x.encoded[:x.ends[i]]
	if i > 0 {
		b = b[x.ends[i-1]:]
	}
	var head [2]uint64 // id and number of runs
	b, _ = takeUvarints(b, head[:])
	for at := uint32(0); len(b) > 0; {
		var from, to uint32
		from, to, b, _ = takeRun(b, at)
		f(from, to)
		at = to + 1
	}
}

// mark marks the blocks of the i-th topic.
func (x *topicIndex) mark(i int, blocks []bool) {
	x.each(i, func(from, to uint32) {
		for b := from; b < to; b++ {
			blocks[b] = true
		}
	})
}

// takeRun decodes a run of blocks [from, to). The encoded start is relative to the given block number.
func takeRun(b []byte, at uint32) (from, to uint32, rest []byte, ok bool) {
	var f [2]uint64
	if b, ok = takeUvarints(b, f[:1]); !ok {
		return 0, 0, b, false
	}
	length := uint64(1)
	if f[0]&1 == 1 {
		if b, ok = takeUvarints(b, f[1:]); !ok || f[1] > math.MaxUint32 {
			return 0, 0, b, false
		}
		length = f[1] + 2
	}
	start := uint64(at) + f[0]>>1
	if start+length > math.MaxUint32 {
		return 0, 0, b, false
	}
	return uint32(start), uint32(start + length), b, true
}

// anyEntry decodes an entry of the topic index. It returns how many ids the entry skips, the end of its last run, and its size
// in bytes. The size is 0 if the entry is malformed.
func anyEntry(b []byte) (gap uint64, end uint32, size int) {
	var f [2]uint64
	rest, ok := takeUvarints(b, f[:])
	for at := uint32(0); ok && f[1] > 0; f[1]-- {
		_, end, rest, ok = takeRun(rest, at)
		at = end + 1
		ok = ok && at != 0
	}
	if !ok {
		return 0, 0, 0
	}
	return f[0], end, len(b) - len(rest)
}

// shortEntry is a fast path for anyEntry. It decodes entries whose numbers are all small and whose runs are all one block
// long. Most entries of a large index are like that. For any other entry, it returns a size of 0.
func shortEntry(b []byte) (gap uint64, end uint32, size int) {
	if len(b) < 2 || b[0]|b[1] >= 0x80 || b[1] == 0 || len(b) < 2+2*int(b[1]) {
		return 0, 0, 0
	}
	size = 2
	for range b[1] {
		run := uint32(b[size])
		if size++; run >= 0x80 {
			if b[size] == 0 || b[size] >= 0x80 {
				return 0, 0, 0
			}
			run, size = run&0x7f|uint32(b[size])<<7, size+1
		}
		if run&1 == 1 {
			return 0, 0, 0
		}
		end += run>>1 + 2
	}
	return uint64(b[0]), end - 1, size
}

func decodeTopicIndex(b []byte, topics uint32, blocks int) (topicIndex, error) {
	if uint64(topics)*indexedTopicBytes > uint64(len(b)) || len(b) > math.MaxUint32 {
		return topicIndex{}, fmt.Errorf("%w: index of %d topics in %d bytes", ErrCorrupt, topics, len(b))
	}
	x := topicIndex{encoded: b, ids: make([]uint32, 0, topics), ends: make([]uint32, 0, topics)}
	next := uint64(0)
	for i := range topics {
		gap, end, size := shortEntry(b)
		if size == 0 {
			gap, end, size = anyEntry(b)
		}
		if size == 0 || next > math.MaxUint32 || gap > math.MaxUint32-next {
			return topicIndex{}, fmt.Errorf("%w: entry %d of the topic index is malformed", ErrCorrupt, i)
		}
		if int(end) > blocks {
			return topicIndex{}, fmt.Errorf("%w: entry %d of the topic index has blocks up to %d of %d", ErrCorrupt, i, end, blocks)
		}
		b = b[size:]
		x.ids = append(x.ids, uint32(next+gap))
		x.ends = append(x.ends, uint32(len(x.encoded)-len(b)))
		next += gap + 1
	}
	if len(b) > 0 {
		return topicIndex{}, fmt.Errorf("%w: %d bytes after the last entry of the topic index", ErrCorrupt, len(b))
	}
	return x, nil
}

// blockList builds the entry of one topic in the topic index. Most topics have a single run, which needs no allocation.
type blockList struct {
	from, to uint32 // the newest run; to is 0 if there is none
	older    *encodedRuns
}

// encodedRuns is a sequence of runs in the form of the topic index.
type encodedRuns struct {
	count uint32
	at    uint32 // where the next run can begin
	bytes []byte
}

// add adds a block. Blocks must be added in ascending order.
func (l *blockList) add(block uint32) {
	switch {
	case l.to == block+1:
	case l.to == 0:
		l.from, l.to = block, block+1
	case l.to == block:
		l.to++
	default:
		if l.older == nil {
			l.older = new(encodedRuns)
		}
		*l.older = encodedRuns{l.older.count + 1, l.to + 1, l.appendNewest(l.older.bytes, l.older.at)}
		l.from, l.to = block, block+1
	}
}

// appendNewest encodes the newest run, relative to the given block number.
func (l *blockList) appendNewest(b []byte, at uint32) []byte {
	gap := uint64(l.from-at) << 1
	if l.to-l.from == 1 {
		return binary.AppendUvarint(b, gap)
	}
	return binary.AppendUvarint(binary.AppendUvarint(b, gap|1), uint64(l.to-l.from-2))
}

// appendRuns encodes the number of runs, and the runs.
func (l *blockList) appendRuns(b []byte) []byte {
	if l.to == 0 {
		return binary.AppendUvarint(b, 0)
	}
	var older encodedRuns
	if l.older != nil {
		older = *l.older
	}
	b = binary.AppendUvarint(b, uint64(older.count+1))
	return l.appendNewest(append(b, older.bytes...), older.at)
}

// appendTopicIndex encodes the topic index. The topics must be sorted by id.
func appendTopicIndex(b []byte, topics []*topicEntry) []byte {
	b = slices.Grow(b, len(topics)*2*indexedTopicBytes)
	next := uint32(0)
	for _, t := range topics {
		b = t.blocks.appendRuns(binary.AppendUvarint(b, uint64(t.volume.ID-next)))
		next = t.volume.ID + 1
	}
	return b
}
