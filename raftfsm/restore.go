package raftfsm

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/strictjson"
	"chorale/raftfsm/snapshotfile"
	"chorale/segments"
)

// This file restores a snapshot, when a node starts or has fallen behind the leader's log. It works in two phases, so
// that a damaged snapshot changes nothing: readSnapshot decodes and checks all sections, and install (install.go)
// replaces the state.
//
// Each read method is the inverse of a write method in snapshot.go. It returns no error, but leaves the first one in
// the snapshotfile.Reader. There, UpTo reads a number and checks its maximum, and Fail reports a value that makes no
// sense.

// restored is a snapshot that was read and checked, but not installed.
type restored struct {
	state     state
	topics    topicChanges
	manifest  segments.Manifest
	memtables []segments.Memtable
}

// Restore implements raft.FSM. A damaged snapshot changes nothing. A disk error, or an intact snapshot that this
// version can't decode, stops the state machine.
//
// A restore can't undo changes to the topic table. So if this node has created or forgotten a topic,
// the snapshot must include that change. Otherwise readTopics refuses it, like a damaged one.
func (f *FSM) Restore(r io.ReadCloser) error {
	if f.halted != nil {
		return f.halted
	}

	s, err := f.readSnapshot(r)
	switch {
	case errors.Is(err, ErrNewer):
		return f.stop(err).Err
	case errors.Is(err, snapshotfile.ErrMalformed):
		return f.stop(fmt.Errorf("%w; %s", err, malformedAdvice)).Err
	case err != nil:
		return err
	}

	if err := f.install(s); err != nil {
		return f.stop(fmt.Errorf("restoring a snapshot: %w", err)).Err
	}
	return nil
}

// readSnapshot decodes a snapshot without changing f. It checks each section against the earlier ones.
func (f *FSM) readSnapshot(r io.Reader) (*restored, error) {
	fr := snapshotfile.NewReader(r)
	s := &restored{state: newState()}
	s.readState(fr, f.newest)
	s.readTopics(fr, f.topics.View(), f.state.seq)
	s.readProducers(fr)
	s.readRegisters(fr)
	s.readManifest(fr)
	s.readMemtables(fr)
	return s, fr.End()
}

// readState reads the small parts of the state. newest is the highest feature level that this build supports.
func (s *restored) readState(r *snapshotfile.Reader, newest FeatureLevel) {
	r.Begin(snapshotfile.State)
	b := readSized(r)
	if r.Err != nil {
		return
	}

	// The feature level comes first. It explains any other difference in the format.
	var level struct {
		Features FeatureLevel `json:"features"`
	}
	if json.Unmarshal(b, &level) == nil && level.Features > newest {
		r.Err = fmt.Errorf("snapshot: %w", level.Features.Check(newest))
		return
	}

	var v savedState
	decodeSection(r, b, &v)
	if r.Err != nil {
		return
	}

	if v.Genesis != (Genesis{}) {
		if err := v.Genesis.validate(); err != nil {
			r.Fail("%w", err)
		}
	} else if v.Seq != 0 {
		r.Fail("%d messages without a genesis", v.Seq)
	}

	t := &s.state
	t.features = v.Features
	t.genesis = v.Genesis
	t.index = v.Index
	t.logBytes = v.LogBytes
	t.seq = v.Seq
	t.registers.floor = v.Floor
	t.clock = streamClock{time: v.Time, closed: cmp.Or(v.Closed, v.Time), uptime: v.Uptime, confirmed: v.ConfirmedTime}
	t.ages = retention.AgesOf(v.Ages)
	t.retention = v.Retention
	t.subtrees = v.Subtrees
	t.versions = v.Versions
	t.members = v.Members
	t.jobs = v.Jobs
	t.epochs = v.Epochs
	t.access = cmp.Or(v.Access, t.access)
	t.usages = newUsages(v.Usages)
	t.erasures = v.Erasures
	if !t.erasures.valid() {
		r.Fail("the queue of erasures doesn't fit their batches")
	}
}

// decodeSection decodes the JSON of a section, or sets r.Err.
func decodeSection(r *snapshotfile.Reader, b []byte, into any) {
	switch err := strictjson.Unmarshal(b, into); {
	case errors.Is(err, strictjson.ErrUnknownField):
		r.Err = fmt.Errorf("%w: snapshot: %w", ErrNewer, err)
	case err != nil:
		r.Fail("%w", err)
	}
}

// readSized reads a length and then that many bytes. The length may be wrong, so the buffer grows as the bytes
// arrive instead of being allocated in advance.
func readSized(r *snapshotfile.Reader) []byte {
	var b bytes.Buffer
	io.CopyN(&b, sectionBytes{r}, int64(r.UpTo(math.MaxInt32)))
	return b.Bytes()
}

// readProducers reads the producers. The longest idle one comes first, so adding them rebuilds the order of eviction.
func (s *restored) readProducers(r *snapshotfile.Reader) {
	r.Begin(snapshotfile.Producers)
	table := s.state.producers
	seen := int64(0) // when the previous producer was last active
	for count := r.UpTo(MaxProducers); count > 0 && r.Err == nil; count-- {
		var p producer
		r.Full(p.id[:])
		p.tenant = access.ID(r.Uvarint())
		p.instance = r.Uvarint()
		p.last = r.Uvarint()
		p.seen = int64(r.UpTo(uint64(s.state.clock.uptime)))
		if p.last > 0 {
			s.readOutcomes(r, &p)
		}
		if r.Err != nil {
			return
		}

		if _, twice := table.index[p.id]; twice || p.id == (message.ProducerID{}) || p.seen < seen {
			r.Fail("producer %x is duplicated or out of order", p.id)
			return
		}
		seen = p.seen
		if err := p.numberSpans(); err != nil {
			r.Fail("producer %x: %w", p.id, err)
			return
		}

		table.add(p)
		if table.bytes > MaxOutcomeBytes {
			r.Fail("%d bytes of outcomes: at most %d are possible", table.bytes, MaxOutcomeBytes)
		}
	}
}

// readOutcomes reads what a producer needs to answer retries: its outcomes, and a fingerprint (a hash) of each recent
// atomic batch.
func (s *restored) readOutcomes(r *snapshotfile.Reader, p *producer) {
	for older := r.UpTo(OutcomeWindow); older > 0 && r.Err == nil; older-- {
		p.spans = append(p.spans, s.readSpan(r, p.seen))
	}
	p.newest = s.readSpan(r, p.seen)

	p.fingerprints = make([]uint32, r.UpTo(OutcomeWindow))
	b := make([]byte, fingerprintBytes*len(p.fingerprints))
	r.Full(b)
	for i := range p.fingerprints {
		p.fingerprints[i] = binary.LittleEndian.Uint32(b[fingerprintBytes*i:])
	}
}

// readSpan reads consecutive atomic batches with the same outcome. Their uptime is stored as the distance from seen,
// which is when their producer was last active.
func (s *restored) readSpan(r *snapshotfile.Reader, seen int64) span {
	v := span{
		kind:          OutcomeKind(r.UpTo(uint64(TooOld))),
		atomicBatches: uint32(r.UpTo(maxSpanLength)),
		seq:           r.UpTo(s.state.seq),
		detail:        uint32(r.UpTo(message.MaxBatchMessages)), // messages per atomic batch, or which one has failed
		at:            seen - int64(r.UpTo(uint64(seen))),
	}

	// Only these outcomes use up one of the producer's numbers, so no others are recorded.
	stored := v.kind == Stored && v.detail > 0 && v.seq > 0
	refusals := []OutcomeKind{ConditionFailed, TooManyTopics, StorageFull, Changed, TooOld}
	refused := slices.Contains(refusals, v.kind)
	if r.Err == nil && (v.atomicBatches == 0 || (!stored && !refused)) {
		r.Fail("span of %d atomic batches of outcome %v", v.atomicBatches, v.kind)
	}
	return v
}

func (s *restored) readManifest(r *snapshotfile.Reader) {
	r.Begin(snapshotfile.Manifest)
	b := readSized(r)
	if r.Err != nil {
		return
	}

	var m segments.Manifest
	decodeSection(r, b, &m)
	if r.Err != nil {
		return
	}

	switch err := m.Check(); {
	case err != nil:
		r.Fail("%w", err)
	case m.End() > s.state.seq:
		r.Fail("files up to seq %d, the stream has %d messages", m.End(), s.state.seq)
	case slices.ContainsFunc(s.state.jobs, func(j ActiveJob) bool { return !m.Fits(j.Job) }):
		r.Fail("%w", ErrJobInputs)
	}
	s.manifest = m
}

// sectionBytes adapts a snapshotfile.Reader to io.Reader.
type sectionBytes struct{ r *snapshotfile.Reader }

func (s sectionBytes) Read(b []byte) (int, error) {
	s.r.Full(b)
	return len(b), s.r.Err
}

// readMemtables reads the messages that are in no file yet. With the files, they must reach the stream's last seq.
func (s *restored) readMemtables(r *snapshotfile.Reader) {
	r.Begin(snapshotfile.Memtables)
	next := s.manifest.End() + 1
	for i, count := uint64(0), r.Uvarint(); i < count && r.Err == nil; i++ {
		t := segments.Memtable{First: r.Uvarint(), Last: r.UpTo(s.state.seq), Sealed: r.UpTo(1) == 1}

		// The first memtable may overlap the files, because the manifest can list a segment before a node has built it.
		// Each later one must begin where the previous one ends.
		overlapsFiles := i == 0 && t.First > 0 && t.First < next
		misplaced := t.First != next && !overlapsFiles
		if r.Err == nil && (t.First > t.Last || misplaced) {
			r.Fail("memtable from %d to %d where one from %d is expected", t.First, t.Last, next)
		}

		next = t.Last + 1
		s.readForgotten(r, &t)
		s.readRecords(r, &t)
		s.memtables = append(s.memtables, t)
	}

	if r.Err == nil && next != s.state.seq+1 {
		r.Fail("the memtables end before seq %d, the stream has %d messages", next, s.state.seq)
	}
}

// readRecords reads and checks the records of a memtable. It packs them into chunks, each with whole records.
func (s *restored) readRecords(r *snapshotfile.Reader, t *segments.Memtable) {
	var chunk []byte
	lastTime := int64(0)
	for seq := t.First; seq <= t.Last && r.Err == nil; seq++ {
		var head [message.HeadBytes]byte
		r.Full(head[:])
		size := message.Record(head[:]).Size()
		if size <= message.HeadBytes || size > message.MaxRecordBytes {
			r.Fail("record %d of %d bytes", seq, size)
			return
		}

		stride := message.Stride(size)
		if cap(chunk)-len(chunk) < stride {
			if len(chunk) > 0 {
				t.Chunks = append(t.Chunks, chunk)
			}
			chunk = make([]byte, 0, max(stride, snapshotfile.MaxFrameBytes))
		}

		start := len(chunk)
		chunk = append(chunk, head[:]...)
		chunk = chunk[:start+stride]
		r.Full(chunk[start+message.HeadBytes:])
		if r.Err != nil {
			return
		}

		if err := s.checkRecord(t, chunk[start:], size, seq, lastTime); err != nil {
			r.Fail("record %d: %w", seq, err)
		}
		lastTime = message.Record(chunk[start:]).Time()
	}

	if len(chunk) > 0 {
		t.Chunks = append(t.Chunks, chunk)
	}
}

// checkRecord checks a record that must have the given seq. lastTime is the time of the record before it.
func (s *restored) checkRecord(t *segments.Memtable, padded []byte, size int, seq uint64, lastTime int64) error {
	rec := message.Record(padded[:size])
	if err := rec.Check(); err != nil {
		return err
	}
	for _, b := range padded[size:] {
		if b != 0 {
			return fmt.Errorf("padding is not zero")
		}
	}

	inTable := rec.Topic() < s.state.perTopic.len() && s.state.perTopic.lastSeq(rec.Topic()) >= seq
	named := inTable || t.Name(rec.Topic()) != "" // the memtable has the names of forgotten topics
	if rec.Seq() != seq || rec.Prev() >= seq || !named || rec.Time() < lastTime {
		return fmt.Errorf("seq %d, prev %d, topic %d, time %d are wrong here", rec.Seq(), rec.Prev(), rec.Topic(), rec.Time())
	}
	return nil
}
