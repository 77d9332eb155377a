package raftfsm

import (
	"encoding/binary"
	"slices"
	"strings"

	"chorale/internal/jump"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"

	"github.com/cespare/xxhash/v2"
)

// This file decides the condition message.Unchanged: store a message only if nothing that matches some filters has
// changed since a seq. For example, a program reads orders/** up to seq 100, and publishes on that condition. If
// orders/7 has got seq 105 meanwhile, the outcome is Changed. Other entries wait during the search, so it has fixed
// limits. If it can't decide within them, the outcome is TooOld. See raftfsm/DESIGN.md.
//
// The outcome depends only on the names and last seqs of the topics, on the tombstones, and on the last seq of the
// stream. A filter's root is its part before the first wildcard.
//
// A change can show in three places, because a topic can lose its last seq; see
// "Deleted and forgotten topics" in internal/retention/DESIGN.md:
//
//   - A topic that isn't deleted or forgotten has a last seq (newestMatch). Expiry itself is no change, and a message
//     counts even after it has expired. The exception is the seq 0, which asks only that no topic exists.
//   - A deletion has a tombstone (firstDeletion).
//   - A topic that has expired and is forgotten has only a bound above its last seq (Deletions.ExpiredEnds). If the
//     bound allows a message after the condition's seq, the search can't rule out a change. A bound of 101 allows seqs
//     up to 100, so the code compares bounds with since+1.

// The limits of the searches. They decide when a condition is TooOld, so they must be the same on all nodes.
const (
	// searchTopics is how many topics below a filter's root a search compares with the filter.
	searchTopics = 4096
	// recentMessages is how far a search goes back in the stream.
	recentMessages = 1 << 16
	// These say with how many tombstones of deletions a filter is compared. A plain name gets fewer, because a batch can
	// have far more names than filters with wildcards.
	tombstonesPerWildcard, tombstonesPerName = 8192, 1024
)

// nearlyCurrent is the number of messages up to which it is faster to go back in the stream than to find a subtree.
const nearlyCurrent = 128

// changes finds the newest message that matches a filter. It can be rebuilt from the last seqs of the topics, so it
// isn't in snapshots.
type changes struct {
	// recent has the topic IDs of the newest messages; see changes.at. An element is valid only if its seq
	// is the last one of that topic. The others may differ between nodes.
	recent [recentMessages]uint32
	jumps  jump.List
	ids    []uint32 // reused memory

	maxTopics   int // the limits are fields so that tests can make them small
	maxMessages uint64
}

func newChanges() *changes { return &changes{maxTopics: searchTopics, maxMessages: recentMessages} }

// at returns the element of c.recent for a message. The array is a ring, in which the seqs of a jump take no room.
func (c *changes) at(seq uint64) *uint32 { return &c.recent[c.jumps.Count(0, seq)%recentMessages] }

// note records the topic of a message.
func (c *changes) note(seq uint64, id uint32) { *c.at(seq) = id }

// restore notes the last message of each topic of a restored state.
func (c *changes) restore(s *state, jumps jump.List) {
	c.jumps = jumps
	for id := range s.perTopic.len() {
		if last := s.perTopic.lastSeq(id); last > 0 && jumps.Count(last, s.seq) < recentMessages {
			c.note(last, id)
		}
	}
}

// checkUnchanged returns Changed or TooOld if a condition doesn't hold. Otherwise it returns the zero Outcome.
func (f *FSM) checkUnchanged(u *message.Unchanged) Outcome {
	// This stream has never had a seq inside a jump or after its end, so the publisher has read another stream.
	if _, insideJump := f.changes.jumps.Around(u.Since); insideJump || u.Since > f.state.seq {
		return Outcome{Kind: Changed}
	}

	// One change is enough to refuse. To accept, every search must have ruled out a change.
	newest, decided := uint64(0), true
	for _, filter := range u.Filters {
		seq, ok := f.newestMatch(filter, u.Since)
		if seq == 0 {
			decided = decided && ok
			seq, ok = f.firstDeletion(filter, u.Since)
		}
		newest = max(newest, seq)
		decided = decided && ok
	}

	switch {
	case newest > 0:
		return Outcome{Kind: Changed, Seq: newest}
	case !decided:
		return Outcome{Kind: TooOld}
	}
	return Outcome{}
}

// newestMatch returns the seq of the newest message after since that matches a filter and whose topic isn't forgotten,
// or 0 if there is none. ok is false if it has found none, but can't rule one out.
func (f *FSM) newestMatch(filter string, since uint64) (seq uint64, ok bool) {
	s := changeSearch{changes: f.changes, state: &f.state, view: f.topics.View(), filter: filter, since: since}
	s.root = topic.Root(filter)
	forgotten := f.state.subtrees.TrimPoints.Deletions().ExpiredEnds()
	if since == 0 { // the caller has read nothing, and asks only whether a matching topic exists
		s.lastKept = f.lastKept
		forgotten = nil
	}

	// A plain name needs no search.
	if !strings.Contains(filter, "*") {
		if id, exists := s.view.Lookup(filter); exists && s.lastSeq(id) > since {
			return s.lastSeq(id), true
		}
		return 0, forgotten.Of(filter) <= since+1
	}

	// Both searches are exact if they succeed, so their order affects only the cost. bySubtree is slow while many topics
	// aren't sorted yet, as after a restore, because it must check each of those.
	first, second := s.bySubtree, s.byRecency
	if s.jumps.Count(since, f.state.seq) <= nearlyCurrent || s.view.Unsorted() > recentMessages {
		first, second = second, first
	}
	if seq, ok = first(); !ok {
		seq, ok = second()
	}

	// Neither search sees a topic that has changed, expired and been forgotten since.
	if ok && seq == 0 && forgotten.Highest() > since+1 {
		ok = !s.mayMiss(forgotten)
	}
	return seq, ok
}

// firstDeletion returns the seq of the first deletion after since that overlaps a filter, or 0 if there is none. ok is
// false if it has found none, but can't rule one out.
//
// A deletion is a change, or a program that has read a customer could write the address back after an erasure. A
// program that passes 0 has read nothing. It only asks that nothing exists, so it can use a deleted name again.
func (f *FSM) firstDeletion(filter string, since uint64) (seq uint64, ok bool) {
	later := f.TrimPoints().Deletions().Since(since)
	if since == 0 || len(later) == 0 {
		return 0, true
	}

	limit := tombstonesPerWildcard
	if !strings.Contains(filter, "*") {
		if f.keepsLastMessage(filter, since) { // a deletion would have removed it
			return 0, true
		}
		limit = tombstonesPerName
	}

	ok = len(later) <= limit
	for n := range retention.Matching(later[:min(len(later), limit)], filter) {
		if !n.Merged {
			return n.Seq, true
		}
		ok = false // a merged tombstone can cover more than was deleted
	}
	return 0, ok
}

// keepsLastMessage reports whether a topic's last message has a seq up to the given one, and is neither deleted nor
// expired.
func (f *FSM) keepsLastMessage(name string, upTo uint64) bool {
	id, exists := f.topics.View().Lookup(name)
	if !exists || id >= f.state.perTopic.len() {
		return false
	}
	last := f.lastKept(id)
	return last > 0 && last <= upTo
}

// changeSearch is one call of newestMatch for a filter with wildcards.
type changeSearch struct {
	*changes
	state        *state
	view         *topic.View
	filter, root string
	since        uint64
	lastKept     func(id uint32) uint64 // nil if expired messages count
}

// lastSeq returns the seq of a topic's last message that counts for the search, or 0.
// It is 0 for a free ID, and for a deleted topic, whose change firstDeletion finds.
func (s *changeSearch) lastSeq(id uint32) uint64 {
	if id >= s.state.perTopic.len() {
		return 0
	}
	if s.lastKept != nil {
		return s.lastKept(id)
	}
	return s.state.statsOf(id).prev() // the prev of the topic's next message
}

// mayMiss reports whether a forgotten topic below the root may have had a message after s.since.
func (s *changeSearch) mayMiss(forgotten *retention.TrimPoints) bool {
	if s.root != "" {
		return forgotten.Reach(s.root) > s.since+1 // the highest bound in the subtree
	}

	// The filter begins with a wildcard, so it can match any topic except the reserved ones.
	return slices.ContainsFunc(forgotten.List(), func(p retention.TrimPoint) bool {
		return p.Seq > s.since+1 && !topic.Reserved(p.Filter)
	})
}

// bySubtree checks each topic below the root. It gives up if there are too many.
func (s *changeSearch) bySubtree() (newest uint64, ok bool) {
	s.ids, ok = s.view.Subtree(s.ids, s.root, s.maxTopics)
	if !ok {
		return 0, false
	}

	for _, id := range s.ids {
		if last := s.lastSeq(id); last > max(s.since, newest) && topic.Covers(s.filter, s.view.Name(id)) {
			newest = last
		}
	}
	return newest, true
}

// byRecency checks the topics that have changed, newest first. It gives up if the stream has too many messages after
// s.since, or if too many topics below the root have changed.
func (s *changeSearch) byRecency() (newest uint64, ok bool) {
	if s.jumps.Count(s.since, s.state.seq) > s.maxMessages {
		return 0, false
	}

	// Only topics below the root use up the limit, as in bySubtree. Back skips the jumps: with 0 it returns the seq of the
	// newest message, and with 1 that of the message before.
	left := s.maxTopics
	for seq := s.jumps.Back(s.state.seq, 0); seq > s.since; seq = s.jumps.Back(seq, 1) {
		id := *s.at(seq)
		if s.lastSeq(id) != seq { // the topic has a newer message, or was deleted or forgotten
			continue
		}
		name := s.view.Name(id)
		if !topic.Within(name, s.root) {
			continue
		}

		if left--; left < 0 {
			return 0, false
		}
		if topic.Covers(s.filter, name) {
			return seq, true
		}
	}
	return 0, true
}

// hashUnchanged is a condition's part of a fingerprint, the hash that tells a retry from other content with the same
// number. Snapshots contain fingerprints, so the function must not change.
func hashUnchanged(u *message.Unchanged) uint64 {
	b := binary.LittleEndian.AppendUint64(nil, u.Since)
	for _, filter := range u.Filters {
		b = binary.LittleEndian.AppendUint64(b, xxhash.Sum64String(filter))
	}
	return xxhash.Sum64(b)
}
