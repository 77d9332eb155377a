package segments

import (
	"errors"
	"io/fs"
	"slices"
	"strconv"
	"strings"

	"chorale/segments/format"
)

// An erasure is only done when no copy of its messages remains. Rewriting the files of the manifest isn't enough: old
// files, the caches and open readers can still have the messages. This file finds and removes such copies.

// ErrStillWriting means that this node may still write a file from messages that the manifest no longer has.
var ErrStillWriting = errors.New("an older memtable or compaction job isn't finished")

// Strays returns the names of the files on the disk that begin at or before seq, and that aren't in the manifest. Such
// files are inputs of merges, orphans, or unfinished. They go away without further calls, when their readers have
// finished and this node has the files that replace them. Strays itself deletes the quarantined ones, which an
// operator could otherwise still examine. Files that it doesn't return are durably deleted.
//
// The manifest must end at or after seq. The error is ErrStillWriting while this node has a memtable that begins at or
// before seq, or runs a job from before the given log index. Other errors are disk errors.
//
// An erasure passes its own seq and log index, and waits until the strays have disappeared.
func (h *History) Strays(seq, index uint64) (names []string, err error) {
	if h.stillWriting(seq, index) {
		return nil, ErrStillWriting
	}
	entries, err := h.o.FS.List(h.o.Dir)
	if err != nil {
		return nil, err
	}

	v := h.view.Load()
	listed := make(map[string]bool, len(v.files))
	for _, m := range v.manifest.Files {
		listed[m.Name()] = true
	}

	for _, e := range entries {
		name, damaged := strings.CutSuffix(e.Name(), format.QuarantinedSuffix)
		digits, _, _ := strings.Cut(name, "-")
		first, _ := strconv.ParseUint(digits, 10, 64)
		_, last, _ := format.RangeOf(name)
		// A quarantined file stays until this node has all files for its seqs, because it may be the last copy.
		switch {
		case !format.IsOurs(name) || first > seq || listed[name]:
		case damaged && v.complete(first, last):
			if err := h.o.FS.Remove(h.path(e.Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
		default:
			names = append(names, name)
		}
	}
	return names, h.o.FS.SyncDir(h.o.Dir)
}

func (h *History) stillWriting(seq, index uint64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()

	for first := range h.writing {
		if first <= seq {
			return true
		}
	}

	for job := range h.merging {
		if job < index {
			return true
		}
	}
	return slices.ContainsFunc(h.view.Load().memtables, func(m *memtable) bool { return m.first <= seq })
}

// ClearCache drops the indexes and blocks that readers share in memory, and the chunks of former memtables. An
// IndexWarmer then loads the indexes of the current files again.
func (h *History) ClearCache() {
	h.scanner.Cache.Clear()
	h.chunks.drop()
	h.clears.Add(1)

	h.mu.Lock()
	defer h.mu.Unlock()
	h.change(func(*view) {}) // wakes the warmer
}

// DetachReaders makes all readers give their files back: at their next Read, or when they have stalled. They continue
// with the files of the current manifest. Otherwise a slow reader could keep a replaced file for hours.
func (h *History) DetachReaders() { h.detached.Add(1) }
