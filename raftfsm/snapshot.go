package raftfsm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/strictjson"
	"chorale/internal/topic"
	"chorale/raftfsm/members"
	"chorale/raftfsm/snapshotfile"
	"chorale/segments"

	"github.com/hashicorp/raft"
)

// This file writes snapshots, and restore.go reads them. Each write method writes one section of package snapshotfile.
// A snapshotfile.Writer keeps its first error until End, so the single writes need no check.

// snapshot is an immutable copy of the state, which lets Raft shorten its log. Entries wait while FSM.Snapshot takes
// it, so the large arrays are shared with the state machine, and copied on write (Pages). Persist then writes it while
// entries are applied again. It lists the data files, and has only those messages that are still in memtables.
type snapshot struct {
	state     state
	names     *topic.View // may also have topics that are newer than the snapshot
	oldest    uint32      // slot of the producer that has been idle the longest
	producers int         // number of producers
	manifest  segments.Manifest
	memtables []segments.Memtable
}

// Snapshot implements raft.FSM. A halted state machine takes none, because it may have applied only a part of an entry.
func (f *FSM) Snapshot() (raft.FSMSnapshot, error) {
	if f.halted != nil {
		return nil, f.halted
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	s := &snapshot{
		state:     f.state,
		names:     f.topics.View(),
		oldest:    f.state.producers.active.oldest,
		producers: len(f.state.producers.index),
		manifest:  f.history.Manifest(),
		memtables: f.history.Pending(),
	}

	// This node may still have memtables that the manifest has too. They must not bring erased messages into a snapshot.
	// Leaving them out loses nothing: a batch of erasures seals the memtable when it begins, and counts as rewritten only
	// when files have all seqs up to its Seq.
	erased := f.state.erasures.Rewritten().Seq
	s.memtables = slices.DeleteFunc(s.memtables, func(t segments.Memtable) bool {
		if t.First <= erased {
			t.Release()
		}
		return t.First <= erased
	})

	// Later entries change these parts in place, so the snapshot needs its own copies.
	s.state.usages = newUsages(f.state.usages.list())
	s.state.perTopic = f.state.perTopic.capture()
	s.state.producers = &producers{slots: f.state.producers.slots.Capture()}
	return s, nil
}

// Persist implements raft.FSMSnapshot.
func (s *snapshot) Persist(sink raft.SnapshotSink) error {
	w := snapshotfile.NewWriter(sink)
	if err := s.writeState(w); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	s.writeTopics(w)
	s.writeProducers(w)
	s.writeRegisters(w)

	w.Begin(snapshotfile.Manifest)
	manifest, err := strictjson.Marshal(s.manifest)
	if err != nil {
		return errors.Join(err, sink.Cancel())
	}
	w.Uvarint(uint64(len(manifest)))
	w.Bytes(manifest)

	s.writeMemtables(w)
	if err := w.End(); err != nil {
		sink.Cancel()
		return fmt.Errorf("writing a snapshot: %w", err)
	}
	return sink.Close()
}

// Release implements raft.FSMSnapshot.
func (s *snapshot) Release() {
	for _, t := range s.memtables {
		t.Release()
	}
	*s = snapshot{}
}

// savedState is the State section of a snapshot, encoded as JSON. Topics, producers, files and messages have
// their own sections, because there can be many of them.
type savedState struct {
	Features      FeatureLevel     `json:"features,omitzero"`
	Genesis       Genesis          `json:"genesis,omitzero"`
	Index         uint64           `json:"index,omitzero"`
	LogBytes      int64            `json:"log_bytes,omitzero"`
	Seq           uint64           `json:"seq,omitzero"`
	Time          int64            `json:"time,omitzero"`
	Closed        int64            `json:"closed_time,omitzero"` // 0 means the same as Time
	Uptime        int64            `json:"uptime,omitzero"`
	ConfirmedTime int64            `json:"sure_time,omitzero"` // the newest time that a majority has confirmed
	Ages          []retention.Mark `json:"ages,omitempty"`     // the uptimes at which seqs were stored
	Retention     Retention        `json:"retention,omitzero"`
	Subtrees      Subtrees         `json:"subtrees,omitzero"`         // rules and trim points
	Versions      filterVersions   `json:"policy_versions,omitempty"` // when each retention policy last changed
	Members       members.List     `json:"members,omitempty"`
	Jobs          Jobs             `json:"jobs,omitempty"`
	Access        *access.Policy   `json:"policy,omitzero"`
	Usages        []Usage          `json:"usages,omitempty"`
	Epochs        Epochs           `json:"epochs,omitempty"`
	Erasures      Erasures         `json:"erasures,omitzero"`
	Floor         uint64           `json:"floor,omitzero"` // the registers' version at which this cluster began
}

func (s *snapshot) writeState(w *snapshotfile.Writer) error {
	t := &s.state
	b, err := strictjson.Marshal(savedState{
		Features:      t.features,
		Genesis:       t.genesis,
		Index:         t.index,
		LogBytes:      t.logBytes,
		Seq:           t.seq,
		Floor:         t.registers.floor,
		Time:          t.clock.time,
		Closed:        t.clock.closed,
		Uptime:        t.clock.uptime,
		ConfirmedTime: t.clock.confirmed,
		Ages:          t.ages.Marks(),
		Retention:     t.retention,
		Subtrees:      t.subtrees,
		Versions:      t.versions,
		Members:       t.members,
		Jobs:          t.jobs,
		Access:        t.access,
		Epochs:        t.epochs,
		Usages:        t.usages.list(),
		Erasures:      t.erasures,
	})

	w.Begin(snapshotfile.State)
	w.Uvarint(uint64(len(b)))
	w.Bytes(b)
	return err
}

// savedTopicBytes is about how much writeTopics writes for a topic, besides its name.
const savedTopicBytes = 15

func (s *snapshot) writeTopics(w *snapshotfile.Writer) {
	w.Begin(snapshotfile.Topics)
	w.Uvarint(uint64(s.state.perTopic.count))

	next := uint32(0)
	for id := range s.state.perTopic.len() {
		t := s.state.statsOf(id)
		if t.LastSeq == 0 { // the ID is free
			continue
		}

		writeTopic(w, id-next, s.names.Name(id))
		w.Uvarint(t.Messages)
		w.Uvarint(t.Bytes)
		w.Uvarint(t.LastSeq)
		w.Uvarint(t.LastSeq - s.names.First(id))
		w.Uvarint(s.state.perTopic.recreatedAt(id))
		next = id + 1
	}
}

// writeTopic writes an element of a list that is sorted by ID. Instead of the ID, it writes how many IDs were skipped
// since the previous element.
func writeTopic(w *snapshotfile.Writer, skipped uint32, name string) {
	w.Uvarint(uint64(skipped))
	w.Uvarint(uint64(len(name)))
	w.String(name)
}

// writeProducers begins with the longest idle producer, so that a restore rebuilds the same order of eviction.
func (s *snapshot) writeProducers(w *snapshotfile.Writer) {
	w.Begin(snapshotfile.Producers)
	w.Uvarint(uint64(s.producers))

	var buffer []byte
	for slot := s.oldest; slot != none; {
		p := s.state.producers.slots.At(slot)
		w.Bytes(p.id[:])
		w.Uvarint(uint64(p.tenant))
		w.Uvarint(p.instance)
		w.Uvarint(p.last)
		w.Uvarint(uint64(p.seen))
		if p.last > 0 {
			buffer = writeOutcomes(w, p, buffer)
		}
		slot = p.links[amongAll].newer
	}
}

// writeOutcomes writes what a producer needs to answer retries: its outcomes, grouped into spans of equal ones, and
// the fingerprints (hashes) of its atomic batches. It returns the buffer for reuse.
func writeOutcomes(w *snapshotfile.Writer, p *producer, buffer []byte) []byte {
	w.Uvarint(uint64(len(p.spans)))
	for _, r := range p.spans {
		writeSpan(w, r, p.seen)
	}
	writeSpan(w, p.newest, p.seen)

	w.Uvarint(uint64(len(p.fingerprints)))
	buffer = buffer[:0]
	for _, f := range p.fingerprints {
		buffer = binary.LittleEndian.AppendUint32(buffer, f)
	}
	w.Bytes(buffer)
	return buffer
}

// writeSpan omits r.first, because numberSpans computes it during a restore.
func writeSpan(w *snapshotfile.Writer, r span, seen int64) {
	w.Uvarint(uint64(r.kind))
	w.Uvarint(uint64(r.atomicBatches))
	w.Uvarint(r.seq)
	w.Uvarint(uint64(r.detail))
	w.Uvarint(uint64(seen - r.at))
}

func (s *snapshot) writeMemtables(w *snapshotfile.Writer) {
	w.Begin(snapshotfile.Memtables)
	w.Uvarint(uint64(len(s.memtables)))
	for _, t := range s.memtables {
		w.Uvarint(t.First)
		w.Uvarint(t.Last)
		sealed := uint64(0)
		if t.Sealed {
			sealed = 1
		}
		w.Uvarint(sealed)

		s.writeForgotten(w, t)
		for _, records := range t.Chunks {
			w.Bytes(records)
		}
	}
}

// writeForgotten writes the names of the forgotten topics that have messages in a memtable. The node that restores the
// snapshot needs these names to build the same file as the other nodes.
func (s *snapshot) writeForgotten(w *snapshotfile.Writer, t segments.Memtable) {
	forgotten := map[uint32]bool{}
	for _, records := range t.Chunks {
		for r := range message.Records(records) {
			// First is above all seqs for a free ID. For a reused one, it is above those of the former topic.
			if r.Seq() < s.names.First(r.Topic()) {
				forgotten[r.Topic()] = true
			}
		}
	}

	w.Uvarint(uint64(len(forgotten)))
	next := uint32(0)
	for _, id := range slices.Sorted(maps.Keys(forgotten)) {
		writeTopic(w, id-next, t.Name(id))
		next = id + 1
	}
}
