package raftfsm

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"slices"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
)

// This file applies a deletion, which makes topics empty and leaves a tombstone. For what happens to both afterwards,
// read "Deleted and forgotten topics" in internal/retention/DESIGN.md.

// MaxAwaitedBytes is the size of the awaited tombstones at which deletions are refused. The leader stops waiting at
// half of this size (see Release), so only a burst of deletions reaches it.
const MaxAwaitedBytes = 16 << 20

// ErrDeletionsFull is the refusal of a Delete at MaxAwaitedBytes. Nothing was deleted.
var ErrDeletionsFull = errors.New("the cluster has too many recent deletions: " +
	"try again in a minute, and delete many topics with one filter if you can")

// ErrOutdatedCopies is the refusal of a Delete whose CopiesFrom has changed. Nothing was deleted.
var ErrOutdatedCopies = errors.New("the places that can have copies of the messages have changed: try again")

// Delete is the command that deletes all matching topics, with their messages. If one of the names is used again, it
// counts as a new topic. The deletion takes a seq. See internal/retention/DESIGN.md.
//
// It leaves a tombstone for its filter, which tells readers why the messages are missing. Their bytes stay in the files
// until compaction or an erasure rewrites those.
//
// Propose its Surveys first, which find the topics in small steps. Otherwise other entries wait while it examines all.
type Delete struct {
	By     access.Credential `json:"by,omitzero"`
	Filter string            `json:"filter,omitzero"`
	// Copies are filters for copies of the messages, such as dead letters. They are deleted too, whatever rights By has.
	Copies []string `json:"copies,omitempty"`
	// CopiesFrom names the registers from which the leader has derived Copies. The command is refused if one of them was
	// written since, because it could miss a copy. For example, a group stores its first dead letter after the leader has
	// looked for dead-letter topics, and before this command is applied.
	CopiesFrom RegistersAsOf `json:"copies_from,omitzero"`
	// AsOf makes the command safe to repeat. It does nothing if the topics that existed at this seq are already deleted.
	// For example, a Delete with AsOf 90 gets seq 100, and the name is used again at 105. A retry leaves that topic alone.
	// With Erase, it counts as a repeat only if the filter was also erased since AsOf; see queueRepeat.
	AsOf uint64 `json:"as_of,omitzero"`
	// Announce makes the deletion an event even if no topic matches. A group that handles deletions may still have
	// its own copies of messages that have expired here.
	Announce bool `json:"announce,omitzero"`
	// Erase also queues an Erasure for the filter, even if no topic matches it any more.
	Erase bool `json:"erase,omitzero"`
	// Clock is a reading of the leader's clocks. It advances the stream's time and the uptime, unless it is zero.
	Clock Clock `json:"clock,omitzero"`
}

// Removed says what a Delete has deleted. Copies count only if nothing else was left.
type Removed struct {
	Topics  uint64
	End     uint64 // the seq of the deletion, or the last seq of the stream if the command did nothing
	Erasure uint64 // its number, if Delete.Erase is set
}

// Targets returns the filters of all that c deletes, each as a set. The first is c.Filter. Its errors wrap
// topic.ErrFilter.
func (c Delete) Targets() (all []*topic.Filters, err error) {
	for _, filter := range append([]string{c.Filter}, c.Copies...) {
		target, err := topic.ParseFilters(filter)
		if err != nil {
			return nil, err
		}
		if topic.Reserved(filter) {
			return nil, fmt.Errorf("%w: the audit log and the records of deletions can't be deleted: "+
				"give them a retention policy instead", topic.ErrFilter)
		}
		all = append(all, target)
	}
	return all, nil
}

// Victims ranges over the topics that a Delete removes among those that match one of its Targets, by ascending ID. It
// leaves out topics whose messages have all expired. The stats may be older than the other arguments.
func Victims(
	target *topic.Filters, names *topic.View, stats *Stats, points *retention.TrimPoints,
) iter.Seq[retention.Deleted] {
	return func(yield func(retention.Deleted) bool) {
		for id := range names.Matching(target) {
			if id >= stats.Len() {
				return
			}
			if t, ok := victim(id, names, stats, points); ok && !yield(t) {
				return
			}
		}
	}
}

// victim describes a topic, and reports whether it has a message left.
func victim(
	id uint32, names *topic.View, stats *Stats, points *retention.TrimPoints,
) (retention.Deleted, bool) {
	// First includes expired messages. After the deletion, only the tombstone tells a reader that it has missed them.
	first := max(names.First(id), points.Deletions().Of(id))
	t := retention.Deleted{ID: id, Name: names.Name(id), First: first, Last: stats.At(id).LastSeq}
	return t, points.OfID(names, id) <= t.Last
}

// removal is what one filter of a Delete removes.
type removal struct {
	filter string            // in canonical form
	topics []retention.Block // the IDs of the living topics
	count  int               // of the topics
	seqs   seqRange          // of their messages
	// covered is the range for the tombstone. For an erasure, it includes topics whose messages have all expired. The
	// erasure removes their names, so only this range can then show a reader that it has missed messages.
	covered seqRange
	// checkpoints has the topics with a checkpoint. Such a topic counts even if all its messages have expired.
	checkpoints []string
}

// removalBy returns what one of a Delete's targets removes.
func (f *FSM) removalBy(target *topic.Filters, erase bool) removal {
	part := removal{filter: target.Canonical()[0]}
	for block := range f.matchesOf(target) {
		if n := block.living.Count(); n > 0 {
			part.topics = append(part.topics, block.living)
			part.count += n
			part.seqs.include(block.livingSeqs)
		}
		if erase {
			part.covered.include(block.allSeqs)
		}
	}

	for name, c := range f.state.registers.Checkpoints(target) {
		part.checkpoints = append(part.checkpoints, name)
		if id, known := f.topics.Lookup(name); !known || f.lastKept(id) == 0 {
			part.count++
			part.seqs.include(seqRange{c.Seq, c.Seq})
		}
	}

	if erase { // it also removes the tombstones of forgotten topics, so its own must cover their seqs
		for n := range f.TrimPoints().Deletions().ExpiredWithin(part.filter) {
			part.covered.include(seqRange{n.First, n.Last})
		}
	}
	part.covered.include(part.seqs)
	return part
}

// hasTopicOf reports whether one of the removals has a topic that already existed at a seq.
func hasTopicOf(seq uint64, parts []removal) bool {
	return slices.ContainsFunc(parts, func(part removal) bool { return part.count > 0 && part.seqs.first <= seq })
}

// hasNothingToDo reports whether c must do nothing because of its AsOf. For a repeated erasure, see firstAttempt.
func hasNothingToDo(c Delete, parts []removal) bool {
	// Announce alone must not remove topics that have begun after AsOf, because the command may be a retry.
	changed := slices.ContainsFunc(parts, func(part removal) bool { return part.seqs.last > c.AsOf })
	needed := hasTopicOf(c.AsOf, parts) || c.Erase || (c.Announce && !changed)
	return !needed
}

// firstAttempt returns the tombstone of the erasure that c repeats, or nil. parts[0] belongs to c.Filter, and the rest
// to c.Copies.
func (f *FSM) firstAttempt(c Delete, parts []removal) *retention.Tombstone {
	if !c.Erase || hasTopicOf(c.AsOf, parts) {
		return nil
	}

	for _, n := range f.TrimPoints().Deletions().Since(c.AsOf) {
		if n.Erasure > 0 && n.Has(parts[0].filter) {
			return n
		}
	}
	return nil
}

// delete applies a Delete. It checks the rights of c.By here, because an earlier entry may have revoked them. Its
// errors wrap topic.ErrFilter, access.ErrDenied, ErrOutdatedCopies, ErrDeletionsFull or ErrErasuresFull.
// It leaves its result in f.scratch.removed, where Apply takes it.
func (f *FSM) delete(_ uint64, c Delete) error {
	s := &f.state
	targets, err := c.Targets()
	if err != nil {
		return err
	}

	by := s.access.ByCredential(c.By)
	if by == nil {
		return access.ErrRevoked
	}
	if err := by.CheckAdmin(c.Filter); err != nil {
		return err
	}
	if s.registers.writtenSince(c.CopiesFrom) {
		return ErrOutdatedCopies
	}

	var parts []removal
	var topics int
	for _, target := range targets {
		part := f.removalBy(target, c.Erase)
		parts = append(parts, part)
		topics += part.count
	}

	now := max(c.Clock.Time, s.clock.time)
	if first := f.firstAttempt(c, parts); first != nil {
		if err := f.queueRepeat(first, parts[0].filter, now); err != nil {
			return err
		}
		f.scratch.removed = Removed{End: f.state.seq, Erasure: first.Erasure}
		return nil
	}
	if hasNothingToDo(c, parts) {
		f.scratch.removed = Removed{End: f.state.seq}
		return nil
	}
	if f.TrimPoints().Deletions().AwaitedBytes() >= MaxAwaitedBytes {
		return ErrDeletionsFull
	}

	// An awaited tombstone keeps its exact filter for consumer groups, until a Release command.
	tombstone := retention.Tombstone{Seq: s.seq + 1, Time: now, Awaited: true}
	if admin := by.TokenToAdminister(c.Filter); !admin.Operator() {
		tombstone.Tenant = uint64(s.access.Tenant(admin).ID)
	}
	if c.Erase {
		tombstone.Erasure, err = f.queueErasure(targets, tombstone)
		if err != nil {
			return err
		}
	}

	f.scratch.removed = Removed{
		Topics: uint64(cmp.Or(parts[0].count, topics)), End: tombstone.Seq, Erasure: tombstone.Erasure,
	}
	if err := f.storeDeletion(c.Clock, tombstone, parts); err != nil {
		return f.stop(err).Err
	}
	return nil
}

// storeDeletion removes the topics, and appends the record that gives the deletion its seq. The record names no topic,
// so it can stay in the files after an erasure. Any error is a disk error.
func (f *FSM) storeDeletion(now Clock, tombstone retention.Tombstone, parts []removal) error {
	if now != (Clock{}) {
		if err := f.advance(now); err != nil {
			return err
		}
	}

	f.mu.Lock()
	f.addTombstones(tombstone, parts) // first, so that a reader that passes the deletion's seq finds them
	f.dropCheckpoints(parts)
	f.appendDeletionRecord(now)
	close(f.nextDeletion)
	f.nextDeletion = make(chan struct{})
	f.mu.Unlock()

	f.history.Publish()
	f.tip.Publish()
	f.publishRegisters()
	return f.history.CutIfFull()
}

// addTombstones adds a copy of the tombstone for each filter. It also gives the topics a trim point, which hides their
// messages. The caller must hold f.mu.
func (f *FSM) addTombstones(tombstone retention.Tombstone, parts []removal) {
	s := &f.state
	deletions := f.TrimPoints().Deletions()
	for i, part := range parts {
		if i > 0 && len(part.topics) == 0 && tombstone.Erasure == 0 {
			continue // a filter of Delete.Copies has found nothing
		}

		tombstone.Filter = part.filter
		tombstone.Time = s.clock.time
		tombstone.First, tombstone.Last = part.covered.first, part.covered.last
		deletions = deletions.With(tombstone, part.topics)
		for _, block := range part.topics {
			s.perTopic.noteDeletion(block, tombstone.Seq)
		}

		// Wake the subscribers of these topics. The record won't, because their filters don't match it.
		f.tip.Alert(part.filter)
	}

	s.subtrees.TrimPoints = s.subtrees.TrimPoints.WithDeletions(deletions)
	f.trimPoints.Store(s.subtrees.TrimPoints)
}

// appendDeletionRecord stores an empty message in the reserved topic of deletions. The caller must hold f.mu.
func (f *FSM) appendDeletionRecord(now Clock) {
	s := &f.state
	f.noteTerm(f.scratch.term, now)

	name := []byte(topic.Deletions)
	record := message.AppendPadded(nil, message.NewRecord(message.Draft{}, 0, 0, 0, 0))
	f.store(record, 1, [][]byte{name}, []topicRef{f.find(name)})

	s.ages.Add(s.seq, s.clock.uptime)
	f.end.Store(s.seq)
}

func (f *FSM) setDeletions(d *retention.Deletions) {
	f.setTrimPoints(f.state.subtrees.TrimPoints.WithDeletions(d))
}
