package segments

import (
	"iter"
	"slices"
)

// This file has the view: what readers see of the history. edits.go makes new views.

// view is the whole history at one moment. It never changes, except that the open memtable grows.
//
// There is no gap between memtables, nor between files and memtables: memtables[0].first <= manifest.End()+1. If a
// message is in both, readers use the memtable.
type view struct {
	manifest   Manifest
	files      []*file     // by index in manifest.Files; nil if the file isn't on this node
	superseded []fileRange // inputs of a merge, or a twin; readers can use them until this node has what replaces them
	memtables  []*memtable
	remote     []*file // like files, but read from the object store; views share this slice
	localFrom  uint64  // files that end before this seq may be cold: only in the object store
}

// fileRange is a range of seqs with files that this node can read, from its disk or from the object store.
type fileRange struct {
	first, last uint64
	files       []*file
}

// memtableAt returns the memtable that contains seq, or nil. It also returns min(end, last seq of that memtable).
func (v *view) memtableAt(seq, end uint64) (*memtable, uint64) {
	for i, m := range slices.Backward(v.memtables) {
		if m.first <= seq {
			if i+1 < len(v.memtables) {
				end = min(end, v.memtables[i+1].first-1)
			}
			return m, end
		}
	}
	return nil, 0
}

// filesAt returns the manifest's files for the range that contains seq. Missing files are nil.
func (v *view) filesAt(seq uint64) []*file {
	i := v.manifest.Find(seq)
	if i == len(v.files) {
		return nil
	}
	return v.files[i : i+v.manifest.RangeLen(i)]
}

// inMemory reports whether all messages of a file are in memtables as well.
func (v *view) inMemory(m FileMeta) bool {
	return len(v.memtables) > 0 && v.memtables[0].first <= m.First
}

// lacks reports whether file i must be fetched from another node. That is the case if the file is neither local nor
// cold, and this node can't write it from a memtable. A file that was made by a merge can never be written from a
// memtable.
func (v *view) lacks(i int) bool {
	m := v.manifest.Files[i]
	return v.files[i] == nil && (m.Tier > 0 || !v.inMemory(m)) && !v.cold(i)
}

// durable reports whether file i is on this node's disk, or is cold (see view.cold). If the node must keep the file
// locally, a copy in the object store isn't enough.
func (v *view) durable(i int) bool { return v.files[i] != nil || v.cold(i) }

// complete reports whether all files for the seqs [first, last] are durable. It ignores expired ranges.
func (v *view) complete(first, last uint64) bool {
	if first = max(first, v.manifest.Oldest()); first > last {
		return true
	}
	if last > v.manifest.End() {
		return false
	}

	for i := v.manifest.Find(first); i < len(v.files) && v.manifest.Files[i].First <= last; i++ {
		if !v.durable(i) {
			return false
		}
	}
	return true
}

// hasReplaced reports whether all messages of a file are in superseded files or in memtables. A node that was away for
// long can have the first inputs of a merge, and lack the later ones.
func (v *view) hasReplaced(m FileMeta) bool {
	for seq := m.First; seq <= m.Last; {
		x, ok := v.supersededAt(seq)
		if !ok {
			return len(v.memtables) > 0 && v.memtables[0].first <= seq
		}
		seq = x.last + 1
	}
	return true
}

// canRead reports whether this node can read the messages of file i in any way.
func (v *view) canRead(i int) bool {
	return !v.lacks(i) || v.remote[i] != nil || v.hasReplaced(v.manifest.Files[i])
}

// supersededAt returns the superseded range that has seq, if there is one.
func (v *view) supersededAt(seq uint64) (fileRange, bool) {
	i := slices.IndexFunc(v.superseded, func(x fileRange) bool { return x.first <= seq && seq <= x.last })
	if i < 0 {
		return fileRange{}, false
	}
	return v.superseded[i], true
}

// uses reports whether the file is in the manifest.
func (v *view) uses(f *file) bool {
	i := v.manifest.Index(f.Meta)
	return i >= 0 && v.files[i] == f
}

// local returns the local file with the contents that m describes, or nil. It prefers the manifest's file to a
// superseded one. The file's tier can differ from m.Tier.
func (v *view) local(m FileMeta) *file {
	for _, f := range v.filesAt(m.First) {
		if f != nil && f.Meta.Hash == m.Hash {
			return f
		}
	}
	return v.supersededFile(m.Hash)
}

// localFiles yields the files that are listed, superseded, or built from a memtable. The caller holds History.mu.
func (v *view) localFiles(yield func(*file) bool) {
	for _, f := range v.files {
		if f != nil && !yield(f) {
			return
		}
	}
	for _, x := range v.superseded {
		for _, f := range x.files {
			if !yield(f) {
				return
			}
		}
	}
	for _, m := range v.memtables {
		if m.file != nil && !yield(m.file) {
			return
		}
	}
}

// filesInUse yields the local files of a view, and the outputs. The caller holds h.mu.
func (h *History) filesInUse(v *view) iter.Seq[*file] {
	return func(yield func(*file) bool) {
		for _, f := range h.outputs {
			if !yield(f.file) {
				return
			}
		}
		v.localFiles(yield)
	}
}
