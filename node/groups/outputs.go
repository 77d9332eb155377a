package groups

import (
	"cmp"
	"fmt"
	"slices"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/retention"
)

// ErrReadAgain ends a lease if only an inexact tombstone says that outputs must be left out. Their inputs may not have
// been deleted at all, so dropping them could lose data. The next lease reads exactly the inputs that are left.
// A tombstone is inexact once it was merged with others, or an erasure has replaced its names with hashes.
var ErrReadAgain = fmt.Errorf("%w: inputs of this commit may have been deleted, so the messages derived from them "+
	"weren't stored: discard the uncommitted work, and continue from the committed position", ErrLeaseLost)

// Outputs decides which messages of a commit are stored. An erasure doesn't wait for a member that has already read a
// message. So it is the commit that keeps erased data from coming back.
//
// For example, a member reads users/7 at seq 100. Then users/7 and profiles/7 are erased at seq 120. If the member now
// commits an output for profiles/7 that names that input, the position moves, but the output is left out.
type Outputs struct {
	Deletions Deletions
	Request   *api.CommitRequest
	Entries   []message.Entry // for each message of the request
	Through   uint64          // the seq of the commit's position or letter
	Omitted   []uint32        // the indexes of the messages that Sift has left out

	group      Group
	tombstones retention.TombstoneIndex      // of the deletions after the oldest input
	reads      map[*retention.Tombstone]bool // whether a deletion overlaps the filters of the group
}

// Sift implements Commit.Sift: it returns the messages to store, and how many of them are dead letters. The argument
// deletion is the seq of the last deletion before the lease. The member has read its inputs after that one, so only
// later deletions matter.
func (o *Outputs) Sift(g Group, deletion uint64) (kept []message.Entry, letters int, err error) {
	o.group = g
	o.reads = map[*retention.Tombstone]bool{}
	o.Omitted = nil
	kept = o.Entries[:0:0]

	tombstones := o.Deletions.TrimPoints().Deletions()
	oldest := tombstones.Last()
	for _, m := range o.Request.Messages {
		oldest = min(oldest, cmp.Or(m.InputSeq, o.Through))
	}
	o.tombstones = retention.IndexTombstones(tombstones.Since(max(oldest, deletion)))

	for i, m := range o.Request.Messages {
		seq := cmp.Or(m.InputSeq, o.Through)
		if max(seq, deletion) < tombstones.Last() && o.bringsBack(m, seq, false) {
			if !o.bringsBack(m, seq, true) {
				return nil, 0, ErrReadAgain
			}
			o.Omitted = append(o.Omitted, uint32(i))
			continue
		}

		if o.Omitted == nil { // no copy is needed until a message is left out
			kept = o.Entries[: i+1 : i+1]
		} else {
			kept = append(kept, o.Entries[i])
		}
		if m.Failure != "" {
			letters++
		}
	}
	return kept, letters, nil
}

// bringsBack reports whether later tombstones forbid a message whose input has this seq. A dead letter (a message with
// a Failure) is forbidden if its input was deleted. For another output, its own topic must also have been erased.
func (o *Outputs) bringsBack(m *api.Message, seq uint64, onlyExact bool) bool {
	if m.Failure == "" && !o.tombstones.Any(m.Topic, seq, func(n *retention.Tombstone) bool { return n.Erasure > 0 }) {
		return false
	}

	input := inputTopic(m)
	if onlyExact && input != "" && o.Deletions.SurelyDeleted(input, seq) { // reading again wouldn't return the input
		onlyExact = false
	}

	counts := func(n *retention.Tombstone) bool { return !onlyExact || n.Exact() }
	deleted := o.Deletions.Deleted(input, seq) && o.tombstones.Any(input, seq, counts)
	switch {
	case m.Failure != "":
		return deleted
	case !deleted && input != "":
		return false
	}

	// If the output names no input, it is enough that the erasure may have covered any input of this commit.
	return o.tombstones.Any(m.Topic, seq, func(n *retention.Tombstone) bool {
		suspect := n.Last > o.Request.GetAfterSeq()
		return n.Erasure > 0 && counts(n) && (deleted || (suspect && n.First <= seq && o.groupReads(n)))
	})
}

// inputTopic returns the topic of a message's input, or "". The request for a dead letter is the input itself.
func inputTopic(m *api.Message) string {
	if m.Failure != "" {
		return m.Topic
	}
	return m.InputTopic
}

func (o *Outputs) groupReads(n *retention.Tombstone) bool {
	if _, known := o.reads[n]; !known {
		o.reads[n] = slices.ContainsFunc(o.group.Filters, n.Overlaps)
	}
	return o.reads[n]
}

// RequestIndex converts an index among the messages that Sift has kept into one of the request. An outcome has the
// former, but the client knows only the latter.
func (o *Outputs) RequestIndex(i uint32) uint32 {
	for _, omitted := range o.Omitted {
		if omitted <= i {
			i++
		}
	}
	return i
}
