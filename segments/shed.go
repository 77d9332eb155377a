package segments

import (
	"errors"
	"hash/crc32"
	"io/fs"
	"slices"

	"chorale/segments/format"
)

// A node normally deletes a file after it has applied the edit that removes it. But a node whose disk is full can't
// store the log up to that edit. A listing of the cluster's current files lets it delete ("shed") the others first.

// Listing is a short form of a committed manifest. It tells a node that is behind which files are obsolete.
type Listing struct {
	// Names has the checksum of each file's name, sorted. A collision only keeps a file longer.
	Names []uint32
	// The next edits can add files that a node has built already. These are the files after End, and the outputs of the
	// active compaction jobs.
	End  uint64
	Jobs []Seqs
}

// NewListing returns the listing of a manifest, given the seqs of the active compaction jobs.
func NewListing(m Manifest, jobs ...Seqs) Listing {
	l := Listing{End: m.End(), Jobs: jobs}
	for _, f := range m.Files {
		l.Names = append(l.Names, crc32.ChecksumIEEE([]byte(f.Name())))
	}
	slices.Sort(l.Names)
	return l
}

// Obsolete reports whether the cluster has no use for the data file with this name.
func (l Listing) Obsolete(name string) bool {
	first, last, ok := format.RangeOf(name)
	_, listed := slices.BinarySearch(l.Names, crc32.ChecksumIEEE([]byte(name)))
	ofActiveJob := slices.Contains(l.Jobs, Seqs{First: first, Last: last})
	return ok && !listed && last <= l.End && !ofActiveJob
}

// Shed deletes the files that are obsolete in a listing, which must be newer than every entry that this node has ever
// applied. The files count as missing until the node applies the edits that have removed them.
// With an older listing, Shed would take the files of newer edits for obsolete.
func (h *History) Shed(l Listing) error {
	h.installing.Lock()
	defer h.installing.Unlock()

	obsolete := func(f *file) bool { return l.Obsolete(f.Meta.Name()) }
	var removed []*file
	var orphans []string

	h.mu.Lock()
	h.change(func(v *view) {
		for i, f := range v.files {
			if f != nil && obsolete(f) && !v.inMemory(f.Meta) { // reconcile would take the file from its memtable again
				v.files[i] = nil
				h.removed = append(h.removed, f)
			}
		}
		// Superseded ranges are the inputs of merges, kept until this node has the outputs. Each is of use only as a whole.
		v.superseded = slices.DeleteFunc(v.superseded, func(x fileRange) bool {
			done := slices.ContainsFunc(x.files, obsolete)
			if done {
				h.remove(v, x.files)
			}
			return done
		})
	})

	// h.removed has the files that applied edits have removed, and that wait for the background loop Build to delete
	// them.
	for _, f := range h.removed {
		if obsolete(f) {
			removed = append(removed, f) // Build would keep it until the log is replayed
		}
	}
	h.removed = slices.DeleteFunc(h.removed, obsolete)

	for name := range h.orphans {
		if l.Obsolete(name) {
			orphans = append(orphans, name)
			delete(h.orphans, name)
		}
	}
	h.mu.Unlock()

	var errs []error
	for _, f := range removed {
		errs = append(errs, f.Drop())
	}
	return errors.Join(append(errs, h.deleteOrphans(orphans))...)
}

// ShedReplaced deletes the files that a file of the manifest and the rest of its range have replaced, although this
// node lacks some of the new ones. Readers of the range then get ErrNotHere until those have been fetched.
//
// Normally the old files stay until all new ones are here. But a node that has missed the rewrites on a full disk has
// no space for both. Call it only if another node has the file, and this node has applied all committed entries. Before
// that, an orphan can belong to a later edit. So can those of the active jobs, whose seqs the caller passes.
func (h *History) ShedReplaced(m FileMeta, jobs ...Seqs) error {
	h.installing.Lock()
	defer h.installing.Unlock()

	isWithin := func(first, last uint64) bool { return m.First <= first && last <= m.Last }
	isReplaced := func(x fileRange) bool { return isWithin(x.first, x.last) }
	var orphans []string

	h.mu.Lock()
	v := h.view.Load()
	i := v.manifest.Index(m)
	if i < 0 || !v.lacks(i) || h.replaying() {
		h.mu.Unlock()
		return nil
	}

	if slices.ContainsFunc(v.superseded, isReplaced) {
		h.change(func(v *view) {
			for _, x := range v.superseded {
				if isReplaced(x) {
					h.remove(v, x.files)
				}
			}
			v.superseded = slices.DeleteFunc(v.superseded, isReplaced)
		})
	}

	listed := v.manifest.Files[v.manifest.Find(m.First):][:len(v.filesAt(m.First))]
	for name := range h.orphans {
		first, last, _ := format.RangeOf(name)
		isListed := slices.ContainsFunc(listed, func(f FileMeta) bool { return f.Name() == name })
		ofActiveJob := slices.Contains(jobs, Seqs{First: first, Last: last})
		if isWithin(first, last) && !isListed && !ofActiveJob {
			orphans = append(orphans, name)
			delete(h.orphans, name)
		}
	}
	h.mu.Unlock()

	return errors.Join(h.deleteRemoved(), h.deleteOrphans(orphans))
}

func (h *History) deleteOrphans(names []string) error {
	var errs []error
	for _, name := range names {
		if err := h.o.FS.Remove(h.path(name)); !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
