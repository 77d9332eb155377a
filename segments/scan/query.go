package scan

import (
	"cmp"
	"math"

	"chorale/internal/topic"
	"chorale/segments/manifest"
)

// Query holds the topics that a reader wants, and counts the bytes read for that reader. It is not
// safe for concurrent use.
type Query struct {
	BytesRead     int64 // bytes read from files
	BytesExamined int64 // bytes of indexes, plus decoded bytes of blocks, whether they were cached or not

	// Only, if not nil, limits the query to these messages. They must belong to selected topics.
	// A read of the latest values sets it, and so skips the files and blocks that have no value.
	Only Wanted
	// Until is the last seq that the reader needs for now. A scan loads later messages only if they share blocks with
	// earlier ones.
	Until uint64
	// End is a seq after which the reader will probably be closed. A large window ends there, although reading on then
	// means decoding its blocks again. End has no effect once the reader has reached it.
	End uint64

	// TakesBlocks, if not nil, reports whether the reader now takes stubs, whose blocks have about so many stored bytes.
	TakesBlocks func(bytes int64) bool

	// Yield, if not nil, is called before each page or block is read. Its error ends the scan.
	Yield func() error
	// Impatient makes a direct read fail with ErrMustWait instead of waiting for the disk. Other scans can't have it.
	Impatient bool
	// Tenant identifies the scans that share one place in the queue for memory; see Budget.
	Tenant uint64
	// Slow limits a window to the reader's share of the Budget. segments.Reader sets it once it has made others wait.
	// If it applied to all readers, those whose windows just fit would get shorter ones, and decode up to half as much
	// again.
	Slow bool

	sel      *topic.Selection
	filters  *topic.Filters
	thinning int64 // at most one in this many decoded bytes was wanted in the last large window
	urgent   bool  // its requests to the object store pass the queue; see SeekTime

	// For a fork, the counts at which it began:
	forkedRead, forkedExamined int64

	// For Explain:
	indexBytes, cachedIndexBytes int64
	indexReads                   indexReads
}

// Wanted is a set with at most one message per topic. It must be safe for concurrent use.
type Wanted interface {
	// Has reports whether the message with this topic and seq is in the set.
	Has(id uint32, seq uint64) bool
	// Within returns the seq of a topic's message, if the set has one whose seq is in [first, last].
	Within(id uint32, first, last uint64) (seq uint64, ok bool)
	// Overlaps reports whether the set may have a message whose seq is in [first, last].
	Overlaps(first, last uint64) bool
	// Topics returns filters for at least the topics whose message has a seq in [first, last], or nil if they are many.
	Topics(first, last uint64) *topic.Filters
}

// NewQuery returns a query for the selected topics.
func NewQuery(sel *topic.Selection) *Query {
	return &Query{sel: sel, filters: sel.Filters(), Until: math.MaxUint64}
}

// Fork returns a copy of the query for another goroutine. The copy can't load windows, because it lacks the
// topic.Selection, which is not safe for concurrent use. It has no Yield either.
func (q *Query) Fork() *Query {
	fork := *q
	fork.sel, fork.Yield = nil, nil
	fork.forkedRead, fork.forkedExamined = q.BytesRead, q.BytesExamined
	return &fork
}

// Join adds the bytes that a fork has read and examined.
func (q *Query) Join(fork *Query) {
	q.BytesRead += fork.BytesRead - fork.forkedRead
	q.BytesExamined += fork.BytesExamined - fork.forkedExamined
}

func (q *Query) yield() error {
	if q.Yield == nil {
		return nil
	}
	return q.Yield()
}

// Wants reports whether a topic is wanted.
func (q *Query) Wants(id uint32) bool { return q.sel.Match(id) }

// WantsAll reports whether all ordinary topics are wanted.
func (q *Query) WantsAll() bool { return q.filters.AllOrdinary() }

// Concerns reports whether a file may contain a wanted message.
// It needs only the manifest. A placeholder stands for a range without messages.
func (q *Query) Concerns(m *manifest.FileMeta) bool {
	return !m.Placeholder() && q.filters.Overlaps(m.FirstTopic, m.LastTopic) &&
		(q.Only == nil || (q.Only.Overlaps(m.First, m.Last) && q.filtersFor(m).Overlaps(m.FirstTopic, m.LastTopic)))
}

// filtersFor returns the filters with which to search a file. A topic's value is in only one range, so a read of the
// latest values needn't look for the topic in the others.
func (q *Query) filtersFor(m *manifest.FileMeta) *topic.Filters {
	if q.Only == nil {
		return q.filters
	}
	return cmp.Or(q.Only.Topics(m.First, m.Last), q.filters)
}

// covers reports whether all blocks of a file are read. For a reader of all ordinary topics, dropping the reserved
// records costs less than searching the whole topic index.
func (q *Query) covers(m *manifest.FileMeta) bool {
	return q.Only == nil && (q.filters.AllOrdinary() || q.filters.CoversAll(m.FirstTopic, m.LastTopic))
}
