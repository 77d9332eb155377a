package segments

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/segments/files"
	"chorale/segments/scan"
)

// The replicated state knows only each topic's newest seq. A cursor that needs the values at an earlier seq searches
// for them here: in a read of the past, or when it resumes a read of the latest values.

// valueStepBytes is about how many bytes of one file a ValueSearch examines at a time. Tests lower it.
var valueStepBytes int64 = scanBudget

// ValueSearch finds the seq of the last message of some topics at or before a seq. It goes backwards through the
// history, and stops when it has found all. It reads the topic indexes on its way, and at most one block per topic.
//
// It holds no files after a step, and needs no Close. It is not safe for concurrent use.
type ValueSearch struct {
	r      *Reader // chooses files, and counts bytes
	values scan.Values
	after  uint64 // the search ends here
	pos    uint64 // all later seqs have been searched

	// The search of the range at s.pos continues in this file, at this page of its topic index.
	file Hash
	page int

	running *fileSearch // nil unless another goroutine searches a file in the object store
}

// fileSearch is one step of the search in a file.
type fileSearch struct {
	x     scan.Range
	index int // in x.Files
	q     *scan.Query

	// The results are valid when done is closed.
	done     chan struct{}
	found    map[uint32]uint64
	nextPage int
	err      error
}

// NewValueSearch returns a search in the seqs (after, at]. The history must have reached the seq at. The keys of seqs
// are the IDs of selected topics, and its values must be 0. The search stores its results there. A result can be at or
// before the seq after, or belong to a message that has expired or was deleted. If the files no longer have a topic's
// message, the result can be an older one. So the caller must compare the results with the trim points.
func (h *History) NewValueSearch(
	sel *topic.Selection, o Owner, after, at uint64, seqs map[uint32]uint64,
) *ValueSearch {
	r := h.NewReader(sel, after)
	r.SetOwner(o)
	return &ValueSearch{r: r, values: scan.Values{At: at, Seqs: seqs, Missing: len(seqs)}, after: after, pos: at}
}

// Done reports whether the search is complete.
func (s *ValueSearch) Done() bool { return s.values.Missing == 0 || s.pos <= s.after }

// BytesExamined returns how many bytes of indexes, blocks and memtables the search has examined.
func (s *ValueSearch) BytesExamined() int64 { return s.r.BytesExamined() }

// Wait blocks while the search is waiting for the object store. If ctx ends first, Wait returns its error.
func (s *ValueSearch) Wait(ctx context.Context) error {
	if s.waiting() && !wait.For(ctx, s.running.done) {
		return ctx.Err()
	}
	return nil
}

func (s *ValueSearch) waiting() bool { return s.running != nil && !wait.Closed(s.running.done) }

// Continue searches for about as long as one Reader.Read takes. It returns instead of waiting for the object store, so
// call Wait before it. The errors are ErrNotHere, ErrCorrupt and disk errors. The caller may call Continue again after
// an error.
func (s *ValueSearch) Continue() error {
	for spent := int64(0); spent < scanBudget && !s.Done() && !s.waiting(); {
		before := s.BytesExamined()
		err := s.step()
		if err != nil && !errors.Is(err, files.ErrDropped) { // after ErrDropped, the next step uses a newer view
			return err
		}
		spent += s.BytesExamined() - before + 1
	}
	return nil
}

// step searches a part of a memtable or of a file.
func (s *ValueSearch) step() error {
	if f := s.running; f != nil {
		s.running = nil
		s.r.q.Join(f.q)
		return s.finish(f)
	}

	end, v := s.r.h.visible()
	if m, _ := v.memtableAt(s.pos, end); m != nil && s.pos <= end {
		if !m.use(func() { s.searchChunk(m) }) {
			return files.ErrDropped
		}
		return nil
	}

	if s.pos < v.manifest.Oldest() {
		s.pos = 0
		return nil
	}
	if s.pos > end || v.manifest.Find(s.pos) == len(v.files) {
		return fmt.Errorf("%w: position %d, a snapshot of the state is being installed", ErrNotHere, s.pos)
	}

	x, _, err := s.r.choose(v, s.pos)
	if err != nil {
		return err
	}
	return s.searchFile(x)
}

// searchChunk searches the chunk of a memtable that has the seq s.pos.
func (s *ValueSearch) searchChunk(m *memtable) {
	chunks := *m.chunks.Load()
	i := sort.Search(len(chunks), func(i int) bool { return chunks[i].first > s.pos }) - 1

	found := map[uint32]uint64{}
	at := recordPos{chunk: uint32(i)}
	for seq := chunks[i].first; seq <= s.pos; seq++ {
		var b []byte
		b, at = m.at(at)
		if id := message.Record(b).Topic(); s.values.Seeks(id) {
			found[id] = seq
		}
		s.r.fromMemory += int64(len(b))
	}

	s.values.Add(found)
	s.pos = chunks[i].first - 1
}

// searchFile continues the search of a range. If a merge has replaced the files since the last step, it begins the
// range again.
func (s *ValueSearch) searchFile(x scan.Range) error {
	if len(x.Files) == 0 {
		s.pos = x.First - 1
		return nil
	}
	i := slices.IndexFunc(x.Files, func(f *file) bool { return f.Meta.Hash == s.file })
	if i < 0 {
		i, s.page = 0, 0
	}

	f := &fileSearch{x: x, index: i, q: s.r.q, done: make(chan struct{})}
	search := func() {
		defer close(f.done)
		f.found, f.nextPage, f.err = s.r.h.scanner.FindValues(f.q, x, x.Files[i], s.page, &s.values, valueStepBytes)
	}
	if x.Files[i].Remote == nil {
		search()
		return s.finish(f)
	}

	f.q = f.q.Fork()
	s.running = f
	s.r.h.scanner.Go(search)
	return nil
}

// finish records the results of a step in a file.
func (s *ValueSearch) finish(f *fileSearch) error {
	if f.err != nil {
		return f.err
	}
	s.values.Add(f.found)

	next := f.index
	s.page = f.nextPage
	if s.page == 0 { // the file is done
		next++
	}

	if next < len(f.x.Files) {
		s.file = f.x.Files[next].Meta.Hash
	} else {
		s.pos = f.x.First - 1
		s.file = Hash{}
	}
	return nil
}
