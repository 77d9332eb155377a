package scan

import (
	"chorale/segments/format"
	"chorale/topic"
)

// Query is the selection of a reader, and statistics about what was read for it. It is not safe for concurrent use.
type Query struct {
	BytesRead     int64 // from files
	BytesExamined int64 // of indexes that were read, and of records in the blocks, cached or not
	sel           *topic.Selection
	topics        *topic.Table

	asked  int      // how many topics of files were compared with the selection
	wanted []uint32 // IDs of the wanted topics; filled once asked exceeds the number of topics
	listed uint32   // topics with a lower ID were already considered for wanted
}

// NewQuery returns a query for the selected topics.
func (s *Scanner) NewQuery(sel *topic.Selection) *Query { return &Query{sel: sel, topics: s.Topics} }

// Wants reports whether a topic is wanted.
func (q *Query) Wants(id uint32) bool { return q.sel.Match(id) }

// Concerns reports whether a file can have a wanted topic. ancestor is that of the file.
func (q *Query) Concerns(ancestor string) bool { return q.sel.Reaches(ancestor) }

// Looking up each wanted topic beats scanning a file's topics if fewer than 1/searchShare of them are wanted.
const searchShare = 16

// blocks returns the blocks of a file that can have a wanted message, ascending.
func (q *Query) blocks(x *format.Index) []uint32 {
	if q.sel.All() {
		all := make([]uint32, len(x.Blocks))
		for i := range all {
			all[i] = uint32(i)
		}
		return all
	}
	if n := q.topics.Len(); q.asked > int(n) {
		for ; q.listed < n; q.listed++ {
			if q.sel.Match(q.listed) {
				q.wanted = append(q.wanted, q.listed)
			}
		}
		if len(q.wanted)*searchShare < x.Topics() {
			return x.OfList(q.wanted)
		}
	}
	q.asked += x.Topics()
	return x.OfTopics(q.sel.Match)
}
