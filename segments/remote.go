package segments

import (
	"slices"

	"chorale/segments/files"
	"chorale/segments/format"
	"chorale/segments/manifest"
	"chorale/segments/scan"
)

// Cold is a node's access to the object store; see package objects/cold.
type Cold interface {
	// Open returns a file that reads from its object. It doesn't block.
	Open(FileMeta, manifest.Object) (*files.File, error)
	// Failing reports whether the store or some of its objects can't be read.
	Failing() bool
}

// InstallStore applies a committed edit of the list of objects. All nodes refuse the same edits.
func (h *History) InstallStore(e StoreEdit) error {
	next, err := h.Manifest().ApplyStore(e)
	if err != nil {
		return err
	}
	h.mu.Lock()
	h.change(func(v *view) {
		v.manifest = next
		h.openRemote(v)
		h.dropSuperseded(v)
	})
	h.mu.Unlock()
	h.wake.Notify()
	return nil
}

// openRemote makes v.remote match the manifest. It reuses the Files of unchanged objects, because the caches use them as keys.
func (h *History) openRemote(v *view) {
	if h.o.Cold == nil {
		return
	}
	old := v.remote
	v.remote = make(map[Hash]*file, len(v.manifest.Store.Objects))
	for _, m := range v.manifest.Files {
		o, ok := v.manifest.Store.Objects[m.Hash]
		if f := old[m.Hash]; ok && f != nil && f.Meta == m && f.Path == o.Key {
			v.remote[m.Hash] = f
		} else if ok {
			v.remote[m.Hash], _ = h.o.Cold.Open(m, o) // the manifest has checked the object
		}
	}
}

// source returns file i from the local disk or else from the object store, or nil.
func (v *view) source(i int) *file {
	if v.files[i] != nil {
		return v.files[i]
	}
	return v.remote[v.manifest.Files[i].Hash]
}

// cold reports whether file i is only in the object store, and may stay there.
func (v *view) cold(i int) bool {
	return v.files[i] == nil && v.manifest.Files[i].Last < v.localFrom && v.source(i) != nil
}

// RaiseLocalFrom allows the files before seq to be cold. If such a file is in the object store, this node needs no local
// copy. RaiseLocalFrom itself deletes no file of the manifest.
func (h *History) RaiseLocalFrom(seq uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if seq > h.view.Load().localFrom {
		h.change(func(v *view) {
			v.localFrom = seq
			h.dropSuperseded(v)
		})
		h.wake.Notify()
	}
}

// Evictable lists the local files that are allowed to be cold (see RaiseLocalFrom), oldest first.
func (h *History) Evictable() (out []FileMeta) {
	v := h.view.Load()
	for i, m := range v.manifest.Files {
		if v.files[i] != nil && m.Last < v.localFrom && v.remote[m.Hash] != nil && v.supersededFile(m.Hash) == nil {
			out = append(out, m)
		}
	}
	return out
}

// supersededFile returns the file with this hash in a superseded range, or nil. A merge can leave a store unchanged, so that it belongs to
// both the old and the new range. It must stay on the disk until the old range is dropped.
func (v *view) supersededFile(h Hash) *file {
	for _, x := range v.superseded {
		if i := slices.IndexFunc(x.files, func(f *file) bool { return f.Meta.Hash == h }); i >= 0 {
			return x.files[i]
		}
	}
	return nil
}

// Evict deletes the local copy of a file once its readers have finished. The caller must have verified the object with the
// given key. Evict does nothing unless the manifest says that this object holds the file.
func (h *History) Evict(m FileMeta, key string) {
	h.installing.Lock()
	defer h.installing.Unlock()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.change(func(v *view) {
		if i, r := v.manifest.Index(m), v.remote[m.Hash]; i >= 0 && r != nil && r.Path == key && v.supersededFile(m.Hash) == nil {
			f := v.files[i]
			v.files[i] = nil
			h.remove(v, []*file{f})
		}
	})
	h.wake.Notify()
}

// Unusable lists the files that compaction must not use now. These are the missing files. While Cold.Failing is true, the
// list also includes all cold files.
func (h *History) Unusable() (out []FileMeta) {
	v := h.view.Load()
	failing := h.o.Cold != nil && h.o.Cold.Failing()
	for i, m := range v.manifest.Files {
		if v.lacks(i) || failing && v.cold(i) {
			out = append(out, m)
		}
	}
	return out
}

// A reader requests the indexes of up to aheadIndexes remote files before it needs them. It requests the blocks of only half
// as many files, because it needs a file's index first.
const aheadIndexes = 128

// ahead is the state of a reader's read-ahead. The reader has requested the indexes of all ranges in the list, and the
// blocks of ranges[:requested].
type ahead struct {
	ranges    []aheadRange
	requested int    // number of ranges whose blocks have been requested
	end       uint64 // last seq of the ranges that have been considered
}

type aheadRange struct {
	fileRange
	bytes int64 // decoded size of the wanted blocks
}

// requestIndexes requests the indexes of the next remote files that may have wanted messages, and optionally their topic lists.
func (r *Reader) requestIndexes(v *view, lists bool) {
	a, n := &r.ahead, 0
	for len(a.ranges) > 0 && a.ranges[0].last <= r.pos {
		a.ranges, a.requested = a.ranges[1:], max(a.requested-1, 0)
	}
	for _, x := range a.ranges {
		n += len(x.files)
	}
	for a.end = max(a.end, r.pos); n < aheadIndexes && a.end < min(r.stop, v.manifest.End()); {
		x, _, err := r.choose(v, a.end+1)
		if err != nil {
			return
		}
		a.end = x.last
		if x.files = slices.DeleteFunc(slices.Clone(x.files), func(f *file) bool { return !isRemote(f) }); len(x.files) == 0 {
			continue
		}
		for _, f := range x.files {
			if r.h.scanner.PrefetchIndex(f); lists {
				f.Remote.Prefetch([]format.Part{f.Footer.Sections[format.TopicList]})
			}
		}
		a.ranges, n = append(a.ranges, aheadRange{fileRange: x}), n+len(x.files)
	}
}

// requestBlocks requests the wanted blocks of the next ranges. It waits for their indexes. It ignores errors, because the reader
// gets them when it reaches the range.
func (r *Reader) requestBlocks() {
	a, n, bytes := &r.ahead, 0, int64(0)
	for i := range a.ranges {
		x := &a.ranges[i]
		if i >= a.requested {
			if n >= aheadIndexes/2 || bytes >= scan.AheadBytes {
				return
			}
			a.requested++
			c, err := r.h.scanner.Open(r.q, x.first, x.last, max(r.pos, x.first-1), x.files)
			if err != nil {
				return
			}
			x.bytes = c.Prefetch()
			c.Close()
		}
		n, bytes = n+len(x.files), bytes+x.bytes
	}
}

func isRemote(f *file) bool { return f.Remote != nil }
