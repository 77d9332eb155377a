package erasure

import (
	"cmp"
	"context"
	"slices"

	"chorale/compactor"
	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/segments"
)

// search finds the files that still have messages of a batch of erasures, and plans the compaction jobs that rewrite
// them. The leader's Director uses one for each batch. It is not safe for concurrent use.
//
// It needs to look at each range only once: compaction never brings a message back.
type search struct {
	state   *raftfsm.FSM
	history *segments.History
	erased  raftfsm.Erased
	filters []*topic.Filters
	seq     uint64 // of the batch
	clean   uint64 // no file has a message of the batch up to this seq
}

// filtersPerSet is so low that a set never exceeds the limits of topic.ParseFilters.
const filtersPerSet = 100

// newSearch returns a search for the batch that is being rewritten.
func newSearch(e raftfsm.Erasures, state *raftfsm.FSM, history *segments.History) *search {
	seq := e.Begun().Seq
	batch := e.Rewriting()
	s := &search{state: state, history: history, erased: raftfsm.ErasedBy(batch), seq: seq}

	var all []string
	for _, e := range batch {
		all = append(all, e.Filters...)
	}
	for some := range slices.Chunk(all, filtersPerSet) {
		set, err := topic.ParseFilters(some...)
		if err != nil {
			panic(err) // the state machine has checked each filter
		}
		s.filters = append(s.filters, set)
	}
	return s
}

// next returns the files of the oldest range that has messages of the batch, and those of them that have such messages.
// Both are empty if there is no such range. The error is that of ctx or of History.Volumes.
func (s *search) next(ctx context.Context) (files []segments.FileMeta, affected []compactor.AffectedStore, err error) {
	for _, r := range s.history.Manifest().Ranges() {
		if r.Last <= s.clean || r.First > s.seq {
			continue
		}

		for _, f := range r.Files {
			found, err := s.finds(f)
			if err != nil || ctx.Err() != nil {
				return nil, nil, cmp.Or(err, ctx.Err())
			}
			if found { // most erasures remove a tiny part of a store
				affected = append(affected, compactor.AffectedStore{Hash: f.Hash, Bytes: f.Bytes, LeftBytes: f.Bytes})
			}
		}

		if len(affected) > 0 {
			return r.Files, affected, nil
		}
		s.clean = r.Last
	}
	return nil, nil, nil
}

// finds reports whether a file of the manifest has a message of the batch. That includes messages that were deleted or
// had expired before the erasure.
func (s *search) finds(f segments.FileMeta) (bool, error) {
	if !slices.ContainsFunc(s.filters, func(set *topic.Filters) bool { return set.Overlaps(f.FirstTopic, f.LastTopic) }) {
		return false, nil
	}

	points := s.state.TrimPoints()
	trimPoint := points.InFile(s.state.Topics()) // after the points, which a topic loses when it is forgotten

	// Volumes lists the file's topics, each with its first seq there. That message must go if it is hidden (below the
	// trim point), and an erasure of this batch covers it (below erased.Before).
	for t, err := range s.history.Volumes([]segments.FileMeta{f}) {
		if err != nil || (t.First < trimPoint(t.ID, t.Name) && t.First < s.erased.Before(t.Name)) {
			return err == nil, err
		}
	}
	return false, nil
}
