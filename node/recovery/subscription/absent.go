package subscription

import (
	"slices"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
)

// This file lets a new reader of a topic ignore the former topics of that name. A read from seq 0 normally gets a gap
// if matching messages have expired. But a topic that has expired as a whole no longer exists, and must read like one
// that never did. See internal/retention/DESIGN.md.

// isNewReader reports whether a request starts at seq 0 or at a time, and reads up to the present. A reader that
// resumes names its cluster, even at seq 0.
func (q Request) isNewReader() bool {
	resumes := q.Cluster != raftfsm.ClusterID{} || q.After > 0
	otherStart := q.FromTip || q.FromLatest || q.Latest > 0 || q.Last > 0
	choosesEnd := q.Until > 0
	if q.End != nil {
		choosesEnd = *q.End != Moment{}
	}
	return !resumes && !otherStart && !choosesEnd && !q.StopAtDeleted
}

// missesNothing reports whether a new reader can skip the seqs between after and oldest without being told. All
// matching messages among them must have expired.
//
// If runs/7 has expired as a whole, a reader of runs/7 misses nothing, because that topic doesn't exist. But a reader
// of runs/** asks for the history of a subtree, and misses a part of it.
func (st *Stream) missesNothing(filters *topic.Filters, after, oldest uint64) bool {
	// A filter is "named" if it has no wildcard, and so stands for one topic. In doubt, as with too many topics to look
	// up, the result is false, and the reader gets its gap.
	named := map[string]bool{}
	for _, filter := range filters.Canonical() {
		named[filter] = topic.Root(filter) == filter
	}

	found, ok := st.state.FindTopics(filters, fewTopics)
	if !ok {
		return false
	}
	for i, id := range found.IDs {
		if found.Last[i] <= after || found.View.First(id) >= oldest {
			continue
		}
		name := found.View.Name(id)
		since := st.state.ExistsSince(name)
		partlyExpired := 0 < since && since < oldest
		if !named[name] || partlyExpired {
			return false
		}
	}

	// Forgotten and deleted topics have left only tombstones. The audience narrows each to the parts that the filters
	// match. A merged tombstone for runs/** can't tell whether runs/7/** had a topic, so that reader gets a gap.
	gone := st.gone() // after the topics, so that it has those that were forgotten meanwhile
	audience := retention.Audience{Filters: filters}
	for _, n := range gone.ExpiredSince(after) {
		missed := func(part string) bool { return !named[part] }
		if slices.ContainsFunc(audience.Narrow(n), missed) {
			return false
		}
	}
	for _, n := range gone.Since(after) {
		missed := func(part string) bool { return !isGuess(n, part) } // a deletion is an event, and no gap
		if n.Seq < oldest && slices.ContainsFunc(audience.Narrow(n), missed) {
			return false
		}
	}
	return true
}

// isGuess reports whether a tombstone is too wide to show that a part of it ever had a topic. A merged tombstone for
// runs/** covers runs/7/**, and every name that was never used.
func isGuess(n *retention.Tombstone, part string) bool {
	return n.Merged && len(topic.Root(part)) > len(topic.Root(n.Filter))
}
