package compaction

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sync"

	"chorale/segments"
)

// Builds is the record of this node's running compaction job and its latest result. The Builder writes it. The leader
// compares the results of the nodes, to see whether a majority has built the same stores. Repair reads it, so that it
// doesn't fetch a file that is being built. It is safe for concurrent use.
type Builds struct {
	mu          sync.Mutex
	first, last uint64 // the range that is being built; both are 0 if no job runs
	inputs      []segments.Hash
	result      Result
	changed     chan struct{} // closed at the next change
}

// Result is the result of the newest job that this node has finished.
type Result struct {
	Job    uint64 // log index of the job, or 0
	Files  []segments.FileMeta
	Failed error // why the job failed on this node
}

// Sum returns a hash over all output files, or zero if the job failed.
func (b Result) Sum() (sum segments.Hash) {
	if b.Failed != nil {
		return sum
	}
	h := sha256.New()
	for _, f := range b.Files {
		_, _ = h.Write(f.Hash[:])
	}
	return segments.Hash(h.Sum(nil))
}

// Content is like Sum, but doesn't depend on how the files are compressed. If a node's Sum differs from the leader's
// but its Content is the same, it has built twins, and copies the leader's files.
func (b Result) Content() (sum segments.Hash) {
	if b.Failed != nil {
		return sum
	}
	var all []byte
	for _, f := range b.Files {
		all = binary.LittleEndian.AppendUint32(all, f.Content)
	}
	return sha256.Sum256(all)
}

// NewBuilds returns an empty record.
func NewBuilds() *Builds { return &Builds{changed: make(chan struct{})} }

func (b *Builds) change(edit func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	edit()
	close(b.changed)
	b.changed = make(chan struct{})
}

func (b *Builds) setRange(first, last uint64, inputs []segments.Hash) {
	b.change(func() {
		b.first, b.last = first, last
		b.inputs = inputs
	})
}

// SetResult records the result of a job, and wakes the callers of Newest.
func (b *Builds) SetResult(r Result) { b.change(func() { b.result = r }) }

// Newest returns the newest result, and a channel that is closed at the next change.
func (b *Builds) Newest() (Result, <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.result, b.changed
}

// IsBuilding reports whether a file is an output of the running job. It implements repair.Builds.
// The inputs of a rewrite cover the same seqs as its outputs. They don't count, so that Repair fetches a missing one.
func (b *Builds) IsBuilding(m segments.FileMeta) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return m.First == b.first && m.Last == b.last && !slices.Contains(b.inputs, m.Hash)
}

// Changed implements repair.Builds.
func (b *Builds) Changed() <-chan struct{} {
	_, changed := b.Newest()
	return changed
}
