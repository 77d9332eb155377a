package raftfsm

import (
	"cmp"
	"slices"
	"strings"

	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/topic"
)

// Erasures is the state of all erasures. An erasure removes the bytes of deleted messages from all disks; see
// internal/retention/DESIGN.md. The value is immutable.
//
// Erasures are numbered from 1. Each waits in a queue until a batch begins. The leader then has the files rewritten.
// After that, the state forgets the filters, and each node purges what it still has of the old files and the old log.
//
// Rewriting is expensive, so a regular batch begins only once per erase interval. It permits all erasures so far, and
// restarts the interval. An operator can do that early, and so does a queue that is half full; see erase.go.
//
// The files don't wait for consumer groups, but a tombstone keeps its filter until they have handled the deletion. If
// that outlasts the rewrite, new snapshots still have the name. So the erasure returns to the queue, and the nodes
// purge again. It keeps its number, and is therefore still permitted.
type Erasures struct {
	Count uint64 `json:"count,omitzero"` // the number of the newest erasure

	// The first Active elements of Queue are the erasures whose files are being rewritten. The others wait.
	Queue  []Erasure `json:"queue,omitempty"`
	Active int       `json:"active,omitzero"`

	// Permitted is the newest erasure that doesn't wait for Settings.EraseInterval. The interval counts from PermitTime.
	Permitted  uint64 `json:"permitted,omitzero"`
	PermitTime int64  `json:"permit_time,omitzero"`

	Batches []ErasureBatch `json:"batches,omitempty"` // the newest maxBatches, oldest first
	Backups []Backup       `json:"backups,omitempty"` // the newest maxBackups, oldest first
}

// Erasure asks to remove the bytes of the deleted messages up to Seq whose topics match a filter.
type Erasure struct {
	Number  uint64    `json:"number,omitzero"`
	Filters []string  `json:"filters,omitempty"` // Delete.Filter, then those for copies
	Seq     uint64    `json:"seq,omitzero"`
	Tenant  access.ID `json:"tenant,omitzero"` // 0 for an operator
	Time    int64     `json:"time,omitzero"`   // in ns since 1970 UTC
}

// ErasureBatch is a series of erasures that are worked off together. Its times are in ns since 1970 UTC.
type ErasureBatch struct {
	Number   uint64  `json:"number,omitzero"`    // batches are numbered from 1
	Erasures Numbers `json:"erasures,omitempty"` // the set of their numbers

	// These fields describe the oldest and the newest of the erasures.
	FirstSeq uint64 `json:"first_seq,omitzero"`
	LastSeq  uint64 `json:"last_seq,omitzero"`
	LastTime int64  `json:"last_time,omitzero"`

	Seq   uint64 `json:"seq,omitzero"` // the end of the stream when the batch began
	Begun int64  `json:"begun,omitzero"`
	// Files and Bytes count what was written to replace files.
	Files int64 `json:"files,omitzero"`
	Bytes int64 `json:"bytes,omitzero"`

	// Index is the entry from which on neither the state nor the manifest has the messages. It is 0 until then.
	Index uint64 `json:"index,omitzero"`
	// Done is when all members had purged their disks, or 0.
	Done int64 `json:"done,omitzero"`
}

// Backup is the newest backup at one place, such as a directory. An erasure can't change it, and only reports it.
type Backup struct {
	Place string `json:"place,omitzero"`
	Index uint64 `json:"index,omitzero"` // View.Index of its state
	Seq   uint64 `json:"seq,omitzero"`
	Time  int64  `json:"time,omitzero"` // when it was finished, in ns since 1970 UTC
	Pin   string `json:"pin,omitzero"`  // the name of its pin, if it has left files in the object store
}

// Begun returns the newest batch, or the zero value.
func (e Erasures) Begun() ErasureBatch {
	if len(e.Batches) == 0 {
		return ErasureBatch{}
	}
	return e.Batches[len(e.Batches)-1]
}

// Rewritten returns the newest batch whose files are rewritten, or the zero value.
func (e Erasures) Rewritten() ErasureBatch {
	for _, b := range slices.Backward(e.Batches) {
		if b.Index != 0 {
			return b
		}
	}
	return ErasureBatch{}
}

// Unfinished returns the oldest batch that isn't done, or the zero value.
func (e Erasures) Unfinished() ErasureBatch {
	if i := slices.IndexFunc(e.Batches, func(b ErasureBatch) bool { return b.Done == 0 }); i >= 0 {
		return e.Batches[i]
	}
	return ErasureBatch{}
}

// Rewriting returns the erasures whose files are being rewritten. They belong to the batch Begun.
func (e Erasures) Rewriting() []Erasure { return e.Queue[:e.Active:e.Active] }

// Waiting returns the erasures that wait for a batch.
func (e Erasures) Waiting() []Erasure { return e.Queue[e.Active:] }

// BatchFor returns a batch that hasn't begun, for at least one erasure.
func BatchFor(list []Erasure) ErasureBatch {
	b := ErasureBatch{FirstSeq: list[0].Seq}
	numbers := make([]uint64, len(list))
	for i, x := range list {
		numbers[i] = x.Number
		b.FirstSeq = min(b.FirstSeq, x.Seq)
		b.LastSeq = max(b.LastSeq, x.Seq)
		b.LastTime = max(b.LastTime, x.Time)
	}
	b.Erasures = b.Erasures.With(numbers...)
	return b
}

// BatchOf returns the newest batch that has an erasure, or the zero value. An erasure gets a second batch if consumers
// still needed its filter during the first; see Release.
func (e Erasures) BatchOf(number uint64) ErasureBatch {
	for _, b := range slices.Backward(e.Batches) {
		if b.Erasures.Has(number) {
			return b
		}
	}
	return ErasureBatch{}
}

// Due returns from when on a batch may begin for a waiting erasure, in ns since 1970 UTC.
//
// An erasure normally waits for the erase interval. One that is already permitted gets an extra batch, for example if
// it has returned to the queue after a consumer group handled its deletion. The pauses between extra batches double, so
// that a group can't keep the disks busy. For example, a regular batch begins at 12:00. An erasure that returns at
// 12:10 gets an extra one at once. The next ones are due at 12:20 and 12:40.
func (e Erasures) Due(x Erasure, s Settings) int64 {
	begun := e.Begun().Begun
	permitted := x.Number <= e.Permitted
	switch {
	case e.Permitted == 0: // the cluster's first batch doesn't wait
		return 0
	case permitted && begun <= e.PermitTime: // nor does the first extra batch
		return 0
	case permitted:
		return begun + min(begun-e.PermitTime, s.EraseEvery())
	}
	return e.PermitTime + s.EraseEvery()
}

// Keeping returns the backups that may have messages of a batch.
func (e Erasures) Keeping(b ErasureBatch) []Backup {
	afterRewrite := func(x Backup) bool { return b.Index != 0 && x.Index >= b.Index }
	return slices.DeleteFunc(slices.Clone(e.Backups), afterRewrite)
}

// valid reports whether the queue fits the batches.
func (e Erasures) valid() bool {
	rewriting := e.Begun().Number != e.Rewritten().Number
	return e.Active >= 0 && e.Active <= len(e.Queue) && (e.Active > 0) == rewriting &&
		!slices.ContainsFunc(e.Queue, func(x Erasure) bool { return topic.CheckFilters(x.Filters...) != nil })
}

// Erased says what a list of erasures covers. It is immutable.
type Erased struct {
	// Like a trim point, an erasure is a filter with a seq. So the same types serve to look it up.
	subtrees *retention.TrimPoints
	patterns []retention.TrimPoint // the filters with a level "*"
}

// ErasedBy returns what the given erasures cover.
func ErasedBy(list []Erasure) Erased {
	var subtrees, patterns []retention.TrimPoint
	for _, e := range list {
		for _, filter := range e.Filters {
			if p := (retention.TrimPoint{Filter: filter, Seq: e.Seq + 1}); isPattern(filter) {
				patterns = append(patterns, p)
			} else {
				subtrees = append(subtrees, p)
			}
		}
	}

	// The highest seq comes first, so that Before can stop at the first match.
	slices.SortStableFunc(patterns, func(a, b retention.TrimPoint) int { return cmp.Compare(b.Seq, a.Seq) })
	return Erased{retention.NewTrimPoints(subtrees), patterns}
}

// isPattern reports whether a filter has a level "*". Any other filter is one topic or one subtree.
func isPattern(filter string) bool { return strings.Contains(strings.TrimSuffix(filter, "**"), "*") }

// Before returns the seq before which the deleted messages of a topic or a subtree must be erased, or 0.
func (e Erased) Before(filter string) uint64 {
	seq := e.subtrees.Of(filter)
	for _, p := range e.patterns {
		if topic.Covers(p.Filter, filter) {
			return max(seq, p.Seq)
		}
	}
	return seq
}

// Erasures returns the state of erasures, and a channel that is closed when it changes.
func (f *FSM) Erasures() (Erasures, <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.erasures, f.erasuresChanged
}

func (f *FSM) setErasures(e Erasures) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.state.erasures = e
	close(f.erasuresChanged)
	f.erasuresChanged = make(chan struct{})
}
