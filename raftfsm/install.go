package raftfsm

import (
	"cmp"
	"fmt"

	"chorale/segments"
)

// install replaces the current state with a snapshot that readSnapshot has checked. After an error, the state is only
// partly replaced, and the caller must stop the state machine.
//
// The problem: subscriptions keep reading during a restore. They take no lock, so they can see each step by itself.
//
// The rule: whatever explains or restricts a change becomes visible before that change.
//
// For example, a subscriber is at seq 100, and in the snapshot its topic has expired up to 500. If the new files came
// first, the subscriber would find no messages there, and silently skip them. The trim point comes first, so the
// subscriber gets a gap.
func (f *FSM) install(s *restored) error {
	// 1. The tokens come first, so that a revoked one sees nothing of the snapshot.
	f.setAccess(s.state.access)

	// 2. The trim points and the topics come before the messages. They say why some are missing, and name the others.
	wakeRegisterReaders, err := f.installState(s)
	if err != nil {
		return err
	}

	// 3. The caches are computed from the quotas and the topics.
	f.rebuildCaches(s)

	// 4. Now readers can make sense of the messages.
	if err := f.installMessages(s); err != nil {
		return err
	}

	// 5. The registers come after the messages, as in a publish entry, because a group's position refers to them.
	f.publishRegisters()
	wakeRegisterReaders()

	// 6. The node's tasks wake up last, because they act on the rest. The job reads files of the new manifest. A purge
	// keeps the files of the manifest, so with the old one it would keep erased messages.
	f.setJobs(s.state.jobs)
	f.setErasures(s.state.erasures)
	f.setMembers(s.state.members)
	f.applied(s.state.index, s.state.logBytes)
	return nil
}

// installState replaces f.state, except for the erasures, and updates the topic table. It holds f.mu throughout, so a
// reader that takes the lock never sees the stats of one topic under the name of another.
func (f *FSM) installState(s *restored) (wakeRegisterReaders func(), err error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	// f.end is the stream's last seq, for readers without a lock. While it is 0, End waits for the lock.
	// So a reader that has seen a new trim point never gets an end before it.
	f.end.Store(0)
	defer f.end.Store(s.state.seq)

	genesis := s.state.genesis // a pointer into s would keep the whole snapshot in memory
	f.genesis.Store(&genesis)

	old := f.state
	f.state = s.state
	f.state.erasures = old.erasures // until the last step of install
	f.state.registers = old.registers
	wakeRegisterReaders = f.state.registers.restore(s.state.registers.Registers)
	f.followCapacity() // the limits on producers and registers depend on the genesis

	// A position names the epoch of its seq. So the epochs come before the trim points, to which a reader can advance.
	f.setEpochs(s.state.epochs)
	return wakeRegisterReaders, f.installTopics(s, old.seq)
}

// installTopics shows readers the snapshot's trim points, and then its topics. So a reader that misses a topic finds
// the reason. oldEnd is the last seq before the restore. The caller must hold f.mu.
func (f *FSM) installTopics(s *restored, oldEnd uint64) error {
	// The manifest is replaced later. Until then, only this tells readers that the seqs before its files have expired.
	// It comes first, because the snapshot may have dropped trim points below that seq.
	f.restoredOldest.Store(s.manifest.Oldest())

	// The snapshot has no trim points for deleted topics that it has forgotten. Keep this node's until the topic table
	// has forgotten them too. Otherwise their messages would reappear for a moment. The same goes for the leftovers of
	// removed rules, which the snapshot may have dropped with their topics.
	points := s.state.subtrees.TrimPoints
	oldAndNew := points.Deletions().WithPointsOf(f.TrimPoints().Deletions())
	f.trimPoints.Store(points.With(f.TrimPoints().List()...).WithDeletions(oldAndNew))

	err := s.topics.apply(f.topics, oldEnd)
	f.trimPoints.Store(points)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return nil
}

// rebuildCaches computes or discards what is derived from the state, and therefore isn't in a snapshot.
func (f *FSM) rebuildCaches(s *restored) {
	clear(f.surveys)
	f.countAllTopics() // for the quotas on the number of topics
	f.forgot()         // lets the node drop what it has cached about topics

	// f.changes has the topics of the newest messages, for conditions on filters.
	f.changes.restore(&f.state, s.manifest.Jumps)
	f.queuedBytes = sizeOfQueue(s.state.erasures.Queue)
}

// installMessages replaces the manifest, and replays the messages that are in no file yet.
func (f *FSM) installMessages(s *restored) error {
	next := s.state.seq + 1 // the first seq that will be appended
	if len(s.memtables) > 0 {
		next = s.memtables[0].First
	}

	if err := f.history.Restore(s.manifest, next); err != nil {
		return err
	}
	if s.state.genesis != (Genesis{}) { // a snapshot from before the genesis has no settings
		f.history.SetTarget(s.state.genesis.Settings.SegmentBytes)
	}

	f.tip.Reset(next)
	for _, t := range s.memtables {
		if err := f.replayMemtable(t); err != nil {
			return err
		}
	}

	// Readers see the replayed messages only now.
	f.history.Publish()
	f.tip.Publish()
	return nil
}

// replayMemtable appends the messages of a snapshot's memtable to the history and the tip. If that memtable was sealed,
// it seals this node's too, because all nodes must build the same segments.
func (f *FSM) replayMemtable(t segments.Memtable) error {
	names := f.topics.View()
	for _, records := range t.Chunks {
		for len(records) > 0 {
			r := first(records)
			f.history.Append(r)
			f.tip.Append(names.Partition(r.Topic()), r, names.Reserved(r.Topic()))
			records = skip(records, 1)
		}
	}
	if !t.Sealed {
		return nil
	}

	// t.Name has the names of forgotten topics, whose IDs may belong to other topics by now.
	return f.history.CutWith(func(id uint32) string { return cmp.Or(t.Name(id), names.Name(id)) })
}
