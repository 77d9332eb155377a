package format

import (
	"slices"

	"chorale/internal/topic"
)

// A projection is a second copy of some messages, in another order. The term is C-Store's (Stonebraker and others,
// "C-Store: a column-oriented DBMS", 2005). A covering index in PostgreSQL is the same idea.
//
// Row groups (rowgroup.go) gather a topic only within a part of the stream, normally 16 MiB. A topic that is always
// active has a piece in each of them, and each piece is one read of the disk. If the pieces are small, the topic is
// quiet. If there are also three or more, it is scattered: its reader pays for the length of other people's history.
// Larger row groups would cure that, but each reader of all topics would need that much more memory.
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
// Clients also read subtrees, so the quiet topics of a subtree are judged together, as if they were one topic. For
// example, each order in customers/7/orders/ID lives for a minute, and has one piece. But customers/7 has a small piece
// in every row group, so all its orders are projected. With names like orders/ID, nothing is: the subtree orders has
// large pieces, and each single order has too few.
//
// The blocks of the projection are ordinary blocks with the highest numbers, and both indexes list them as usual. The
// directory says where they begin. A projection has either all of a topic's messages in the file, or none.
// segments/scan/order.go chooses the order for each reader, and segments/DESIGN.md has the costs.

// These constants decide what a store contains, and all nodes must build the same content. So changing one needs a
// feature level (raftfsm/DESIGN.md). Readers have their own constants for their estimates.
const (
	// PieceBytes is the size of records from which a piece is worth a read of its own. A common cloud volume allows 3,000
	// reads and 125 MiB per second, which is 43 KiB of compressed records per read.
	PieceBytes = 64 << 10

	// leastPieces is the number of pieces from which topics are scattered. Even a short-lived topic has two if a row
	// group ends during its life.
	leastPieces = 3

	// pieceGap is how many other blocks may lie between two blocks of one piece. A topic that has messages only in the
	// first and the last slice of a row group still takes one read.
	pieceGap = RowGroupSlices - 2
)

// BeginProjection ends the row groups, and returns the topics that belong in the projection, in tree order. The caller
// must then write all their records a second time. Count has no effect from now on.
func (w *Writer) BeginProjection() []TopicVolume {
	w.projecting = true
	quiet := slices.DeleteFunc(w.sortedTopics(), func(t *topicEntry) bool { return !t.isQuiet() })

	s := selection{blocks: make([]uint32, w.dir.Blocks)}
	s.addScattered(quiet, 0)

	w.quietBytes = bytesOf(quiet)
	for _, t := range s.topics {
		w.quietBytes -= t.Bytes
	}
	return s.topics
}

// isQuiet reports whether the topic's average piece costs less to transfer than to reach.
func (t *topicEntry) isQuiet() bool { return t.volume.Bytes < uint64(t.blocks.pieces())*PieceBytes }

func bytesOf(topics []*topicEntry) (sum uint64) {
	for _, t := range topics {
		sum += t.volume.Bytes
	}
	return sum
}

// selection collects the topics of a projection.
type selection struct {
	topics []TopicVolume

	// selection.pieces marks block n by setting blocks[n] to the number of its call, so it never has to clear the list.
	blocks []uint32
	calls  uint32

	// buffers
	marked []uint32
	runs   []byte
}

// addScattered adds the largest subtrees that are scattered. The topics are quiet, in tree order, and have the given
// number of levels in common.
func (s *selection) addScattered(topics []*topicEntry, levels int) {
	for len(topics) > 0 {
		n := 1
		for n < len(topics) && topic.CommonLevels(topics[0].volume.Name, topics[n].volume.Name) > levels {
			n++
		}
		subtree := topics[:n]
		topics = topics[n:]

		pieces := s.pieces(subtree)
		scattered := pieces >= leastPieces && bytesOf(subtree) < uint64(pieces)*PieceBytes
		if scattered {
			for _, t := range subtree {
				s.topics = append(s.topics, t.volume)
			}
		} else if n > 1 {
			// Go straight to the level at which the subtree branches.
			s.addScattered(subtree, topic.CommonLevels(subtree[0].volume.Name, subtree[n-1].volume.Name))
		}
	}
}

// pieces returns how many pieces some topics have together.
func (s *selection) pieces(topics []*topicEntry) (n int) {
	s.calls++
	s.marked = s.marked[:0]
	for _, t := range topics {
		s.runs = t.blocks.appendRuns(s.runs[:0])
		for block := range eachBlock(s.runs) {
			if s.blocks[block] != s.calls {
				s.blocks[block] = s.calls
				s.marked = append(s.marked, block)
			}
		}
	}

	for _, block := range s.marked {
		closeBefore := s.blocks[block-min(block, pieceGap+1) : block]
		if beginsPiece := !slices.Contains(closeBefore, s.calls); beginsPiece {
			n++
		}
	}
	return n
}
