package scan

import (
	"chorale/segments/format"
	"chorale/topic"
)

// Query holds the topics that a reader wants, and counts the bytes read for that reader. It is not safe for concurrent use.
type Query struct {
	BytesRead     int64 // bytes read from files
	BytesExamined int64 // bytes of indexes read from files, plus decoded bytes of blocks (including cached blocks)
	// Only, if not nil, limits the query to these messages. They must belong to selected topics.
	Only Wanted
	// Yield, if not nil, is called before each file or block is read.
	Yield func()

	sel   *topic.Selection
	asked int // number of topics compared with the selection so far, summed over all files
}

// Wanted is a set with at most one message per topic. It must be safe for concurrent use.
type Wanted interface {
	// Has reports whether the message with this topic and seq is in the set.
	Has(id uint32, seq uint64) bool
	// Within calls found(i, seq) if the set has a message of the topic ids[i], and its seq is in [first, last].
	Within(ids []uint32, first, last uint64, found func(i int, seq uint64))
}

// NewQuery returns a query for the selected topics.
func NewQuery(sel *topic.Selection) *Query { return &Query{sel: sel} }

func (q *Query) yield() {
	if q.Yield != nil {
		q.Yield()
	}
}

// Wants reports whether a topic is wanted.
func (q *Query) Wants(id uint32) bool { return q.sel.Match(id) }

// Concerns reports whether a file may contain a wanted topic, given the common ancestor of the file's topics.
func (q *Query) Concerns(ancestor string) bool { return q.sel.Reaches(ancestor) }

// If the query wants fewer than 1/searchShare of a file's topics, looking them up is faster than scanning all topics.
const searchShare = 16

// blocks returns the numbers of the file's blocks that may contain a wanted message, in ascending order. The file
// covers the seqs [first, last].
func (q *Query) blocks(x *format.Index, first, last uint64) []uint32 {
	if q.Only != nil {
		return x.OfMessages(func(ids []uint32, want func(i int, seq uint32)) {
			q.Only.Within(ids, first, last, func(i int, seq uint64) { want(i, uint32(seq-first)) })
		})
	}
	if q.sel.All() {
		all := make([]uint32, len(x.Blocks))
		for i := range all {
			all[i] = uint32(i)
		}
		return all
	}
	if q.asked > int(q.sel.View().Len()) { // the files so far have cost more checks than listing all wanted topics would
		if wanted := q.sel.Topics(); len(wanted)*searchShare < x.Topics() {
			return x.OfList(wanted)
		}
	}
	q.asked += x.Topics()
	return x.OfTopics(q.sel.Match)
}
