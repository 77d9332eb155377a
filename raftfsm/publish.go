package raftfsm

import (
	"cmp"
	"fmt"
	"slices"
	"unsafe"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/topic"
)

// This file applies publish entries, which is where messages get their seqs. An entry has the batches of several
// requests (group commit). A batch has a table of topic names, and records that refer to it by index. Its records form
// atomic batches, each of which is stored completely or not at all, and has one outcome.
//
// An atomic batch passes these steps: is it a retry, do its conditions hold, and is it within the limits? Its records
// are then stamped with topic ID, seq and time, and appended to the memtable and the tip.
//
// One goroutine applies entries. It holds f.mu while it changes the state, and needs no lock to read it.

// scratch is memory that Apply reuses.
type scratch struct {
	entry   Entry
	batches []message.Batch
	writes  [][]message.Write // each batch's writes to registers
	topics  []topicRef        // the topic tables of all batches, concatenated
	ids     []uint32
	term    uint64  // of the entry
	removed Removed // for the result of the entry
}

// topicRef is an entry of a batch's topic table.
type topicRef struct {
	id, partition uint32 // id is topic.Unknown if the topic does not exist
}

// applyPublish applies all batches of an entry. If the entry is damaged, it changes nothing and returns an
// ErrCorrupt. Other errors come from the disk.
func (f *FSM) applyPublish(term uint64, e *Entry) (Result, error) {
	if err := f.readBatches(e.Batches); err != nil {
		return Result{}, err
	}

	lastTime, seq := f.state.clock.time, f.state.seq
	if err := f.advance(e.Clock); err != nil { // e.Clock is the leader's, so all nodes stamp the same time
		return Result{}, err
	}

	r := Result{Outcomes: make([][]Outcome, 0, len(e.Batches))}
	f.mu.Lock()
	f.noteTerm(term, e.Clock) // a new term begins an epoch
	out := outcomeList{list: make([]Outcome, 0, len(e.Batches))}
	topics := f.scratch.topics
	for i := range f.scratch.batches {
		b := &f.scratch.batches[i]
		out.begin()
		if writes := f.scratch.writes[i]; len(writes) > 0 { // such a batch is one atomic batch, without a producer
			out.add(f.applyWrites(b, topics[:len(b.Topics)], writes), b.Count)
		} else {
			f.applyBatch(b, topics[:len(b.Topics)], &out)
		}
		r.Outcomes = append(r.Outcomes, out.batch())
		topics = topics[len(b.Topics):]

		// Fair sharing needs to know which tenants are publishing.
		if f.published != nil && string(b.Topics[0]) != access.AuditTopic {
			f.published(access.ID(b.Tenant))
		}
	}

	// An entry that has stored no message moves only the closed time.
	if f.state.seq == seq {
		f.state.clock.time = lastTime
	}
	f.state.ages.Add(f.state.seq, f.state.clock.uptime) // for expiry by age
	f.end.Store(f.state.seq)
	f.mu.Unlock()

	// Readers see the messages only now, so they never see a part of an atomic batch.
	f.history.Publish()
	f.tip.Publish()
	f.publishRegisters()
	return r, f.history.CutIfFull()
}

// readBatches decodes all batches and looks up their topics, to find damage before anything changes.
func (f *FSM) readBatches(batches [][]byte) error {
	s := &f.scratch
	clear(s.batches)
	clear(s.writes)
	s.batches = s.batches[:0]
	s.writes = s.writes[:0]
	s.topics = s.topics[:0]

	for i, raw := range batches {
		b, err := message.ReadBatch(raw)
		if err != nil {
			return fmt.Errorf("%w: batch %d: %w", ErrCorrupt, i, err)
		}
		writes, err := b.Writes()
		if err != nil {
			return fmt.Errorf("%w: batch %d: %w", ErrCorrupt, i, err)
		}
		s.writes = append(s.writes, writes)

		s.ids = slices.Grow(s.ids[:0], len(b.Topics))[:len(b.Topics)]
		f.topics.View().LookupAll(b.Topics, s.ids)
		for k, name := range b.Topics {
			p := topicRef{id: s.ids[k]}
			if p.id != topic.Unknown {
				p.partition = f.topics.Partition(p.id)
				// This check also prefetches the stats, and the CPU can do that for many topics in parallel.
				// Otherwise f.store would wait for one cache miss per topic.
				if last := f.state.perTopic.lastSeq(p.id); last > f.state.seq {
					panic(fmt.Sprintf("raftfsm: topic %d has seq %d, the stream ends at %d", p.id, last, f.state.seq))
				}
			} else if err := topic.Validate(string(name)); err != nil {
				return fmt.Errorf("%w: batch %d: %w", ErrCorrupt, i, err)
			}
			s.topics = append(s.topics, p)
		}
		s.batches = append(s.batches, b)
	}
	return nil
}

// find looks up a topic. The conversion to a string without a copy is safe, because the table keeps no reference to the
// name.
func (f *FSM) find(name []byte) topicRef {
	id, ok := f.topics.Lookup(borrow(name))
	if !ok {
		return topicRef{id: topic.Unknown}
	}
	return topicRef{id: id, partition: f.topics.Partition(id)}
}

// applyBatch stores or refuses each atomic batch in a batch, in order.
func (f *FSM) applyBatch(b *message.Batch, topics []topicRef, out *outcomeList) {
	var p *producer // nil if the batch has none, so that retries can't be recognized
	if b.Producer != (message.ProducerID{}) {
		slot, refusal := f.accept(b)
		if slot == none {
			for rest := b.Records; len(rest) > 0; {
				n := first(rest).LeftInAtomicBatch()
				out.add(refusal, n)
				rest = skip(rest, n)
			}
			return
		}

		p = f.state.producers.slots.Edit(slot)
		defer f.state.producers.enforceLimits(slot, p.bytes(), f.window) // forgets old outcomes
	}

	for rest := b.Records; len(rest) > 0; {
		atomicBatch := rest
		r := first(rest)
		n := r.LeftInAtomicBatch()
		if isRetry := p != nil && r.Number() <= p.last; isRetry {
			out.add(p.recall(r.Number()), n)
			rest = skip(rest, n)
			continue
		}

		v, checkpoints := f.check(rest, n, b, topics)
		if v.Kind == Stored && !f.chargeQuotas(rest, n, b) {
			v = Outcome{Kind: StorageFull}
		}
		if v.Kind == Stored {
			rest = f.store(rest, n, b.Topics, topics)
			f.write(checkpoints)
		} else {
			rest = skip(rest, n)
		}

		// A refusal uses up its number too, so that a retry gets the same answer.
		if p != nil {
			p.record(v, n, fingerprint(atomicBatch, n, b))
		}
		out.add(v, n)
	}
}

// accept finds or adds the producer of a batch, or returns why the whole batch is refused. The atomic batches in a
// batch are numbered consecutively, so the first number shows whether one was skipped. A refusal has the slot none.
func (f *FSM) accept(b *message.Batch) (slot uint32, refusal Outcome) {
	table := f.state.producers
	number := first(b.Records).Number()

	// An unknown producer that doesn't start at 1 may have been forgotten, so its batch could be a retry.
	// One with an instance must be created by OpenProducer, or a replaced instance could return once it is forgotten.
	slot, known := table.index[b.Producer]
	if !known && (number != 1 || b.Instance != 0) {
		return none, Outcome{Kind: ProducerUnknown}
	} else if !known {
		return f.addProducer(b.Producer, access.ID(b.Tenant)), Outcome{}
	}
	if b.Instance != table.slots.At(slot).instance {
		return none, Outcome{Kind: Fenced}
	}

	table.touch(slot, f.state.clock.uptime)
	p := table.slots.At(slot)
	if number > p.last+1 {
		return none, Outcome{Kind: NumberGap, Seq: p.last + 1}
	}
	if reused := p.reused(b); reused != 0 {
		return none, Outcome{Kind: NumberReused, Seq: p.last + 1, Index: uint32(reused - number)}
	}
	return slot, Outcome{}
}

// check decides whether an atomic batch of n messages can be stored. If so, it returns Stored with the seq that the
// first message will get, and the writes that keep its checkpoints. Otherwise it returns ConditionFailed, Changed,
// TooOld, TooManyTopics or StorageFull.
//
// A record can have two conditions. Expected is the last seq of its topic, or 0 if that has no message left. Unchanged
// demands that no message or deletion after a seq matches some filters. TooOld means that this can't be decided.
// Both refer to the stream before the atomic batch. Outcome.Index is the record whose condition has failed.
func (f *FSM) check(
	records []byte, n int, b *message.Batch, topics []topicRef,
) (_ Outcome, checkpoints []message.Write) {
	rest := records
	names := b.Topics
	for i := range n {
		r := first(rest)
		if want, ok := r.Expected(); ok {
			var last uint64
			if p := f.topicOf(r.Topic(), names, topics); p.id != topic.Unknown {
				last = f.lastKept(p.id)
			}
			if name := names[r.Topic()]; f.isCheckpoint(r, names) {
				last = max(last, f.checkpointOf(string(name)).Seq)
				checkpoints = append(checkpoints, checkpointWrite(name, f.state.seq+1+uint64(i), r.Payload()))
			}
			if last != want {
				return Outcome{Kind: ConditionFailed, Seq: last, Index: uint32(i)}, nil
			}
		}

		if u := b.UnchangedOf(r); u != nil {
			if v := f.checkUnchanged(u); v.Kind != 0 {
				v.Index = uint32(i)
				return v, nil
			}
		}
		rest = skip(rest, 1)
	}

	if f.tooManyTopics(records, n, names, topics) {
		return Outcome{Kind: TooManyTopics}, nil
	}
	if len(checkpoints) > 0 && !f.state.registers.checkpointsFit(checkpoints) { // see HasRoomForCheckpoints
		return Outcome{Kind: StorageFull}, nil
	}
	return Outcome{Kind: Stored, Seq: f.state.seq + 1}, checkpoints
}

// tooManyTopics reports whether the new topics of an atomic batch would exceed the limit of the cluster or of a
// subtree. The topic of the audit log is exempt. Otherwise a cluster at its limit might be unable to raise the limit,
// because that change needs an audit record.
func (f *FSM) tooManyTopics(records []byte, n int, names [][]byte, topics []topicRef) bool {
	limit := cmp.Or(f.state.genesis.Settings.TopicLimit, MaxTopicLimit)
	anyNamesFit := f.topics.View().Usage().WithLargest(n).Counted() <= limit // long names count as more topics
	if anyNamesFit && !f.state.access.HasSubtreeLimits() {
		return false
	}

	var created map[string]bool
	for range n {
		i := first(records).Topic()
		isNew := f.topicOf(i, names, topics).id == topic.Unknown
		if isNew && string(names[i]) != access.AuditTopic {
			if created == nil {
				created = make(map[string]bool)
			}
			created[string(names[i])] = true
		}
		records = skip(records, 1)
	}
	return len(created) > 0 && (f.usageWith(created).Counted() > limit || f.overTopicQuota(created))
}

// usageWith returns how much of the topic limit would be used after some new topics were created.
func (f *FSM) usageWith(created map[string]bool) topic.Usage {
	view := f.topics.View()
	usage := view.Usage()

	counted := map[string]bool{} // a new partition counts only with its first topic
	for name := range created {
		partition := topic.Partition(name)
		_, exists := view.FindPartition(partition)
		usage = usage.With(name, !exists && !counted[partition])
		counted[partition] = true
	}
	return usage
}

// topicOf returns element i of a batch's topic table. If the topic was unknown, topicOf looks it up again,
// because an earlier atomic batch of the same Raft entry may have created it.
func (f *FSM) topicOf(i uint32, names [][]byte, topics []topicRef) topicRef {
	if topics[i].id == topic.Unknown {
		topics[i] = f.find(names[i])
	}
	return topics[i]
}

// store appends the first n records to the stream and returns the rest. It leaves their bytes unchanged,
// because Raft may still be sending them to followers.
func (f *FSM) store(records []byte, n int, names [][]byte, topics []topicRef) []byte {
	s := &f.state
	deletions := f.state.subtrees.TrimPoints.Deletions()
	for range n {
		r := first(records)
		p := &topics[r.Topic()]
		if p.id == topic.Unknown {
			*p = f.intern(names[r.Topic()])
		}

		s.seq++
		bytes := message.Stride(len(r)) // with padding
		prev := s.perTopic.addMessage(p.id, s.seq, uint64(bytes), deletions.Of(p.id))
		if prev != 0 && f.expired(p.id, prev) { // an empty topic begins anew, as if it had been forgotten
			s.perTopic.setRecreatedAt(p.id, s.seq)
		}

		stamped := f.history.Stamp(r, p.id, prev, s.clock.time)
		f.tip.Append(p.partition, stamped, f.topics.View().Reserved(p.id))

		f.changes.note(s.seq, p.id) // for the condition Unchanged
		records = records[bytes:]
	}
	return records
}

// intern creates a topic when its first message is stored. A refused message never creates a topic.
func (f *FSM) intern(name []byte) topicRef {
	id, fresh := f.topics.InternAt(name, f.state.seq+1)
	if fresh {
		f.state.perTopic.create(id)
		f.countTopic(f.topics.Name(id), 1) // for the quotas of subtrees
	}
	return topicRef{id: id, partition: f.topics.Partition(id)}
}

// first returns the first record in a buffer of validated records.
func first(records []byte) message.Record {
	return message.Record(records[:message.Record(records).Size()])
}

// skip returns what follows the first n records in a buffer of validated records.
func skip(records []byte, n int) []byte {
	for range n {
		records = records[message.Stride(message.Record(records).Size()):]
	}
	return records
}

// borrow returns a string that shares its memory with b. The caller must not keep it.
func borrow(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }
