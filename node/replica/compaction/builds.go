package compaction

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"chorale/raftfsm"
	"chorale/segments"
)

// Builds is the record of this node's running compaction jobs and their results. The Builder writes it. The leader
// compares the results of the nodes, to see whether a majority has built the same stores. Repair reads it, so that it
// doesn't fetch a file that is being built. It is safe for concurrent use.
type Builds struct {
	mu      sync.Mutex
	running []*build
	results []Result      // in the order in which they were recorded
	changed chan struct{} // closed at the next change
}

// build is a job that this node is working on. Faster nodes may have completed it already.
type build struct {
	job     raftfsm.ActiveJob
	seqs    segments.Seqs
	isMerge bool // and not a rewrite
}

func newBuild(job raftfsm.ActiveJob, m segments.Manifest) *build {
	seqs := m.SeqsOf(job.Job)
	return &build{job: job, seqs: seqs, isMerge: IsMerge(m, seqs)}
}

// isOutput reports whether the job writes a file. The seqs alone don't tell, because a rewrite's inputs have the same.
func (x *build) isOutput(m segments.FileMeta) bool {
	return m.Seqs() == x.seqs && !slices.Contains(x.job.Inputs, m.Hash)
}

// Result is the result of a job on this node.
type Result struct {
	Job    uint64 // log index of the job, or 0
	Files  []segments.FileMeta
	Failed error         // why the job failed on this node
	Took   time.Duration // how long the node has worked on it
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

func (b *Builds) begin(x *build) { b.change(func() { b.running = append(b.running, x) }) }

func (b *Builds) end(x *build) {
	b.change(func() { b.running = slices.DeleteFunc(b.running, func(y *build) bool { return y == x }) })
}

// runningSeqs returns the seqs of each running build.
func (b *Builds) runningSeqs() (seqs []segments.Seqs) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, x := range b.running {
		seqs = append(seqs, x.seqs)
	}
	return seqs
}

// SetResult records the result of a job.
func (b *Builds) SetResult(r Result) {
	b.change(func() {
		b.results = slices.DeleteFunc(b.results, func(old Result) bool { return old.Job == r.Job })
		b.results = append(b.results, r)
	})
}

// forgetResults drops the results of the jobs that are over, except for the newest result.
func (b *Builds) forgetResults(active raftfsm.Jobs) {
	b.mu.Lock()
	defer b.mu.Unlock()
	newest := b.newest()
	b.results = slices.DeleteFunc(b.results, func(r Result) bool { return r.Job != newest.Job && !active.Has(r.Job) })
}

// Result returns the result of the job with a log index, or the zero value if there is none.
func (b *Builds) Result(job uint64) Result {
	b.mu.Lock()
	defer b.mu.Unlock()
	if i := slices.IndexFunc(b.results, func(r Result) bool { return r.Job == job }); i >= 0 {
		return b.results[i]
	}
	return Result{}
}

// Reported returns the result that the node reports to the leader: that of the given job, or else the newest one. So
// the nodes can still compare their files after a job has ended.
func (b *Builds) Reported(job uint64) Result {
	if r := b.Result(job); r.Job != 0 {
		return r
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	return b.newest()
}

func (b *Builds) newest() Result {
	if len(b.results) == 0 {
		return Result{}
	}
	return b.results[len(b.results)-1]
}

// IsBuilding reports whether a file is an output of a running job. It implements repair.Builds.
func (b *Builds) IsBuilding(m segments.FileMeta) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(b.running, func(x *build) bool { return x.isOutput(m) })
}

// Changed returns a channel that is closed when a build begins, has a result, or ends. It implements repair.Builds.
func (b *Builds) Changed() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.changed
}
