package replica

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"chorale/retention"
)

// Deleted is a topic whose messages have all expired. Last was its newest message.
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

// allTrimPoints has the trim points of the subtrees and the whole stream, and what they were made from.
type allTrimPoints struct {
	subtrees *retention.TrimPoints
	oldest   uint64
	all      *retention.TrimPoints
}

// emptied lists the topics that had no messages left when the stream ended at seq end, ascending by Last.
type emptied struct {
	trimPoints *retention.TrimPoints
	end        uint64
	topics     []Deleted
}

// trimPoints returns the trim points that this node has applied, of subtrees and of the whole stream.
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

// emptiedTopics returns the topics without messages. It looks at every topic, so subscriptions with the same trim
// points share the result.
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

// Deleted returns matching topics whose messages have all expired. A topic is reported once Next has passed the
// seq of its last message. Each call clears the list. asOf was the end of the stream when the topics were found, or is
// 0 if Next can't have skipped any.
func (s *Subscription) Deleted() (topics []Deleted, asOf uint64) {
	topics, asOf = s.deleted, s.deletedAsOf
	s.deleted, s.deletedAsOf = nil, 0
	return topics, asOf
}
