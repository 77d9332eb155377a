package segments

import (
	"errors"
	"fmt"
	"slices"

	"chorale/segments/files"
	"chorale/segments/scan"
)

// This file turns a time into a seq, for reads that start or end at a time. The manifest has the first and last time of
// each range, so at most one range must be searched.

// SeekTime returns the last seq whose time is before t, or Oldest()-1 if there is no such message. All later messages
// have time t or later. SeekTime also returns how many bytes of files it has examined.
//
// Times ascend within a file or memtable. But if a clock was set back, time can jump backwards from one file or
// memtable to the next. So the search starts with the newest messages.
//
// The answer covers every message that was ever visible. A Restore takes messages back for a moment, and the search
// then fails with ErrNotHere. Otherwise a read that ends at a time would end too early, and not know it.
func (h *History) SeekTime(t int64) (after uint64, examined int64, err error) {
	after, _, examined, err = h.SeekTimeBetween(t)
	return after, examined, err
}

// SeekTimeBetween is like SeekTime, whose result it returns as low. The messages in (low, high] have been removed from
// the files, and their times may be before t too.
func (h *History) SeekTimeBetween(t int64) (low, high uint64, examined int64, err error) {
	var q scan.Query
	for {
		end, v := h.visible()
		if end < h.endBeforeRestore.Load() {
			return 0, 0, q.BytesExamined, fmt.Errorf("%w: a snapshot of the state is being installed", ErrNotHere)
		}

		switch after, found, err := v.seekMemtables(t, end); {
		case err != nil:
			continue // try again with the new view
		case found:
			return after, after, q.BytesExamined, nil
		}

		// Find the newest range that begins before t. Those in memory have just been searched.
		m, i := v.manifest, len(v.files)
		for i > 0 && (v.inMemory(m.Files[i-1]) || m.Files[i-1].FirstTime >= t) {
			i--
		}
		if i == 0 {
			return m.Oldest() - 1, m.Oldest() - 1, q.BytesExamined, nil
		}
		f := m.Files[i-1]
		if f.LastTime < t {
			return f.Last, f.Last, q.BytesExamined, nil
		}

		x, err := v.readable(f, t)
		if err != nil {
			return 0, 0, q.BytesExamined, err
		}
		low, high, err = h.scanner.SeekTime(&q, scan.Range{First: x.first, Last: x.last, Files: x.files}, t)
		if !errors.Is(err, files.ErrDropped) { // otherwise an edit has removed a file: try again with the new view
			return low, high, q.BytesExamined, err
		}
	}
}

// seekMemtables is like SeekTime, but only searches the memtables. It returns false if they have no message before time
// t. The error is files.ErrDropped.
func (v *view) seekMemtables(t int64, end uint64) (after uint64, found bool, err error) {
	for i, m := range slices.Backward(v.memtables) {
		if m.first > end {
			continue
		}
		last := end
		if i+1 < len(v.memtables) {
			last = min(end, v.memtables[i+1].first-1)
		}

		if !m.use(func() { after = m.seekTime(t, last) }) {
			return 0, false, files.ErrDropped
		}
		if after >= m.first {
			return after, true, nil
		}
	}
	return 0, false, nil
}

// readable returns the files of the range that f belongs to. If one is missing, readable falls back to the ranges from
// before the merge, and returns the first of those that ends at time t or later. If those ranges aren't available
// either, it uses the object store.
func (v *view) readable(f FileMeta, t int64) (fileRange, error) {
	list := slices.Clone(v.filesAt(f.First))
	for seq := f.First; slices.Contains(list, nil); {
		x, ok := v.supersededAt(seq)
		if !ok {
			break
		}
		if x.files[0].Meta.LastTime >= t {
			return x, nil
		}
		seq = x.last + 1
	}

	i := v.manifest.Find(f.First)
	for j := range list {
		list[j] = v.source(i + j)
		if list[j] == nil {
			return fileRange{}, &MissingError{Meta: v.manifest.Files[i+j], Position: f.First}
		}
	}
	return fileRange{f.First, f.Last, list}, nil
}
