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

// Progress says exactly which records of one Kafka topic are stored. It isn't safe for concurrent use.
//
// The last offset of each partition wouldn't be enough. If a run has stored the offsets 5 and 9, then 7 may have been
// compacted away, but it may also have been left out. If it appears later, it must not count as stored.
//
// So Progress has ranges of offsets. A compacted topic can have millions, so a checkpoint has only those that may have
// changed since the previous one. That includes the last range of each partition. If the offsets have no holes, the
// last checkpoint is therefore complete. In any case, it is enough to recognize new records.
type Progress struct {
	template   Template
	partitions map[int32]partition
}

type checkpoint struct {
	Template   Template            `json:"template"`
	Partitions map[int32]partition `json:"partitions"`
}

// partition describes the stored records of a partition. There is at least one.
type partition struct {
	Ranges []offsetRange `json:"ranges"` // ascending
	Count  int64         `json:"count"`  // of all stored records, even if Ranges lacks some

	// These reveal a Kafka topic that has the same name and offsets, but other records.
	MinTime      int64  `json:"min_time"`
	MaxTime      int64  `json:"max_time"`
	LastChecksum uint32 `json:"last_checksum"`

	saved int // how many ranges are final, and part of earlier checkpoints
}

type offsetRange struct {
	First int64 `json:"first"`
	Last  int64 `json:"last"`
}

func (p partition) last() *offsetRange { return &p.Ranges[len(p.Ranges)-1] }

// search returns the index of the first range that doesn't end before an offset.
func (p partition) search(offset int64) int {
	return sort.Search(len(p.Ranges), func(i int) bool { return p.Ranges[i].Last >= offset })
}

func (p partition) complete() bool {
	var count int64
	for _, r := range p.Ranges {
		count += r.Last - r.First + 1
	}
	return count == p.Count
}

// The errors of Progress.Has.
var (
	ErrOutOfOrder = errors.New("the checkpoints have later records of its partition, but not this one")
	ErrOtherTopic = errors.New("another record was stored for this offset")
)

// NewProgress returns the progress of an import that has stored nothing.
func NewProgress(t Template) *Progress {
	return &Progress{template: t, partitions: map[int32]partition{}}
}

// Has reports whether a record is stored. If it returns false and no error, the record can be added.
func (p *Progress) Has(r Record) (bool, error) {
	part, known := p.partitions[r.Partition]
	if !known || r.Offset > part.last().Last {
		return false, nil
	}
	if r.Offset < part.Ranges[part.search(r.Offset)].First {
		return false, ErrOutOfOrder
	}

	otherTime := r.Time < part.MinTime || r.Time > part.MaxTime
	otherContent := r.Offset == part.last().Last && checksum(r) != part.LastChecksum
	if otherTime || otherContent {
		return false, ErrOtherTopic
	}
	return true, nil
}

func checksum(r Record) uint32 {
	return crc32.Update(crc32.ChecksumIEEE(r.Key), crc32.IEEETable, r.Payload)
}

// Add counts a record as stored. Its offset must be the highest of its partition so far. Add returns how many
// offsets lie between the record and the previous one.
func (p *Progress) Add(r Record) (missing uint64) {
	part, known := p.partitions[r.Partition]
	if known {
		missing = uint64(r.Offset - part.last().Last - 1)
	} else {
		part = partition{MinTime: r.Time, MaxTime: r.Time}
	}

	if known && missing == 0 {
		part.last().Last = r.Offset
	} else {
		part.Ranges = append(part.Ranges, offsetRange{r.Offset, r.Offset})
	}

	part.Count++
	part.MinTime = min(part.MinTime, r.Time)
	part.MaxTime = max(part.MaxTime, r.Time)
	part.LastChecksum = checksum(r)
	p.partitions[r.Partition] = part
	return missing
}

// Checkpoint returns the next checkpoint. The caller must store it atomically with the records that were added since
// the previous one, or else stop using p.
func (p *Progress) Checkpoint() ([]byte, error) {
	c := checkpoint{Template: p.template, Partitions: map[int32]partition{}}
	for id, part := range p.partitions {
		changed := part
		changed.Ranges = part.Ranges[part.saved:]
		c.Partitions[id] = changed

		part.saved = len(part.Ranges) - 1
		p.partitions[id] = part
	}
	return json.Marshal(c)
}

// Restore applies a checkpoint, and keeps what p knows about earlier offsets. It fails if the payload isn't a
// checkpoint, or is one for another template.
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

	for id, part := range c.Partitions {
		reversed := slices.ContainsFunc(part.Ranges, func(r offsetRange) bool { return r.First > r.Last })
		if len(part.Ranges) == 0 || reversed {
			return errForeign
		}

		old := p.partitions[id]
		earlier := old.Ranges[:old.search(part.Ranges[0].First)]
		part.Ranges = append(earlier, part.Ranges...)
		part.saved = len(part.Ranges) - 1
		p.partitions[id] = part
	}
	return nil
}

// Complete reports whether p knows all stored offsets. If not, restore all checkpoints, oldest first.
func (p *Progress) Complete() bool {
	for _, part := range p.partitions {
		if !part.complete() {
			return false
		}
	}
	return true
}
