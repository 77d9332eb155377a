package raftfsm

import (
	"cmp"
	"slices"
	"strings"

	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/topic"
)

// Erasures is the state of all erasures. It is immutable. See docs/decisions/erasure.md.
//
// Erasures are numbered from 1. Each waits in a queue until a batch begins. The leader then has the files rewritten.
// After that, the state forgets the filters, and each node purges what it still has of the old files and the old log.
type Erasures struct {
	Count uint64 `json:"count,omitzero"` // the number of the newest erasure
	// Queue has the erasures that wait, after those whose files are being rewritten. It ends with number Count.
	Queue []Erasure `json:"queue,omitempty"`
	// Urgent is the newest erasure that doesn't wait for Settings.EraseInterval.
	Urgent  uint64         `json:"urgent,omitzero"`
	Batches []ErasureBatch `json:"batches,omitempty"` // the newest maxBatches, oldest first
	Backups []Backup       `json:"backups,omitempty"` // the newest maxBackups, oldest first
}

// Erasure asks to remove the bytes of the deleted messages up to Seq whose topics match a filter.
type Erasure struct {
	Filters []string  `json:"filters,omitempty"` // the first is that of the Delete; a second matches the copies
	Seq     uint64    `json:"seq,omitzero"`
	Team    access.ID `json:"team,omitzero"` // 0 for an operator
}

// ErasureBatch is a series of erasures that are worked off together. Its times are in ns since 1970 UTC.
type ErasureBatch struct {
	First uint64 `json:"first,omitzero"` // numbers of erasures, inclusive
	Last  uint64 `json:"last,omitzero"`
	Seq   uint64 `json:"seq,omitzero"` // the highest of their seqs
	Begun int64  `json:"begun,omitzero"`
	// Files and Bytes count what was written to replace files.
	Files int64 `json:"files,omitzero"`
	Bytes int64 `json:"bytes,omitzero"`
	// Index is the entry from which on neither the state nor the manifest has the messages. It is 0 until then.
	Index uint64 `json:"index,omitzero"`
	// Done is when all members had purged their disks, or 0.
	Done int64 `json:"done,omitzero"`
}

// Backup is the newest backup at one place.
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
func (e Erasures) Rewriting() []Erasure { return e.Queue[:len(e.Queue)-len(e.Waiting())] }

// Waiting returns the erasures that belong to no batch yet.
func (e Erasures) Waiting() []Erasure { return e.Queue[len(e.Queue)-int(e.Count-e.Begun().Last):] }

// Due returns from when on the next batch may begin, in ns since 1970 UTC.
func (e Erasures) Due(s Settings) int64 {
	if b := e.Begun(); b.Last > 0 && e.Urgent <= b.Last {
		return b.Begun + s.EraseEvery()
	}
	return 0
}

// Keeping returns the backups that may have messages of a batch.
func (e Erasures) Keeping(b ErasureBatch) []Backup {
	return slices.DeleteFunc(slices.Clone(e.Backups), func(x Backup) bool { return b.Index != 0 && x.Index >= b.Index })
}

// valid reports whether the queue has exactly the erasures that no batch has rewritten.
func (e Erasures) valid() bool {
	done := e.Rewritten().Last
	return done <= e.Begun().Last && e.Begun().Last <= e.Count && e.Count-done == uint64(len(e.Queue)) &&
		!slices.ContainsFunc(e.Queue, func(x Erasure) bool { return topic.CheckFilters(x.Filters...) != nil })
}

// Erased says what a list of erasures covers. It is immutable.
type Erased struct {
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
	slices.SortStableFunc(patterns, func(a, b retention.TrimPoint) int { return cmp.Compare(b.Seq, a.Seq) })
	return Erased{retention.NewTrimPoints(subtrees), patterns}
}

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
