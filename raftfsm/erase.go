package raftfsm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/strictjson"
	"chorale/internal/topic"
	"chorale/segments"
)

// This file has the commands that take an erasure through its steps. A deletion only hides messages, and an erasure
// also removes their bytes from all disks. Rewriting files is expensive, so erasures are done in batches:
//
//  1. A Delete puts the erasure into a queue.
//  2. BeginErasures makes a batch of those that are permitted, which means that they needn't wait for the interval.
//  3. Compaction jobs rewrite the files, and EndRewrite then removes the names from the state.
//  4. Each node purges its old files and its old log. FinishErasures records that all have done so.
//
// The interval is the setting EraseInterval. All erasures up to the number Erasures.Permitted are permitted. The first
// Erasures.Active elements of the queue are the batch that is being rewritten.
//
// Readers and snapshots share the slices of Erasures. So a command copies a slice before it changes an element.

var (
	// ErrErasuresFull is the refusal of a Delete whose erasure doesn't fit into the queue. Nothing was deleted.
	ErrErasuresFull = errors.New("too many erasures are waiting")
	// ErrErasureStep is returned for a command that doesn't fit the state of the erasures.
	ErrErasureStep = errors.New("the erasures are at another step")
)

const (
	// The state remembers this many batches of erasures, and this many places of backups.
	maxBatches, maxBackups = 100, 100
	// maxQueueBytes limits the queue; see Erasure.bytes. When half of it is used, the next batch is urgent.
	maxQueueBytes = 32 << 20
	// A filter takes filterBytes besides its text. One with a level "*" also counts patternBytes, because each such
	// pattern is checked separately.
	filterBytes, patternBytes = 64, 16 << 10
)

// bytes returns what e counts towards maxQueueBytes.
func (e Erasure) bytes() (n int) {
	for _, filter := range e.Filters {
		n += filterBytes + strictjson.NameBytes(filter)
		if isPattern(filter) {
			n += patternBytes
		}
	}
	return n
}

func sizeOfQueue(queue []Erasure) (bytes int) {
	for _, e := range queue {
		bytes += e.bytes()
	}
	return bytes
}

// queueErasure adds the erasure of a Delete to the queue, and returns its number. Its error wraps ErrErasuresFull.
// Each target has exactly one filter.
func (f *FSM) queueErasure(targets []*topic.Filters, n retention.Tombstone) (uint64, error) {
	e := Erasure{Number: f.state.erasures.Count + 1, Seq: n.Seq, Tenant: access.ID(n.Tenant), Time: n.Time}
	for _, target := range targets {
		e.Filters = append(e.Filters, target.Canonical()[0])
	}
	return e.Number, f.enqueue(e, n.Time)
}

// queueRepeat queues an erasure again for a Delete that repeats it, given the tombstone of the first attempt. Its error
// wraps ErrErasuresFull.
//
// A repeat deletes nothing, but its entry brings the name into the log again, so a purge must follow. For example, the
// leader fails before it answers, and the erasure is done by the time that the client has reached the next leader.
func (f *FSM) queueRepeat(first *retention.Tombstone, filter string, now int64) error {
	isQueued := slices.ContainsFunc(f.state.erasures.Queue, func(e Erasure) bool { return e.Number == first.Erasure })
	if isQueued || first.Awaited { // the Release of an awaited one queues it again
		return nil
	}

	e := erasureOf([]*retention.Tombstone{first})
	e.Filters = []string{filter} // the tombstone is masked
	return f.enqueue(e, now)
}

// enqueue adds an erasure to the queue at a time, in ns since 1970 UTC. Its error wraps ErrErasuresFull.
func (f *FSM) enqueue(e Erasure, now int64) error {
	if f.queuedBytes+e.bytes() > maxQueueBytes {
		return fmt.Errorf("%w: try again after the next batch, which an operator can begin with "+
			"chorale erasures begin", ErrErasuresFull)
	}

	all := f.state.erasures
	f.queuedBytes += e.bytes()
	all.Count = max(all.Count, e.Number)
	all.Queue = append(all.Queue, e)     // older versions of the queue don't see the new element
	if f.queuedBytes > maxQueueBytes/2 { // don't wait for the interval, or the queue may fill up
		all.Permitted, all.PermitTime = all.Count, now
	}
	f.setErasures(all)
	return nil
}

// BeginErasures is the command that permits all erasures so far, and makes a batch of those that wait. It makes none
// while the files of an earlier batch are being rewritten.
type BeginErasures struct {
	Time int64 `json:"time,omitzero"` // ns since 1970 UTC
	// Extra limits the command to the erasures that are already permitted; see Erasures.Due.
	// Such a batch comes between the regular ones, and doesn't restart the interval.
	Extra bool `json:"extra,omitzero"`
}

func (f *FSM) beginErasures(_ uint64, c BeginErasures) error {
	e := f.state.erasures
	if !c.Extra && len(e.Waiting()) > 0 {
		e.Permitted, e.PermitTime = e.Count, c.Time
	}

	// The queue isn't sorted by number. An erasure returns to it if its tombstone was still awaited after the rewrite,
	// because snapshots then still have the name.
	var ready, rest []Erasure
	for _, x := range e.Waiting() {
		if x.Number > e.Permitted {
			rest = append(rest, x)
		} else {
			ready = append(ready, x)
		}
	}

	if e.Active == 0 && len(ready) > 0 {
		b := BatchFor(ready)
		b.Number = e.Begun().Number + 1 // Begun returns the newest batch
		b.Seq = f.state.seq
		b.Begun = c.Time
		if err := f.history.CutIfOpen(b.Seq); err != nil { // only files can be rewritten
			return f.stop(err).Err // halt: a refusal on this node alone would make the states differ
		}

		e.Queue = append(ready, rest...)
		e.Active = len(ready)
		e.Batches = appendBounded(e.Batches, b, maxBatches)
	}
	f.setErasures(e)
	return nil
}

// appendBounded returns a new list with the last elements of the given one and x, at most limit.
func appendBounded[T any](list []T, x T, limit int) []T {
	return slices.Concat(list[max(len(list)+1-limit, 0):], []T{x})
}

// countRewrite adds the new files of a job's edit to the statistics of the batch that the job belongs to.
func (f *FSM) countRewrite(edit segments.Edit) {
	e := f.state.erasures
	if len(e.Rewriting()) == 0 {
		return
	}

	e.Batches = slices.Clone(e.Batches)
	for _, file := range edit.Add {
		if unchanged := slices.Contains(edit.Remove, file.Hash); !unchanged {
			b := &e.Batches[len(e.Batches)-1]
			b.Files++
			b.Bytes += file.Bytes
		}
	}
	f.setErasures(e)
}

// EndRewrite is the command that says that no file of the manifest has messages of a batch any more. Only the leader
// can check that. The state then forgets the batch's filters, and the nodes begin to purge.
type EndRewrite struct {
	Batch uint64 `json:"batch,omitzero"`
}

func (f *FSM) endRewrite(index uint64, c EndRewrite) error {
	e := f.state.erasures
	m := f.history.Manifest()
	batch := e.Rewriting()
	isActive := len(batch) > 0 && e.Begun().Number == c.Batch
	allInFiles := m.End() >= e.Begun().Seq // otherwise a memtable may still bring erased messages into a new file
	switch {
	case !isActive || !allInFiles:
		return fmt.Errorf("%w: the rewrite for batch %d can't end", ErrErasureStep, c.Batch)
	case len(f.state.jobs) > 0: // a job may have the names, in its cuts or its trim points
		return fmt.Errorf("%w: the job from entry %d", ErrJobActive, f.state.jobs.Newest().Index)
	}

	// Retired objects and running uploads may have erased messages. This edit makes them orphans, which nodes delete.
	// It drops the keys of the former. It also raises the version, so the edit that would add such an upload is refused.
	edit := segments.ObjectEdit{Version: m.Bucket.Version}
	for _, r := range m.Bucket.Retired {
		edit.Deleted = append(edit.Deleted, r.Key)
	}
	if err := f.history.InstallObjectEdit(edit); err != nil {
		return err
	}

	f.dropNames(ErasedBy(batch))

	// The batch leaves the queue. The rest is copied, so that the erased filters don't stay in the array.
	e.Queue = append([]Erasure(nil), e.Waiting()...)
	e.Batches = slices.Clone(e.Batches)
	e.Batches[len(e.Batches)-1].Index = index // marks the batch as rewritten
	e.Active = 0
	f.queuedBytes = sizeOfQueue(e.Queue)
	f.setErasures(e)
	return nil
}

// dropNames removes the names of erased topics that retention has left: among the forgotten topics, and in trim points
// that have neither a rule nor a topic any more.
//
// A name can itself be data that must be erased. For example, users/ann has expired and was forgotten before its
// erasure. The Delete has found no topic, but the tombstone of the forgotten topic still has the name.
//
// Erased.Before returns the seq before which a name is erased, or 0. What refers to later messages must stay.
func (f *FSM) dropNames(erased Erased) {
	s := f.state.subtrees
	deletions := s.TrimPoints.Deletions().WithoutExpired(func(n *retention.Tombstone) bool {
		return n.Last < erased.Before(n.Filter)
	})

	unused := func(p retention.TrimPoint) bool {
		// The point of the whole stream is no leftover. It has no name, and also hides messages of reserved topics.
		erasedBefore := erased.Before(p.Filter)
		if erasedBefore == 0 || !s.isLeftover(p) || f.hasTopic(p.Filter) {
			return false
		}

		// If the name was used again after the erasure, the point must stay, to hide those newer messages.
		// Reach returns a seq above the last messages of the forgotten topics in the name's subtree.
		hidesNewer := p.Seq > erasedBefore && deletions.ExpiredEnds().Reach(p.Name()) > erasedBefore
		return !hidesNewer
	}

	f.setTrimPoints(s.TrimPoints.DropPoints(unused).DropBounds(unused).WithDeletions(deletions))
}

// hasTopic reports whether a topic matches the filter of a trim point.
func (f *FSM) hasTopic(filter string) bool {
	root := topic.Root(filter)
	if root == filter {
		_, found := f.topics.Lookup(root)
		return found
	}

	_, empty := f.topics.View().Subtree(nil, root, 0) // only an empty subtree fits the limit of 0 topics
	return !empty
}

// FinishErasures is the command that records that all members have purged their disks.
type FinishErasures struct {
	Batch uint64 `json:"batch,omitzero"` // the newest that all have purged
	Time  int64  `json:"time,omitzero"`  // ns since 1970 UTC
}

func (f *FSM) finishErasures(_ uint64, c FinishErasures) error {
	e := f.state.erasures
	if c.Batch > e.Rewritten().Number {
		return fmt.Errorf("%w: batch %d can't be done yet", ErrErasureStep, c.Batch)
	}

	e.Batches = slices.Clone(e.Batches)
	for i, b := range e.Batches {
		if b.Number <= c.Batch {
			e.Batches[i].Done = cmp.Or(b.Done, c.Time, 1) // never 0, which means unfinished
			e.Batches[i].Erasures = b.Erasures.Coarse()   // a superset of bounded size, to keep the state small
		}
	}
	f.setErasures(e)
	return nil
}

// RecordBackup is the command that replaces what the state knows about the backup at a place, such as a directory.
// If the backup has no Index (the Raft index of its state), the state forgets the place.
// An erasure doesn't change backups, so it must report which may have its messages.
type RecordBackup struct {
	Backup Backup `json:"backup,omitzero"`
}

func (f *FSM) recordBackup(_ uint64, c RecordBackup) error {
	e := f.state.erasures
	e.Backups = slices.DeleteFunc(slices.Clone(e.Backups), func(b Backup) bool {
		samePin := b.Pin != "" && b.Pin == c.Backup.Pin // the same place under another name
		return b.Place == c.Backup.Place || samePin
	})
	if c.Backup.Index != 0 {
		e.Backups = appendBounded(e.Backups, c.Backup, maxBackups)
	}
	f.setErasures(e)
	return nil
}
