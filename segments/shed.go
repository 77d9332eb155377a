package segments

import (
	"errors"
	"hash/crc32"
	"slices"

	"chorale/segments/format"
)

// A node normally deletes a file after it has applied the edit that removes it. But a node whose disk is full can't
// store the log up to that edit. A listing of the cluster's current files lets it delete ("shed") the others first.

// Listing is a short form of a committed manifest. It tells a node that is behind which files are obsolete.
type Listing struct {
	// Index is the last log entry that the manifest reflects.
	Index uint64
	// Names has the checksum of each file's name, sorted. A collision only keeps a file longer.
	Names []uint32
	// The next edits can add files that a node has built already. These are the files after End, and the outputs of the
	// active compaction jobs.
	End  uint64
	Jobs []Seqs
}

// NewListing returns the listing of the manifest after a log entry, given the seqs of the active compaction jobs.
func NewListing(m Manifest, index uint64, jobs ...Seqs) Listing {
	l := Listing{Index: index, End: m.End(), Jobs: jobs}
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

// IsAhead reports whether the listing is newer than a log that ends at this index.
func (l Listing) IsAhead(lastIndex uint64) bool { return l.Index > lastIndex }

// Shed deletes the files that are obsolete in a listing. They count as missing until the node applies the edits that
// have removed them. lastIndex is the end of this node's log, and no entry may be applied during the call.
//
// Shed ignores a listing that isn't ahead of the log, as after a delay in the network. A later edit may have added a
// file that is obsolete in that listing, and counted on this node's copy.
func (h *History) Shed(l Listing, lastIndex uint64) error {
	if !l.IsAhead(lastIndex) {
		return nil
	}

	h.installing.Lock()
	defer h.installing.Unlock()

	obsolete := func(f *file) bool { return l.Obsolete(f.Meta.Name()) }
	var removed []*file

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

	orphans := h.takeOrphans(func(name string, _ Seqs) bool { return l.Obsolete(name) })
	h.mu.Unlock()

	var errs []error
	for _, f := range removed {
		errs = append(errs, f.Drop())
	}
	return errors.Join(append(errs, h.deleteByName(orphans))...)
}

// Replacement is a missing file of the manifest, with what ShedReplaced must know to delete the files that it replaces.
type Replacement struct {
	File FileMeta
	// AppliedAll says that this node has applied all committed entries. Otherwise an orphan could belong to a later edit.
	AppliedAll bool
	// Jobs has the seqs of the active compaction jobs, whose orphans can belong to a later edit too.
	Jobs []Seqs
}

// ShedReplaced deletes the files that a file of the manifest and the rest of its range have replaced, although this
// node lacks some of the new ones. Readers of the range then get ErrNotHere until those have been fetched.
//
// Normally the old files stay until all new ones are here. But a node that has missed the rewrites on a full disk has
// no space for both. Call ShedReplaced only while another node is sending the file, because the old files could
// otherwise be the last copy of its messages. It deletes nothing unless Replacement.AppliedAll is true, the file is
// still missing, and the log is replayed. That is no error, because each of these can change at any time.
func (h *History) ShedReplaced(r Replacement) error {
	if !r.AppliedAll || h.replaying() {
		return nil
	}

	h.installing.Lock()
	defer h.installing.Unlock()

	isWithin := func(first, last uint64) bool { return r.File.First <= first && last <= r.File.Last }
	isReplaced := func(x fileRange) bool { return isWithin(x.first, x.last) }

	h.mu.Lock()
	v := h.view.Load()
	if i := v.manifest.Index(r.File); i < 0 || !v.lacks(i) {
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

	orphans := h.takeOrphans(func(_ string, x Seqs) bool {
		return isWithin(x.First, x.Last) && !slices.Contains(r.Jobs, x)
	})
	h.mu.Unlock()

	return errors.Join(h.deleteRemoved(), h.deleteByName(orphans))
}
