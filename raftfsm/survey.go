package raftfsm

import (
	"cmp"
	"iter"
	"slices"

	"chorale/internal/retention"
	"chorale/internal/topic"
)

// This file finds the topics of a Delete. Comparing millions of names with a filter takes too long for one entry. So
// the leader first proposes a series of Survey commands, each of which examines some topics. The Delete then examines
// only what has changed since the survey began.
//
// A survey is a cache, and not a part of the state. A Delete has the same result with all of it, a part of it, or none.
// So snapshots don't have it, and nobody must finish or cancel the survey of a leader that has failed.
//
// The results are kept per block of consecutive topic IDs. The Delete takes a block from the survey, unless:
//
//   - The survey hasn't reached the end of the block.
//   - A topic of the block has got a message, or was deleted or forgotten. Each of these raises the block's
//     perTopic.changedAt above the seq at which the survey began. That includes a Forget, although it takes no seq.
//   - The last message of a matching topic may have expired. Expiry moves a trim point and visits no topic, so
//     changedAt doesn't show it. The Delete compares the trim points with those that the survey has saved.
//
// For example, a survey of a/** begins at seq 100, and a/x then gets seq 101. The Delete checks the block of a/x again,
// and takes all other blocks from the survey.

// DefaultTopicsPerEntry is how many topics one Survey examines.
const DefaultTopicsPerEntry = 1 << 16

// Survey is the command that does a piece of the work of a following Delete. It doesn't change the state.
type Survey struct {
	Filter string `json:"filter,omitzero"` // one of Delete.Targets
	Topics uint32 `json:"topics,omitzero"` // how many more IDs to examine
	// First marks the first command for a Delete. It discards all earlier surveys.
	First bool `json:"first,omitzero"`
}

// Surveys returns the commands that should precede c, so that no entry examines much more than perEntry topics. A small
// deletion needs none. The surveys of two deletions shouldn't overlap in the log, because each discards the other.
func (c Delete) Surveys(names *topic.View, perEntry int) (list []Survey) {
	targets, _ := c.Targets() // an invalid Delete is refused at once
	for _, target := range targets {
		ids, finished := names.Find(target, perEntry) // gives up after about perEntry lookups
		if fitsOneEntry := finished && len(ids) <= perEntry; fitsOneEntry {
			continue
		}

		filter := target.Canonical()[0] // a target is a set of one filter
		for done := 0; done < int(names.Len()); done += perEntry {
			list = append(list, Survey{Filter: filter, Topics: uint32(perEntry), First: len(list) == 0})
		}
	}
	return list
}

// survey is what the Survey commands for one filter have found.
type survey struct {
	seq    uint64                // the end of the stream when the survey began
	points *retention.TrimPoints // of the same moment; only those of limits on age and size
	next   uint32                // all lower IDs have been examined
	found  []matches             // ascending
}

// matches describes the topics in one block of IDs that match a filter.
//
// A Delete removes the living topics, which are those with a message left. The others are empty, but not forgotten yet.
// They matter to an erasure, because it removes their names too.
type matches struct {
	all, living retention.Block

	// The tombstone gets its range of seqs from livingSeqs, or from allSeqs for an erasure. Both leave out what an earlier
	// deletion has removed. They include expired messages, because afterwards only the tombstone can tell a slow reader
	// that it has missed those.
	allSeqs, livingSeqs seqRange

	// lastSeqs spans the last messages of the living topics. Only expiry within it can make one of them empty.
	lastSeqs seqRange
}

func noMatches(number uint32) matches {
	return matches{all: retention.Block{Number: number}, living: retention.Block{Number: number}}
}

// seqRange is the seqs from first to last. The zero value is empty.
type seqRange struct{ first, last uint64 }

// include widens r to contain another range, unless that is empty.
func (r *seqRange) include(other seqRange) {
	switch {
	case other.last < max(other.first, 1): // other is empty
	case r.last == 0: // r is empty
		*r = other
	default:
		*r = seqRange{min(r.first, other.first), max(r.last, other.last)}
	}
}

// seqRanges is an ascending list of ranges that don't overlap.
type seqRanges []seqRange

func (list seqRanges) overlaps(r seqRange) bool {
	if len(list) == 0 {
		return false
	}
	i, _ := slices.BinarySearchFunc(list, r.first, func(x seqRange, seq uint64) int { return cmp.Compare(x.last, seq) })
	return i < len(list) && list[i].first <= r.last
}

// applySurvey continues the survey of a filter, or begins it. Its errors wrap topic.ErrFilter.
func (f *FSM) applySurvey(_ uint64, c Survey) error {
	target, err := topic.ParseFilters(c.Filter)
	if err != nil {
		return err
	}
	m := f.newMatcher(target)

	if c.First {
		clear(f.surveys)
	}
	s := f.surveys[c.Filter]
	if s == nil {
		s = &survey{seq: f.state.seq, points: retention.NewTrimPoints(m.points.List())}
		f.surveys[c.Filter] = s
	}

	for end := s.next + min(c.Topics, f.state.perTopic.len()-s.next); s.next < end; s.next++ {
		s.found = m.collect(s.found, s.next)
	}
	return nil
}

// matchesOf ranges over the topics that match one of Delete.Targets now. It uses up the survey of that filter.
func (f *FSM) matchesOf(target *topic.Filters) iter.Seq[matches] {
	m := f.newMatcher(target)
	filter := target.Canonical()[0]
	if s := f.surveys[filter]; s != nil {
		delete(f.surveys, filter)
		return m.complete(s)
	}

	var found []matches
	for id := range m.names.Matching(target) {
		found = m.collect(found, id)
	}
	return slices.Values(found)
}

// matcher compares topics with one filter during one entry.
type matcher struct {
	target *topic.Filters
	state  *state
	names  *topic.View
	points *retention.TrimPoints
	work   *surveyWork
}

// surveyWork counts the topics of which matchers have read the name, and those that they have checked for changes.
// Tests use it to bound the work of an entry.
type surveyWork struct{ examined, checked int }

func (f *FSM) newMatcher(target *topic.Filters) *matcher {
	return &matcher{target: target, state: &f.state, names: f.topics.View(), points: f.AllTrimPoints(), work: &f.work}
}

// examine reports whether a topic matches, and if so, whether its last message has yet to expire. The points of rules
// with KeepLast don't matter, because they never pass a topic's last message.
func (m *matcher) examine(id uint32) (match, unexpired bool) {
	m.work.examined++
	name := m.names.Name(id)
	if name == "" || !m.target.Match(name) {
		return false, false
	}

	last := m.state.perTopic.lastSeq(id)
	aboveAllPoints := last >= m.points.ExpiredBefore() // saves the lookup by name
	return true, aboveAllPoints || last >= m.points.Of(name)
}

// add adds a matching topic to its block.
func (m *matcher) add(block *matches, id uint32, unexpired bool) {
	// A deleted topic keeps its ID and its last seq. So its range is empty until it gets a new message.
	deletedBefore := m.points.Deletions().Of(id) // 0 if it was never deleted
	seqs := seqRange{max(m.names.First(id), deletedBefore), m.state.perTopic.lastSeq(id)}
	block.all.Add(id)
	block.allSeqs.include(seqs)

	if deleted := seqs.first > seqs.last; unexpired && !deleted {
		block.living.Add(id)
		block.livingSeqs.include(seqs)
		block.lastSeqs.include(seqRange{seqs.last, seqs.last})
	}
}

// collect adds a topic to a list of lower IDs, if it matches.
func (m *matcher) collect(found []matches, id uint32) []matches {
	match, unexpired := m.examine(id)
	if !match {
		return found
	}

	if len(found) == 0 || found[len(found)-1].all.Number != id/blockLen {
		found = append(found, noMatches(id/blockLen))
	}
	m.add(&found[len(found)-1], id, unexpired)
	return found
}

// complete ranges over the current matches in all blocks. It takes from a survey what is still true.
func (m *matcher) complete(s *survey) iter.Seq[matches] {
	return func(yield func(matches) bool) {
		expired := m.expiredSince(s.points)
		found := s.found
		for i, changedAt := range m.state.perTopic.changedAt {
			block := noMatches(uint32(i))
			if len(found) > 0 && found[0].all.Number == block.all.Number {
				block, found = found[0], found[1:]
			}

			end := min(uint32(i+1)*blockLen, m.state.perTopic.len())
			unfinished := end > s.next // the survey hasn't examined the whole block
			changed := changedAt > s.seq
			if unfinished || changed || expired.overlaps(block.lastSeqs) {
				block = m.update(&block, end, s, expired)
			}
			if !yield(block) {
				return
			}
		}
	}
}

// update returns the current matches in a block of a survey, whose IDs are below end. A topic is examined again only if
// its last message is newer than the survey, or may have expired since. That includes each new topic with a reused ID.
func (m *matcher) update(old *matches, end uint32, s *survey, expired seqRanges) matches {
	block := noMatches(old.all.Number)
	for id := old.all.Number * blockLen; id < end; id++ {
		m.work.checked++
		last := m.state.perTopic.lastSeq(id)
		if last == 0 { // the ID is free
			continue
		}

		// Without a new message, an empty topic stays empty, whether it has expired or was deleted. If a living one was
		// deleted since the survey, add notices that.
		match, unexpired := old.all.Has(id), old.living.Has(id)
		unseen := id >= s.next || last > s.seq
		if unseen || (unexpired && expired.overlaps(seqRange{last, last})) {
			match, unexpired = m.examine(id)
		}
		if match {
			m.add(&block, id, unexpired)
		}
	}
	return block
}

// expiredSince returns the seqs that the trim points of matching topics have passed since an earlier moment. If one has
// risen from 100 to 120, only a topic whose last seq is from 100 to 119 can have lost its last message to it.
func (m *matcher) expiredSince(earlier *retention.TrimPoints) (merged seqRanges) {
	var passed []seqRange
	for _, p := range m.points.List() {
		from := max(earlier.Of(p.Filter), 1)
		if from < p.Seq && m.target.Reaches(p.Name()) {
			passed = append(passed, seqRange{from, p.Seq - 1})
		}
	}
	slices.SortFunc(passed, func(a, b seqRange) int { return cmp.Compare(a.first, b.first) })

	for _, r := range passed {
		if merged.overlaps(r) {
			merged[len(merged)-1].include(r)
		} else {
			merged = append(merged, r)
		}
	}
	return merged
}
