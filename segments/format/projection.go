package format

import "slices"

// A projection is a second copy of some messages, in another order. The term is C-Store's (Stonebraker and others,
// "C-Store: a column-oriented DBMS", 2005). A covering index in PostgreSQL is the same idea.
//
// Row groups (rowgroup.go) gather a topic only within a part of the stream, at most 144 MiB. A topic that is always
// active has a piece in each of them, and each piece is one read of the disk. If the pieces are small, the topic is
// quiet. If there are also three or more, it is scattered: its reader pays for the length of other people's history.
// Larger row groups would cure that, but the reader of all topics needs a whole one in memory.
//
// So a merge writes scattered topics twice. After its row groups, a store has them again, sorted by topic over the
// whole file. With the quiet topics a and b, a busy topic X, and three row groups:
//
//	row groups:  [a1] [b2] [X3…X9] | [a11] [b10] [X12…X19] | [a20] [b29] [X21…X28]
//	projection:  [a1 a11 a20] [b2 b10 b29]
//
// The reader of a takes the projection, and needs one read instead of three. The reader of everything takes the row
// groups, one at a time. X is stored only once, because each of its pieces is large enough to be worth a read. The
// reader of a and X uses both orders.
//
// The blocks of the projection are ordinary blocks with the highest numbers, and both indexes list them as usual. The
// directory says where they begin. A projection has either all of a topic's messages in the file, or none.
// segments/scan/order.go chooses the order for each reader, and docs/decisions/row-groups.md has the costs.

const (
	// ReadBytes is how many bytes of records cost about as much as one more read. A common cloud volume allows 3,000 reads
	// and 125 MiB per second, which is 43 KiB of compressed records per read.
	ReadBytes = 64 << 10

	// leastPieces is the number of pieces from which a topic is scattered. Even a short-lived topic has two if a row
	// group ends during its life.
	leastPieces = 3

	// neighbourhood is how many topics in tree order are judged together; see appendProjected.
	neighbourhood = 64
)

// BeginProjection ends the row groups, and returns the topics that belong in the projection, in tree order. The caller
// must then write all their records a second time. Count has no effect from now on.
func (w *Writer) BeginProjection() (topics []TopicVolume) {
	w.projecting = true
	for neighbours := range slices.Chunk(w.sortedTopics(), neighbourhood) {
		topics = appendProjected(topics, neighbours)
	}
	return topics
}

// appendProjected appends those of some neighbouring topics that belong in the projection.
//
// These are the scattered ones. If they have at least as many bytes as the other quiet topics, those come along,
// because clients read subtrees. Say accounts/7/trade has 40 pieces, and accounts/7/alert has two. Without the alerts
// in the projection, the reader of accounts/7/** would need three reads instead of one.
func appendProjected(topics []TopicVolume, neighbours []*topicEntry) []TopicVolume {
	var scatteredBytes, otherBytes uint64
	for _, t := range neighbours {
		if t.scattered() {
			scatteredBytes += t.volume.Bytes
		} else if t.quiet() {
			otherBytes += t.volume.Bytes
		}
	}

	mostlyScattered := scatteredBytes >= otherBytes
	for _, t := range neighbours {
		if t.scattered() || (mostlyScattered && t.quiet()) {
			topics = append(topics, t.volume)
		}
	}
	return topics
}

// quiet reports whether the topic's average piece costs less to transfer than to reach.
func (t *topicEntry) quiet() bool { return t.volume.Bytes < uint64(t.blocks.pieces())*ReadBytes }

func (t *topicEntry) scattered() bool { return t.quiet() && t.blocks.pieces() >= leastPieces }
