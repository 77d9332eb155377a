package raftfsm

import (
	"slices"

	"chorale/internal/retention"
	"chorale/internal/topic"
)

// This file drops the trim points that removed rules have left, if nothing needs them.
//
// The problem: a trim point must outlive its rule, because it hides messages that the files still have, and tells a
// slow reader why they are missing. Such a leftover takes memory, and each reader of older messages receives it. With a
// rule for each tenant or job, leftovers would pile up.
//
// The rule: a leftover is dropped only if no topic has a message that it alone has removed. So no reader can tell the
// difference. That is the case in two situations:
//
//   - The rule has removed nothing. The point of an age limit moves with the stream, whichever topics have messages. If
//     the point of jobs/7/** is 500, and its first topic began at seq 800, it hides nothing.
//   - A wider point has passed it. With jobs/** at 600, jobs/7/** at 500 says nothing new.
//
// An erasure drops the leftovers of its topics too; see dropNames. The state machine sets no limit on the others. The
// leader does, in package expiry, so that a later version can change that limit without a feature level.
//
// A rule with KeepLast leaves an upper bound for the points of its topics, which counts as a leftover in the same way.

// maxLeftoverTopics limits how many topics the removal of a rule examines, so that its entry doesn't delay publishers.
// The leftover of a larger subtree stays. There can't be many such subtrees.
const maxLeftoverTopics = 1 << 16

// Leftovers returns the filters that have no rule, but a trim point or a bound that no wider one has passed. They are
// sorted. oldest is the trim point of the whole stream.
func (s Subtrees) Leftovers(oldest uint64) (filters []string) {
	points := s.withoutPassed(oldest)
	for _, p := range slices.Concat(points.List(), points.PerTopic().Bounds().List()) {
		if s.isLeftover(p) {
			filters = append(filters, p.Filter)
		}
	}
	slices.Sort(filters)
	return slices.Compact(filters)
}

func (s Subtrees) isLeftover(p retention.TrimPoint) bool {
	_, hasRule := s.find(p.Filter)
	return !hasRule && p.Filter != retention.WholeStream
}

// withoutPassed returns the trim points without the leftovers that a wider point has passed. A set of trim points omits
// most of those by itself. But it doesn't know where the files begin, and it keeps the bounds apart.
func (s Subtrees) withoutPassed(oldest uint64) *retention.TrimPoints {
	points := s.TrimPoints.DropPoints(func(p retention.TrimPoint) bool { return p.Seq <= oldest && s.isLeftover(p) })
	return points.DropBounds(func(bound retention.TrimPoint) bool {
		return bound.Seq <= max(points.Of(bound.Filter), oldest) && s.isLeftover(bound)
	})
}

// dropLeftovers returns the trim points of s without the needless leftovers. It examines topics only for the changed
// filters, whose rules may just have been removed.
func (f *FSM) dropLeftovers(s Subtrees, changed []string) *retention.TrimPoints {
	oldest := f.Oldest()
	isNew := func(p retention.TrimPoint) bool { return slices.Contains(changed, p.Filter) && s.isLeftover(p) }

	// No new leftover may rely on another one, because that may be dropped too.
	points := s.withoutPassed(oldest)
	others := points.DropPoints(isNew).WithOldest(oldest)

	points = points.DropPoints(func(p retention.TrimPoint) bool { return isNew(p) && !f.needsPoint(p, others) })
	return points.DropBounds(func(bound retention.TrimPoint) bool { return isNew(bound) && !f.needsBound(bound, others) })
}

// needsPoint reports whether a trim point may have removed a message that the others haven't.
func (f *FSM) needsPoint(p retention.TrimPoint, others *retention.TrimPoints) bool {
	// A forgotten topic has only its tombstone. Readers look at that only below a trim point.
	for _, n := range others.Deletions().ExpiredSince(0) {
		if n.Overlaps(p.Filter) && n.Last >= others.Of(n.Filter) {
			return true
		}
	}

	return f.mayHaveTopic(p.Filter, func(id uint32) bool {
		first := f.firstUnexplained(id, others)
		return first < p.Seq && first <= f.state.perTopic.lastSeq(id)
	})
}

// needsBound reports whether a topic below a bound has a replaced message that nothing else has removed.
func (f *FSM) needsBound(bound retention.TrimPoint, others *retention.TrimPoints) bool {
	return f.mayHaveTopic(bound.Filter, func(id uint32) bool {
		return others.PerTopic().Of(id) > f.firstUnexplained(id, others)
	})
}

// firstUnexplained returns the seq before which a topic has no message, apart from those that a deletion or the trim
// point of a filter has removed.
func (f *FSM) firstUnexplained(id uint32, points *retention.TrimPoints) uint64 {
	names := f.topics.View()
	return max(names.First(id), points.Deletions().Of(id), points.Of(names.Name(id)))
}

// mayHaveTopic reports whether a wanted topic matches the filter of a rule. It is true if there are too many to tell.
func (f *FSM) mayHaveTopic(filter string, wanted func(id uint32) bool) bool {
	root := topic.Root(filter)
	if root == filter {
		id, found := f.topics.Lookup(root)
		return found && wanted(id)
	}

	ids, complete := f.topics.View().Subtree(nil, root, maxLeftoverTopics)
	return !complete || slices.ContainsFunc(ids, wanted)
}
