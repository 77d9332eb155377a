package replica

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"chorale/retention"
)

// Deleted is a topic whose messages have all expired. Last is the seq of its last message.
type Deleted struct {
	Topic uint32
	Last  uint64
}

// emptiedCache keeps what all subscriptions need to know about expired messages.
type emptiedCache struct {
	trimPoints atomic.Pointer[allTrimPoints]

	mu     sync.Mutex // held while all topics are searched
	topics *emptied
}

// allTrimPoints caches the combined trim points of the subtrees and the whole stream. The first two fields are the key.
type allTrimPoints struct {
	subtrees *retention.TrimPoints
	oldest   uint64
	all      *retention.TrimPoints
}

// emptied is a list of fully expired topics, sorted by Last. Its field "end" was the newest seq when the list was made.
type emptied struct {
	trimPoints *retention.TrimPoints
	end        uint64
	topics     []Deleted
}

// trimPoints returns this node's current trim points, both for subtrees and for the whole stream.
func (r *Replica) trimPoints() *retention.TrimPoints {
	subtrees, oldest := r.fsm.TrimPoints(), r.history.Oldest()
	if p := r.emptied.trimPoints.Load(); p != nil && p.subtrees == subtrees && p.oldest == oldest {
		return p.all
	}
	all := subtrees
	if oldest > 1 {
		all = subtrees.With(retention.TrimPoint{Filter: retention.WholeStream, Seq: oldest})
	}
	r.emptied.trimPoints.Store(&allTrimPoints{subtrees, oldest, all})
	return all
}

// emptiedTopics returns the topics whose messages have all expired. This takes a scan of all topics, so subscriptions with
// the same trim points share the result.
func (r *Replica) emptiedTopics(p *retention.TrimPoints) *emptied {
	cache := &r.emptied
	cache.mu.Lock()
	defer cache.mu.Unlock()
	if cache.topics != nil && cache.topics.trimPoints == p {
		return cache.topics
	}
	stats, end := r.fsm.AllTopicStats()
	out := &emptied{trimPoints: p, end: end}
	for id := range stats.Len() {
		if last := stats.At(id).LastSeq; last < p.Highest() && last < p.Of(r.topics.Name(id)) {
			out.topics = append(out.topics, Deleted{id, last})
		}
	}
	slices.SortFunc(out.topics, func(a, b Deleted) int { return cmp.Compare(a.Last, b.Last) })
	cache.topics = out
	return out
}

// noteDeleted records the matching topics that have no messages left and whose last seq is in (after, to].
func (s *Subscription) noteDeleted(after, to uint64) {
	p := s.cursor.TrimPoints()
	if p.Highest() <= after+1 {
		return
	}
	found := s.replica.emptiedTopics(p)
	s.deletedAsOf = found.end
	i, _ := slices.BinarySearchFunc(found.topics, after+1, func(d Deleted, seq uint64) int { return cmp.Compare(d.Last, seq) })
	for _, d := range found.topics[i:] {
		if d.Last > to {
			break
		}
		if s.cursor.Wants(d.Topic) {
			s.deleted = append(s.deleted, d)
		}
	}
}

// Deleted returns the matching topics whose messages have all expired, and clears that list. A topic is reported after Next
// has passed the seq of the topic's last message. asOf is the seq at which the stream ended when the topics were found. It
// is 0 if Next has only read seqs at or after the highest trim point.
func (s *Subscription) Deleted() (topics []Deleted, asOf uint64) {
	topics, asOf = s.deleted, s.deletedAsOf
	s.deleted, s.deletedAsOf = nil, 0
	return topics, asOf
}
