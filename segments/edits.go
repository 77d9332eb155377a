package segments

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"chorale/internal/wait"
	"chorale/segments/files"
)

// This file matches the replicated manifest with the files that this node has. Each node builds its files itself, so a
// file can be finished before or after the edit that lists it. Both events end in History.reconcile.
//
// A local file that the manifest doesn't list is one of these; states.go has all states, and their relations:
//   - an output: a merge has written it, and it waits for its edit;
//   - superseded: readers still use it, because this node lacks a file that replaces it;
//   - a twin: it has the content of a listed file, but is compressed differently;
//   - deviating: it has other content than the cluster's file for its seqs, and is quarantined;
//   - an orphan: it is unused, but a later edit may list it.
//
// Two File values can have the same path. File.Own chooses the one that may delete it.

// change replaces the view by an edited copy. The caller holds h.mu.
func (h *History) change(edit func(v *view)) {
	old := h.view.Load()
	v := &view{
		manifest:   old.manifest,
		files:      slices.Clone(old.files),
		superseded: slices.Clone(old.superseded),
		memtables:  slices.Clone(old.memtables),
		remote:     old.remote,
		localFrom:  old.localFrom,
	}
	edit(v)

	h.view.Store(v)
	for _, m := range old.memtables {
		if !slices.Contains(v.memtables, m) {
			m.release()
		}
	}

	close(h.changed)
	h.changed = make(chan struct{})
	h.checkStates(old)
}

// adopt opens the local file that m describes. It returns nil if the file is absent or unusable, and quarantines a
// damaged file.
func (h *History) adopt(m FileMeta) *file {
	name := h.path(m.Name())
	f, err := h.dir.Adopt(name, m)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case errors.Is(err, ErrCorrupt), errors.Is(err, ErrForeign):
		h.warn(errors.Join(err, h.quarantine(name)))
	default:
		h.warn(err)
	}
	return f
}

// adoptIntact is like adopt, but first reads the whole file and compares its hash. Use it for a file that this node
// could write again. The file is about to replace its source, which may be the only other copy of the messages.
func (h *History) adoptIntact(m FileMeta) *file {
	f := h.adopt(m)
	if f == nil {
		return nil
	}

	opened, err := files.Verify(h.o.FS, f.Path, m, func(int64) error { return nil })
	if err == nil {
		return f
	}
	if opened {
		err = errors.Join(err, h.quarantine(f.Path))
	}
	h.warn(fmt.Errorf("%s will be written again: %w", f.Path, err))
	return nil
}

// remove schedules files for deletion, except for those in the manifest. The caller holds h.mu.
func (h *History) remove(v *view, files []*file) {
	for _, f := range files {
		if f != nil && !v.uses(f) {
			h.removed = append(h.removed, f)
		}
	}
}

// find looks for the given files on this node and returns them by hash. It leaves out newly built files that aren't in
// the manifest yet, because h.reconcile adds those. It also leaves out the files that are already in use: a reader can
// find one of them damaged before the caller takes the lock, and that file must not come back.
func (h *History) find(metas []FileMeta) map[Hash]*file {
	built := make(map[FileMeta]bool)
	h.mu.Lock()
	v := h.view.Load()
	for _, f := range h.outputs {
		built[f.Meta] = true
	}
	for _, m := range v.memtables {
		if m.file != nil {
			built[m.file.Meta] = true
		}
	}
	h.mu.Unlock()

	metas = slices.DeleteFunc(slices.Clone(metas), func(m FileMeta) bool { return built[m] || v.local(m) != nil })
	here := make(map[Hash]*file)
	for _, f := range h.adoptAll(metas) {
		if f != nil {
			here[f.Meta.Hash] = f
		}
	}
	return here
}

// Each goroutine of adoptAll opens at least minOpens files, and at most maxOpeners of them run.
const minOpens, maxOpeners = 32, 32

// adoptAll calls h.adopt for each file. If there are many, as at the start of a node, it opens several at the same
// time, because each takes a few reads that mostly wait for the disk.
func (h *History) adoptAll(metas []FileMeta) []*file {
	out := make([]*file, len(metas))
	openers := 1
	if h.o.Go != nil {
		openers = max(1, min(len(metas)/minOpens, maxOpeners))
	}

	open := func(first int) {
		for i := first; i < len(metas); i += openers {
			out[i] = h.adopt(metas[i])
		}
	}
	wait.All(h.o.Go, openers, open)
	return out
}

// replace installs a new manifest. addedFiles must have all files that are new or have a new object, and localFiles
// holds the result of h.find for them. The caller holds h.mu.
func (h *History) replace(v *view, next Manifest, addedFiles []FileMeta, localFiles map[Hash]*file) {
	old := *v
	for hash, found := range localFiles {
		if used := old.local(found.Meta); used != nil {
			used.Own() // another File has the same path
			localFiles[hash] = used
		}
	}

	v.manifest = next
	v.files = make([]*file, len(next.Files))
	v.remote = make([]*file, len(next.Files))
	changed := v.keepRanges(&old)

	// The rewrite of a run can leave some of its stores as they were.
	for _, x := range changed {
		i := next.Find(x.first)
		if i == len(next.Files) || next.Files[i].First != x.first || next.Files[i].Last != x.last {
			continue // the range has expired or was merged, so none of its files stays
		}
		for _, m := range old.manifest.Files[old.manifest.Find(x.first):][:len(x.files)] {
			h.place(v, &old, m, nil)
		}
	}

	for _, m := range addedFiles {
		h.place(v, &old, m, localFiles[m.Hash])
	}

	for _, x := range changed {
		h.release(v, x)
	}
}

// keepRanges takes over the files of those ranges of an old view that are unchanged. It returns the other old ranges.
func (v *view) keepRanges(old *view) (changed []fileRange) {
	for i, n := 0, 0; i < len(old.files); i += n {
		n = old.manifest.RangeLen(i)
		metas := old.manifest.Files[i : i+n]
		j := v.manifest.Find(metas[0].First)
		if j+n <= len(v.files) && slices.Equal(metas, v.manifest.Files[j:j+n]) {
			copy(v.files[j:], old.files[i:i+n])
			copy(v.remote[j:], old.remote[i:i+n])
		} else {
			changed = append(changed, fileRange{metas[0].First, metas[0].Last, old.files[i : i+n]})
		}
	}
	return changed
}

// place sets the local and the remote file for m, if m is in the manifest. The local file is f, or else the one from
// the old view. The caller holds h.mu.
func (h *History) place(v, old *view, m FileMeta, f *file) {
	i := v.manifest.Index(m)
	if i < 0 {
		return
	}

	v.remote[i] = h.openRemote(v.manifest, m, old)
	if f == nil {
		f = old.local(m)
	}
	if f == nil {
		return
	}

	if f.Meta != m { // a compaction to a higher tier can produce the same store again
		f = h.dir.New(f.File, m)
	}
	v.files[i] = f
	delete(h.orphans, m.Name())
}

// release handles an old range that a new manifest has changed. Expired files are deleted. After a merge, a complete
// range moves to v.superseded, where it stays readable until h.reconcile drops it. Other files that have left the
// manifest become orphans, since a later edit can add them again. The caller holds h.mu.
func (h *History) release(v *view, x fileRange) {
	switch {
	case !slices.ContainsFunc(x.files, func(f *file) bool { return f == nil || !v.uses(f) }): // it has only gained files
	case x.last < v.manifest.Oldest():
		h.remove(v, x.files)
	case x.last <= v.manifest.End() && !slices.Contains(x.files, nil):
		v.superseded = append(v.superseded, x)
	default:
		for _, f := range x.files {
			if f != nil && !v.uses(f) {
				h.orphans[f.Meta.Name()] = true
			}
		}
	}
}

// reconcile starts to use locally built files once the manifest lists them. It drops memtables and superseded ranges
// that are no longer needed. It returns the locally built files that differ from the manifest. The caller holds h.mu.
func (h *History) reconcile(v *view) (deviating []*file) {
	h.outputs = slices.DeleteFunc(h.outputs, func(f output) bool {
		i := v.manifest.Index(f.Meta)
		switch {
		case i < 0:
			return false
		case v.files[i] == nil:
			v.files[i] = f.file
		default:
			v.files[i].Own() // another File has the same path
		}
		return true
	})

	// Memtables leave from the oldest on, so that no gap opens between the files and the memtables.
	for len(v.memtables) > 0 {
		m := v.memtables[0]
		if !m.sealed || m.last() > v.manifest.End() {
			break
		}
		done, deviates := h.reconcileMemtable(v, m)
		if !done {
			break
		}
		if deviates {
			deviating = append(deviating, m.file)
		}
		v.memtables = slices.Delete(v.memtables, 0, 1) // reslicing would keep it in memory
	}

	h.dropSuperseded(v)
	return deviating
}

// dropSuperseded deletes the inputs of merges whose outputs are all durable. The caller holds h.mu.
func (h *History) dropSuperseded(v *view) {
	v.superseded = slices.DeleteFunc(v.superseded, func(x fileRange) bool {
		done := v.complete(x.first, x.last)
		if done {
			h.remove(v, x.files)
		}
		return done
	})
}

// reconcileMemtable handles a memtable whose range is in the manifest. It reports whether the memtable can be dropped,
// and whether the memtable's file differs from the file in the manifest.
func (h *History) reconcileMemtable(v *view, m *memtable) (done, deviates bool) {
	i := v.manifest.Find(m.first)
	switch {
	case i == len(v.files): // expired
		h.remove(v, []*file{m.file})
		return true, false
	case v.manifest.Files[i].Tier > 0 && v.complete(m.first, m.last()): // merged already, and all stores are here
		h.remove(v, []*file{m.file})
		return true, false
	case v.manifest.Files[i].Tier > 0 && m.file != nil: // merged already, but a store is missing
		v.superseded = append(v.superseded, fileRange{m.first, m.last(), []*file{m.file}})
		return true, false
	case v.manifest.Files[i].Tier > 0:
		return false, false // keep the memtable until its file is written or all stores of the range are here
	case m.file == nil: // not written, but the file may have been found on the disk
		return v.files[i] != nil, false
	case m.file.Meta == v.manifest.Files[i]:
		m.file.Own() // meanwhile, Install may have created a second File for this path
		v.files[i] = m.file
		return true, false
	case m.file.Meta.SameContent(v.manifest.Files[i]): // a twin
		v.superseded = append(v.superseded, fileRange{m.first, m.last(), []*file{m.file}})
		return true, false
	}
	return true, true
}

// deviatingOutputs compares an edit's stores with those that this node has built for the same job. It returns the
// outputs whose content differs. Call it after h.reconcile, which takes the matching stores out of h.outputs. Twins
// stay there until DeleteUnneeded. The caller holds h.mu.
func (h *History) deviatingOutputs(next Manifest, e Edit) (out []*file) {
	h.outputs = slices.DeleteFunc(h.outputs, func(f output) bool {
		other := f.job == e.Job && !next.HasContent(f.Meta) && slices.ContainsFunc(e.Add, func(m FileMeta) bool {
			return m.Tier > 0 && m.First == f.Meta.First && m.Last == f.Meta.Last
		})
		if other {
			out = append(out, f.file)
		}
		return other
	})
	return out
}

// addFile adds a complete file that belongs to no memtable. The file becomes an orphan if it isn't in the manifest.
// addFile returns the files to quarantine (see h.reconcile). The caller holds h.mu.
func (h *History) addFile(f *file) (deviating []*file) {
	old := h.view.Load()
	i := old.manifest.Index(f.Meta)
	if i >= 0 && old.files[i] != nil {
		old.files[i].Own() // another File has the same path
		return nil
	}

	h.change(func(v *view) {
		if i < 0 {
			h.orphans[f.Meta.Name()] = true
			return
		}
		f.Own() // an evicted File with the same path may still wait for its deletion
		v.files[i] = f
		delete(h.orphans, f.Meta.Name())
		deviating = h.reconcile(v)
	})
	return deviating
}
