package format

import (
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"strings"
	"unsafe"

	"chorale/internal/topic"
)

// The topic index lists the topics of a file in tree order, each with its totals and the numbers of its blocks. These
// numbers are stored as runs: the blocks 3, 4, 5 and 9 are the runs [3, 6) and [9, 10). The entries are grouped into
// leaves, which can be decoded on their own, and the leaves into pages.

// A leaf or a page of the topic index ends when it has reached this size.
const topicLeafBytes, topicPageBytes = 512, 16 << 10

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
	v.Messages++
	v.Bytes += uint64(bytes)
	v.Last = seq
}

// Topic is an entry of the topic index. Its name shares memory with the other names of its leaf.
type Topic struct {
	TopicVolume
	runs       []byte      // the topic's blocks; see takeRun
	gathered   runPosition // of its first run in the projection; zero if there is none
	end        uint32      // the number after that of its last block
	projection uint32      // the number at which the file's projection begins
}

// runPosition is a place in a list of runs at which decoding can begin. The zero value is the start of the list.
type runPosition struct {
	offset uint32 // in bytes
	at     uint32 // the block number to which the run's start is relative
}

// Projected reports whether the file's projection has the topic.
func (t *Topic) Projected() bool { return t.end > t.projection }

// Blocks returns the numbers of the topic's blocks in the row groups, in the order of its messages.
func (t *Topic) Blocks() iter.Seq[uint32] { return t.BlocksIn(false) }

// AllBlocks is like Blocks, but continues with the topic's blocks in the projection.
func (t *Topic) AllBlocks() iter.Seq[uint32] { return eachBlock(t.runs) }

// GatheredBlocks is like Blocks, but returns the blocks of the projection if that has the topic.
func (t *Topic) GatheredBlocks() iter.Seq[uint32] { return t.BlocksIn(t.Projected()) }

// BlocksIn returns the topic's blocks in the projection, or else in the row groups.
func (t *Topic) BlocksIn(projection bool) iter.Seq[uint32] {
	start, from, to := runPosition{}, uint32(0), t.projection
	if projection {
		start, from, to = t.gathered, t.projection, t.end
	}
	return blocksIn(t.runs, start, from, to)
}

// eachBlock returns the numbers of the blocks in valid encoded runs.
func eachBlock(runs []byte) iter.Seq[uint32] { return blocksIn(runs, runPosition{}, 0, math.MaxUint32) }

// blocksIn is like eachBlock, but begins at the given position, and returns only the numbers in [from, to).
func blocksIn(runs []byte, start runPosition, from, to uint32) iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		for b, at := runs[start.offset:], start.at; len(b) > 0 && at < to; at++ {
			var first uint32
			first, at, b, _ = takeRun(b, at)
			for block := max(first, from); block < min(at, to); block++ {
				if !yield(block) {
					return
				}
			}
		}
	}
}

// appendName encodes a name without the prefix that it shares with the previous name.
func appendName(b []byte, before, name string) []byte {
	shared := 0
	for shared < min(len(before), len(name)) && before[shared] == name[shared] {
		shared++
	}
	return append(appendUvarints(b, uint64(shared), uint64(len(name)-shared)), name[shared:]...)
}

// nameDecoder decodes a list of names. They share one buffer, which saves an allocation for each.
type nameDecoder struct {
	text strings.Builder
	name string // the last one
}

// take decodes the next name into d.name, and returns the rest of b.
func (d *nameDecoder) take(b []byte) (rest []byte, ok bool) {
	shared, own, rest, ok := takeName(b, len(d.name))
	if ok {
		start := d.text.Len()
		d.text.WriteString(d.name[:shared])
		d.text.Write(own)
		d.name = d.text.String()[start:]
	}
	return rest, ok
}

// takeName is the inverse of appendName, given the length of the previous name. It returns how many bytes of that one
// the name shares, and the bytes that follow them.
func takeName(b []byte, before int) (shared int, own, rest []byte, ok bool) {
	var n [2]uint64
	b, ok = takeUvarints(b, n[:])
	if !ok || n[0] > uint64(before) || n[1] > uint64(len(b)) || n[0]+n[1] > topic.MaxBytes || n[0]+n[1] == 0 {
		return 0, nil, nil, false
	}
	return int(n[0]), b[:n[1]], b[n[1]:], true
}

// appendTopic encodes an entry of the topic index. before is the previous name in the leaf, or the leaf's key.
func appendTopic(b []byte, h Header, before string, v TopicVolume, runs []byte) []byte {
	b = appendName(b, before, v.Name)
	b = appendUvarints(b, uint64(v.ID), v.Messages, v.Bytes, v.First-h.First, v.Last-v.First, uint64(len(runs)))
	return append(b, runs...)
}

// decodeTopics decodes a leaf of the topic index. If only isn't nil, it skips the topics that don't match.
func decodeTopics(topics []Topic, key string, b []byte, h Header, d *Directory, only *topic.Filters) ([]Topic, error) {
	var names strings.Builder // those of the result share one buffer
	if only == nil {
		names.Grow(2 * min(len(b), topicLeafBytes))
	}
	malformed := func(i int) error {
		return fmt.Errorf("%w: entry %d of a leaf of the topic index is malformed", ErrCorrupt, i)
	}

	name, wanted := append(make([]byte, 0, 128), key...), "" // no topic before wanted matches
	for i := 0; len(b) > 0; i++ {
		var f [6]uint64 // ID, messages, bytes, first seq, distance to the last seq, size of the runs
		shared, own, rest, ok := takeName(b, len(name))
		if ok {
			rest, ok = takeUvarints(rest, f[:])
		}
		if !ok || f[0] > math.MaxUint32 || f[1] == 0 || f[5] > uint64(len(rest)) {
			return nil, malformed(i)
		}
		name, b = append(name[:shared], own...), rest[f[5]:]

		if only != nil {
			text := unsafe.String(unsafe.SliceData(name), len(name)) // valid until the next entry
			if topic.Compare(text, wanted) < 0 {
				continue
			}
			if next, more := only.Next(text); !more {
				break
			} else if next != text {
				wanted = next
				continue
			} else if !only.Match(text) {
				continue
			}
		}

		var t Topic
		if !t.setRuns(rest[:f[5]], d) {
			return nil, malformed(i)
		}
		start, first := names.Len(), h.First+f[3]
		names.Write(name)
		t.TopicVolume = TopicVolume{
			Name: names.String()[start:], ID: uint32(f[0]), Messages: f[1], Bytes: f[2], First: first, Last: first + f[4],
		}
		topics = append(topics, t)
	}
	return topics, nil
}

// setRuns gives the topic its blocks. It returns false unless there are one or more runs, all within the file.
//
// It also notes where the runs of the projection begin. A quiet topic has a run for nearly each of its messages before
// that place, which GatheredBlocks would otherwise have to decode again.
func (t *Topic) setRuns(runs []byte, d *Directory) bool {
	t.runs, t.projection = runs, uint32(d.RowGroupBlocks)

	for b, at := runs, uint32(0); len(b) > 0; at = t.end + 1 {
		_, end, rest, ok := takeRun(b, at)
		if !ok || int(end) > d.Blocks {
			return false
		}
		if entersProjection := end > t.projection && !t.Projected(); entersProjection {
			t.gathered = runPosition{offset: uint32(len(runs) - len(b)), at: at}
		}
		b, t.end = rest, end
	}
	return len(runs) > 0
}

// takeRun decodes a run of blocks [from, to). The encoded start is relative to the given block number.
// Its low bit is set if the run has several blocks. The length minus 2 then follows.
func takeRun(b []byte, at uint32) (from, to uint32, rest []byte, ok bool) {
	head, n := binary.Uvarint(b) // this is much faster than takeUvarints, and a large reader decodes millions of runs
	if !isShortest(b, n) {
		return 0, 0, b, false
	}
	b = b[n:]

	length := uint64(1)
	if head&1 == 1 {
		var more [1]uint64
		if b, ok = takeUvarints(b, more[:]); !ok || more[0] > math.MaxUint32 {
			return 0, 0, b, false
		}
		length = more[0] + 2
	}

	start := uint64(at) + head>>1
	if start+length > math.MaxUint32 {
		return 0, 0, b, false
	}
	return uint32(start), uint32(start + length), b, true
}

// blockList builds the entry of one topic in the topic index. Most topics have a single run, which needs no allocation.
type blockList struct {
	from, to uint32 // the newest run; to is 0 if there is none
	older    *encodedRuns
}

// encodedRuns is a sequence of runs in the form of the topic index.
type encodedRuns struct {
	at     uint32 // where the next run can begin
	pieces uint32 // that end before the newest run
	bytes  []byte
}

// pieces returns how many reads the blocks take; see pieceGap.
func (l *blockList) pieces() int {
	if l.older == nil {
		return 1
	}
	return int(l.older.pieces) + 1
}

// add adds a block, and reports whether it is new. Blocks must be added in ascending order.
func (l *blockList) add(block uint32) bool {
	switch {
	case l.to == block+1:
		return false
	case l.to == 0:
		l.from, l.to = block, block+1
	case l.to == block:
		l.to++
	default:
		if l.older == nil {
			l.older = new(encodedRuns)
		}
		if block-l.to > pieceGap {
			l.older.pieces++
		}
		l.older.bytes = l.appendNewest(l.older.bytes, l.older.at)
		l.older.at = l.to + 1
		l.from, l.to = block, block+1
	}
	return true
}

// appendNewest encodes the newest run, relative to the given block number.
func (l *blockList) appendNewest(b []byte, at uint32) []byte {
	gap := uint64(l.from-at) << 1
	if l.to-l.from == 1 {
		return binary.AppendUvarint(b, gap)
	}
	return binary.AppendUvarint(binary.AppendUvarint(b, gap|1), uint64(l.to-l.from-2))
}

// appendRuns encodes all runs.
func (l *blockList) appendRuns(b []byte) []byte {
	if l.older == nil {
		return l.appendNewest(b, 0)
	}
	return l.appendNewest(append(b, l.older.bytes...), l.older.at)
}
