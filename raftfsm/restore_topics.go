package raftfsm

import (
	"encoding/binary"
	"strings"
	"unsafe"

	"chorale/internal/topic"
	"chorale/raftfsm/snapshotfile"
	"chorale/segments"
)

// This file restores the topics of a snapshot. Subscriptions keep using the node's topic table during a restore, so it
// is edited rather than replaced. IDs are reused: a topic is the same only if its ID, name and first seq all agree.
//
// Reading only collects the changes, so a damaged snapshot changes nothing. The first error stays in the
// snapshotfile.Reader. Fail reports a value that makes no sense, and Refuse a snapshot that doesn't fit this node,
// where another one may.

// topicChanges is the difference between the topics of this node and those of a snapshot.
type topicChanges struct {
	forgotten []uint32
	// added has the new topics: ID (4 bytes), first seq (8), size of the name (2) and name. There can be many millions, so
	// they are packed into chunks.
	added [][]byte
}

const addedHeadBytes, addedChunkBytes = 14, 64 << 10

func (c *topicChanges) add(t topic.Topic) {
	if n := len(c.added); n == 0 || len(c.added[n-1])+addedHeadBytes+len(t.Name) > addedChunkBytes {
		c.added = append(c.added, make([]byte, 0, addedChunkBytes))
	}

	b := &c.added[len(c.added)-1]
	*b = binary.LittleEndian.AppendUint32(*b, t.ID)
	*b = binary.LittleEndian.AppendUint64(*b, t.First)
	*b = binary.LittleEndian.AppendUint16(*b, uint16(len(t.Name)))
	*b = append(*b, t.Name...)
}

// apply makes the changes in a topic table. The table's old view ends at seq, the node's last seq before the restore.
// The table copies the names, and apply frees the memory of c as it goes, so call it only once.
func (c *topicChanges) apply(table *topic.Table, seq uint64) error {
	return table.Restore(c.forgotten, func(yield func(topic.Topic) bool) {
		le := binary.LittleEndian
		for i, b := range c.added {
			c.added[i] = nil
			for len(b) > 0 {
				size := int(le.Uint16(b[12:]))
				if !yield(topic.Topic{ID: le.Uint32(b), First: le.Uint64(b[4:]), Name: unsafe.String(&b[addedHeadBytes], size)}) {
					return
				}
				b = b[addedHeadBytes+size:]
			}
		}
	}, seq)
}

// readTopic reads an element of a list of topics that is sorted by ID. The ID is stored as its distance from "next",
// the lowest one that the topic can have. The name is valid until buf changes.
func readTopic(r *snapshotfile.Reader, next uint32, buf *[topic.MaxBytes]byte) (id uint32, name string) {
	id = next + uint32(r.UpTo(uint64(topic.MaxTopics-next)))
	b := buf[:r.UpTo(topic.MaxBytes)]
	r.Full(b)
	name = unsafe.String(&buf[0], len(b))

	if err := topic.Validate(name); err != nil && r.Err == nil {
		r.Fail("topic %d: %w", id, err)
	} else if id == topic.MaxTopics {
		r.Fail("topic ID %d is too high", id)
	}
	return id, name
}

// readTopics reads the snapshot's topics and records in s.topics how they differ from this node's topics. The argument
// "known" holds this node's topics, and knownSeq is its last seq.
func (s *restored) readTopics(r *snapshotfile.Reader, known *topic.View, knownSeq uint64) {
	r.Begin(snapshotfile.Topics)
	count := r.UpTo(topic.MaxTopics)
	topics := &s.state.perTopic
	deletions := s.state.subtrees.TrimPoints.Deletions()

	var buf [topic.MaxBytes]byte
	for range count {
		next := topics.len()
		id, name := readTopic(r, next, &buf)
		t := TopicStats{Messages: r.Uvarint(), Bytes: r.Uvarint(), LastSeq: r.UpTo(s.state.seq)}
		first := t.LastSeq - r.UpTo(t.LastSeq)
		recreated := r.UpTo(t.LastSeq)
		if r.Err != nil {
			return
		}

		// A new topic gets the lowest free ID, so its ID is always less than the seq of its first message.
		idTooHigh := uint64(id) >= first
		deleted := t.LastSeq < deletions.Of(id) // Of is the trim point of the topic's last deletion, or 0
		wrongCount := (t.Messages == 0) != deleted || t.Messages > t.LastSeq-first+1
		if idTooHigh || wrongCount {
			r.Fail("topic %d has %d messages from seq %d to %d", id, t.Messages, first, t.LastSeq)
			return
		}

		// The snapshot has skipped the IDs from next to id, so it has forgotten any topics that this node has there.
		switch {
		case known.First(id) == first && known.Name(id) == name: // the same topic
			s.forgetKnown(r, known, next, id)
		case first <= knownSeq: // this node has applied that message, so it should know the topic
			r.Refuse("topic %d is %q where this node knows it as %q", id, name, known.Name(id))
		default: // a new topic, which replaces any that had its ID
			s.forgetKnown(r, known, next, id+1)
			s.topics.add(topic.Topic{ID: id, Name: name, First: first})
		}

		topics.restore(id, t, recreated)
	}

	s.forgetKnown(r, known, topics.len(), known.Len())
}

// forgetKnown marks this node's topics with IDs in [from, to) as forgotten, because the snapshot doesn't have them.
// The snapshot must explain each by an expiry or a deletion after the topic's first message. Otherwise it is refused:
// it may be older than the topic, and a restore can't undo changes of the table.
func (s *restored) forgetKnown(r *snapshotfile.Reader, known *topic.View, from, to uint32) {
	deletions := s.state.subtrees.TrimPoints.Deletions()
	for id := from; id < min(to, known.Len()) && r.Err == nil; id++ {
		// ExpiredEnds is above the last seq of each expired topic that was forgotten, and Before is above all deletions.
		switch name := known.Name(id); {
		case name == "": // the ID is free here, too
		case known.First(id) >= max(deletions.ExpiredEnds().Of(name), deletions.Before()):
			r.Refuse("this node knows topic %d, %q, which the snapshot neither has nor has forgotten", id, name)
		default:
			s.topics.forgotten = append(s.topics.forgotten, id)
		}
	}
}

// readForgotten reads the names of the forgotten topics that have messages in a memtable. It sets t.Name to a function
// that returns these names, and "" for all other topics.
// The node needs the names to build the same segment as the others. Forgetting a topic seals the memtable that has its
// messages, so the open one never has such names.
func (s *restored) readForgotten(r *snapshotfile.Reader, t *segments.Memtable) {
	names := map[uint32]string{}
	t.Name = func(id uint32) string { return names[id] }

	var buf [topic.MaxBytes]byte
	for next, count := uint32(0), r.Uvarint(); count > 0 && r.Err == nil; count-- {
		id, name := readTopic(r, next, &buf)
		names[id] = strings.Clone(name)
		next = id + 1
	}

	if len(names) > 0 && !t.Sealed {
		r.Fail("the open memtable has forgotten topics")
	}
}
