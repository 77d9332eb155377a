package kcat

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sort"

	"chorale/internal/strictjson"
)

// Progress says which records of one Kafka topic are stored. It isn't safe for concurrent use.
//
// The last offset of each partition wouldn't be enough. If a run has stored the offsets 5 and 9, then 7 may have been
// compacted away, but it may also have been left out. If it appears later, it must not count as stored.
//
// So Progress has ranges of offsets. A compacted topic can have millions of holes, but each checkpoint must be small
// and complete, so that the older ones can be removed. So a partition has at most maxRanges, and the two closest ones
// are merged. A range still knows how many records it has. If 5 and 9 are merged, and an input has 5, 7 and 9, then
// the third record reveals that one was left out.
type Progress struct {
	template   Template
	partitions map[int32]partition
}

// maxRanges limits the ranges of a partition.
const maxRanges = 8

type checkpoint struct {
	Template   Template            `json:"template"`
	Partitions map[int32]partition `json:"partitions"`
}

// partition describes the stored records of a partition. There is at least one.
type partition struct {
	Ranges []offsetRange `json:"ranges"` // ascending

	// These reveal a Kafka topic that has the same name and offsets, but other records.
	MinTime      int64  `json:"min_time"`
	MaxTime      int64  `json:"max_time"`
	LastChecksum uint32 `json:"last_checksum"`

	unseen int64 // this run has had no record with this offset or a higher one
}

type offsetRange struct {
	First int64 `json:"first"`
	Last  int64 `json:"last"`
	Count int64 `json:"count"` // of the stored records

	seen int64 // how many different records this run has had in the range
}

func (p partition) last() *offsetRange { return &p.Ranges[len(p.Ranges)-1] }

// search returns the index of the first range that doesn't end before an offset.
func (p partition) search(offset int64) int {
	return sort.Search(len(p.Ranges), func(i int) bool { return p.Ranges[i].Last >= offset })
}

// mergeClosest merges the two ranges with the smallest hole between them, or the oldest such pair. Compaction and
// transactions mostly leave small holes. A large one is more likely to have records that kcat has left out.
func mergeClosest(ranges []offsetRange) []offsetRange {
	holeAfter := func(i int) int64 { return ranges[i+1].First - ranges[i].Last }
	at := 0
	for i := range len(ranges) - 1 {
		if holeAfter(i) < holeAfter(at) {
			at = i
		}
	}

	a, b := ranges[at], ranges[at+1]
	merged := offsetRange{First: a.First, Last: b.Last, Count: a.Count + b.Count, seen: a.seen + b.seen}
	return slices.Replace(ranges, at, at+2, merged)
}

// The errors of Progress.Has.
var (
	ErrOutOfOrder = errors.New("an earlier import has stored later records of the same Kafka partition, " +
		"but not this record")
	ErrLeftOut    = errors.New("an earlier run has left out a record")
	ErrOtherTopic = errors.New("another record was stored for this offset by an earlier import")
)

// NewProgress returns the progress of an import that has stored nothing.
func NewProgress(t Template) *Progress {
	return &Progress{template: t, partitions: map[int32]partition{}}
}

// Has reports whether a record is stored. If it returns false and no error, the record can be added.
// Call it for all records of the input, because it counts them to detect ErrLeftOut.
func (p *Progress) Has(r Record) (bool, error) {
	part, known := p.partitions[r.Partition]
	if !known || r.Offset > part.last().Last {
		return false, nil
	}
	within := &part.Ranges[part.search(r.Offset)]
	if r.Offset < within.First {
		return false, ErrOutOfOrder
	}

	otherTime := r.Time < part.MinTime || r.Time > part.MaxTime
	otherContent := r.Offset == part.last().Last && checksum(r) != part.LastChecksum
	if otherTime || otherContent {
		return false, ErrOtherTopic
	}

	if r.Offset >= part.unseen { // a repeated line doesn't count
		within.seen++
		part.unseen = r.Offset + 1
		p.partitions[r.Partition] = part
	}
	if within.seen > within.Count {
		return false, fmt.Errorf("%w between the offsets %d and %d of partition %d",
			ErrLeftOut, within.First, within.Last, r.Partition)
	}
	return true, nil
}

func checksum(r Record) uint32 {
	return crc32.Update(crc32.ChecksumIEEE(r.Key), crc32.IEEETable, r.Payload)
}

// Add counts a record as stored. Its offset must be the highest of its partition so far. Add returns how many
// offsets lie between the record and the previous one. Each partition begins at offset 0, so a first record with the
// offset 500 follows 500 missing ones.
func (p *Progress) Add(r Record) (missing uint64) {
	part, known := p.partitions[r.Partition]
	if known {
		missing = uint64(r.Offset - part.last().Last - 1)
	} else {
		missing = uint64(r.Offset)
		part = partition{MinTime: r.Time, MaxTime: r.Time}
	}

	if known && missing == 0 {
		part.last().Last = r.Offset
	} else {
		part.Ranges = append(part.Ranges, offsetRange{First: r.Offset, Last: r.Offset})
	}
	part.last().Count++
	part.last().seen++
	if len(part.Ranges) > maxRanges {
		part.Ranges = mergeClosest(part.Ranges)
	}

	part.unseen = r.Offset + 1
	part.MinTime = min(part.MinTime, r.Time)
	part.MaxTime = max(part.MaxTime, r.Time)
	part.LastChecksum = checksum(r)
	p.partitions[r.Partition] = part
	return missing
}

// Checkpoint returns the next checkpoint. The caller must store it atomically with the records that were added since
// the previous one, or else stop using p.
func (p *Progress) Checkpoint() ([]byte, error) {
	return json.Marshal(checkpoint{Template: p.template, Partitions: p.partitions})
}

// Restore continues from a checkpoint. It fails if the payload isn't a checkpoint, or is one for another template.
func (p *Progress) Restore(payload []byte) error {
	errForeign := errors.New("it has a message that isn't a checkpoint of this version")
	var c checkpoint
	if err := strictjson.Unmarshal(payload, &c); err != nil || len(c.Partitions) == 0 {
		return errForeign
	}
	if c.Template != p.template {
		return fmt.Errorf("it belongs to an import with the template %q: "+
			"use that template, or choose new --checkpoints to store all records once more", c.Template)
	}

	impossible := func(r offsetRange) bool { return r.First > r.Last || r.Count < 1 }
	for _, part := range c.Partitions {
		if len(part.Ranges) == 0 || slices.ContainsFunc(part.Ranges, impossible) {
			return errForeign
		}
	}
	p.partitions = c.Partitions
	return nil
}
