package message

import (
	"encoding/binary"
	"fmt"
	"math"
)

// Link is a message's place in the stream and in its topic, without its content. A node sends the link of each message
// that a search has skipped, so that the subscriber can still check that none is missing.
//
// A list of links is sorted by seq. Each has three uvarints: its seq minus the seq of the previous link (0 for the
// first), its topic ID, and its seq minus its prev.
type Link struct {
	Topic     uint32
	Seq, Prev uint64
}

// Link returns the link of a record.
func (r Record) Link() Link { return Link{Topic: r.Topic(), Seq: r.Seq(), Prev: r.Prev()} }

// AppendLink appends a link to a list whose last link has the given seq.
func AppendLink(list []byte, last uint64, l Link) []byte {
	list = binary.AppendUvarint(list, l.Seq-last)
	list = binary.AppendUvarint(list, uint64(l.Topic))
	return binary.AppendUvarint(list, l.Seq-l.Prev)
}

// SplitLink returns the first link of a list, and the rest. last is the seq of the link before it.
func SplitLink(list []byte, last uint64) (l Link, rest []byte, err error) {
	var numbers [3]uint64
	for i := range numbers {
		n, width := binary.Uvarint(list)
		if width <= 0 {
			return Link{}, nil, fmt.Errorf("%w: the link after seq %d is incomplete", ErrCorrupt, last)
		}
		numbers[i] = n
		list = list[width:]
	}

	seq, topic, back := last+numbers[0], numbers[1], numbers[2]
	if seq <= last || topic > math.MaxUint32 || back == 0 || back > seq {
		return Link{}, nil, fmt.Errorf("%w: the link after seq %d is out of range", ErrCorrupt, last)
	}
	return Link{Topic: uint32(topic), Seq: seq, Prev: seq - back}, list, nil
}
