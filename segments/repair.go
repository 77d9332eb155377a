package segments

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"syscall"

	"chorale/internal/disk"
	"chorale/segments/files"
	"chorale/segments/format"
)

// This file has the local steps of keeping a node's files complete: finding damage, importing a good copy, serving
// files to other nodes, and deleting leftovers. Package node/replica/repair does the fetching. An "orphan" is a file
// that the manifest doesn't list. A "twin" has the content of another file, but is compressed differently.
//
// Names follow from the content, so two File values can have one path. Only its owner may delete it; Own and Disown
// change the owner. markDamaged quarantines a file, which then counts as missing.

// Verify reads a whole file and checks its hash. If the file is damaged, has disappeared or causes an I/O error,
// Verify calls markDamaged and the error wraps ErrCorrupt. The error is ErrNotHere if the file was already known to be
// missing, or isn't in the manifest. Before each read, Verify passes the number of bytes to the pace callback, and
// stops if the callback fails. It also stops with ErrNotHere when the node no longer uses the file, because a slow
// scrub would keep a large file on the disk for hours.
func (h *History) Verify(meta FileMeta, pace func(bytes int64) error) error {
	f := h.view.Load().local(meta)
	if f == nil || f.Ref() != nil {
		return fmt.Errorf("%w: %s", ErrNotHere, meta.Name())
	}
	defer func() { _ = f.Unref() }() // failing to delete a dropped file is not a sign of damage

	opened, err := files.Verify(h.o.FS, f.Path, f.Meta, func(bytes int64) error {
		if h.view.Load().local(meta) == nil {
			return fmt.Errorf("%w: %s", ErrNotHere, meta.Name())
		}
		return pace(bytes)
	})

	// Failing to open the file needn't mean damage: the process may just lack file descriptors.
	damaged := opened || errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EIO)
	if err == nil || !damaged {
		return err
	}

	err = fmt.Errorf("%s: %w: %w", f.Path, ErrCorrupt, err)
	h.markDamaged(f, err)
	return err
}

// Reclaim looks for a good copy of a missing file on the local disk. An operator may have put a copy there, or the
// quarantined file may be intact because the read error was temporary. Without a good copy, the error is ErrNotHere.
func (h *History) Reclaim(meta FileMeta) error {
	if wanted, err := h.beginImport(meta); !wanted {
		return err
	}
	defer h.endImport(meta.Hash)

	name := h.path(meta.Name())
	for _, at := range []string{name, name + format.QuarantinedSuffix} {
		if _, err := files.Verify(h.o.FS, at, meta, func(int64) error { return nil }); err != nil {
			continue
		}
		if at != name {
			h.dir.Disown(name)
			if err := errors.Join(h.o.FS.Rename(at, name), h.o.FS.SyncDir(h.o.Dir)); err != nil {
				return err
			}
		}
		return h.addImported(meta)
	}
	return fmt.Errorf("%w: %s has no intact copy of %s", ErrNotHere, h.o.Dir, meta.Name())
}

// Import verifies a download and adds the file to the history. If the file is no longer missing, Import deletes the
// download. ErrBadCopy means that the bytes are wrong, but another node may have a good copy. Other
// errors are disk errors. The file must be in the manifest, or WantsCopy must be true for it.
func (h *History) Import(d *files.Download) error {
	if wanted, err := h.beginImport(d.Meta); !wanted {
		return errors.Join(err, d.Drop())
	}
	defer h.endImport(d.Meta.Hash)

	if err := d.Finish(); err != nil {
		return err
	}
	// If this node has built a twin, decode both files. Bad memory could be why they differ.
	if err := h.verifyTwins(d); err != nil {
		return err
	}

	name := h.path(d.Meta.Name())
	h.dir.Disown(name)
	err := d.MoveTo(name)
	if err == nil {
		err = h.addImported(d.Meta)
	}
	if err != nil {
		h.abandon(d.Meta)
	}
	return err
}

// abandon records a file as an orphan, after an error that may have left it under its final name. If no retry needed
// the file, it would otherwise stay until the next start, and erasures would wait for it.
func (h *History) abandon(meta FileMeta) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.orphans[meta.Name()] = true
	delete(h.copies, meta.Name()) // it may not be durable
}

// addImported adds a verified file to the history. The file must already have its final path.
func (h *History) addImported(meta FileMeta) error {
	name := h.path(meta.Name())
	f, err := h.dir.Adopt(name, meta)
	if err != nil {
		return err
	}
	if err := h.o.FS.Remove(name + format.QuarantinedSuffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	h.installing.Lock() // an Install that has looked for the file in vain must finish first
	h.mu.Lock()
	delete(h.quarantined, meta.Name())
	deviating := h.addFile(f)
	h.noteCopy(meta)
	h.mu.Unlock()
	h.installing.Unlock()

	h.wake.Notify()
	h.warn(h.quarantineAll(deviating))
	return nil
}

// beginImport marks a missing file as being imported. It returns false if this node already has the file.
func (h *History) beginImport(meta FileMeta) (bool, error) {
	h.mu.Lock()
	defer h.mu.Unlock()

	v := h.view.Load()
	i := v.manifest.Index(meta)
	switch {
	case i < 0 && h.twinOf(meta) == nil:
		return false, fmt.Errorf("segments: %s is not in the manifest", meta.Name())
	case i >= 0 && v.files[i] != nil:
		return false, nil
	case h.importing[meta.Hash]:
		return false, fmt.Errorf("segments: %s is already being imported", meta.Name())
	}
	h.importing[meta.Hash] = true
	return true, nil
}

func (h *History) endImport(hash Hash) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.importing, hash)
}

// OpenFile opens a file of the manifest so that another node can download it. The file stays readable until it is
// closed, even if an edit removes it. The error is ErrNotHere if the file is missing or isn't in the manifest. The
// bytes may come from the object store, so the receiver must check the hash.
//
// OpenFile also opens a file that this node has built and that waits for its edit. Nodes with a twin download it.
func (h *History) OpenFile(hash Hash) (disk.File, FileMeta, error) {
	f, handle, err := h.acquire(hash)
	if err != nil {
		return nil, FileMeta{}, err
	}
	return lentFile{handle, f}, f.Meta, nil
}

// lentFile is a handle that readers share. Close only releases it.
type lentFile struct {
	disk.File
	f *file
}

func (x lentFile) Close() error { return x.f.Release() }

// acquire opens the first copy of a file that it finds: the local one, the object, or one that waits for its edit.
func (h *History) acquire(hash Hash) (*file, disk.File, error) {
	h.mu.Lock()
	v := h.view.Load()
	built := h.findBuilt(func(f *file) bool { return f.Meta.Hash == hash })
	h.mu.Unlock()

	var copies []*file
	if i := slices.IndexFunc(v.manifest.Files, func(m FileMeta) bool { return m.Hash == hash }); i >= 0 {
		copies = []*file{v.files[i], v.remote[i]}
	}
	for _, f := range copies {
		if f == nil {
			continue
		}
		handle, err := f.Acquire()
		switch {
		case err == nil:
			return f, handle, nil
		case errors.Is(err, fs.ErrNotExist):
			h.markDamaged(f, err)
		case !errors.Is(err, files.ErrDropped):
			return nil, nil, err
		}
	}

	if built != nil {
		if handle, err := built.Acquire(); !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, files.ErrDropped) {
			return built, handle, err
		}
	}
	return nil, nil, fmt.Errorf("%w: no file with hash %s", ErrNotHere, hash)
}

// DeleteUnneeded deletes the outputs of cancelled compactions. It also deletes orphans and quarantined files whose
// range has expired or is covered by other files. The arguments are the seqs of the compaction jobs that are active or
// still being built, whose outputs are not deleted. Call DeleteUnneeded whenever a compaction ends. It does nothing
// until Options.MayDelete is closed.
func (h *History) DeleteUnneeded(jobs ...Seqs) error {
	if isPending(h.o.MayDelete) {
		return nil
	}

	h.mu.Lock()
	v := h.view.Load()
	names := h.takeOrphans(func(_ string, x Seqs) bool {
		return !slices.Contains(jobs, x) && v.complete(x.First, x.Last)
	})

	// While the manifest has the range of a quarantined file, the file stays: for Reclaim, or for an operator to examine.
	for name := range h.quarantined {
		if a, b, _ := format.RangeOf(name); !v.hasLike(name) && v.complete(a, b) {
			names = append(names, name+format.QuarantinedSuffix)
			delete(h.quarantined, name)
		}
	}

	var outputs []*file
	h.outputs = slices.DeleteFunc(h.outputs, func(f output) bool {
		if slices.Contains(jobs, f.Meta.Seqs()) {
			return false
		}
		if used := v.supersededFile(f.Meta.Hash); used != nil {
			used.Own() // both have the same path, so this keeps Drop from deleting the file that readers use
		}
		outputs = append(outputs, f.file)
		return true
	})
	h.checkStates(v)
	h.mu.Unlock()

	var errs []error
	for _, f := range outputs {
		errs = append(errs, f.Drop())
	}
	return errors.Join(append(errs, h.deleteByName(names))...)
}

// takeOrphans forgets the orphans that the callback finds unneeded, and returns their names for deleteByName. Whatever
// the callback says, it never returns a file of the manifest, which may be the only copy, or a file that is in use. The
// caller holds h.mu.
func (h *History) takeOrphans(unneeded func(name string, seqs Seqs) bool) (names []string) {
	v := h.view.Load()
	namesInUse := sync.OnceValue(func() map[string]bool { // most calls find no orphan
		inUse := map[string]bool{}
		for f := range h.filesInUse(v) {
			inUse[nameOf(f)] = true
		}
		return inUse
	})

	for name := range h.orphans {
		first, last, _ := format.RangeOf(name)
		if !unneeded(name, Seqs{First: first, Last: last}) {
			continue
		}

		listed := v.lists(name)
		switch {
		case listed && v.complete(first, last): // it is no orphan any more
			delete(h.orphans, name)
		case !listed && !namesInUse()[name]:
			delete(h.orphans, name)
			names = append(names, name)
		}
	}
	return names
}

// deleteByName deletes orphans and quarantined files, which have no readers.
func (h *History) deleteByName(names []string) error {
	var errs []error
	for _, name := range slices.Sorted(slices.Values(names)) {
		if err := h.o.FS.Remove(h.path(name)); !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// lists reports whether the manifest has a file with this name.
func (v *view) lists(name string) bool {
	first, _, _ := format.RangeOf(name)
	ofRange := v.manifest.Files[v.manifest.Find(first):][:len(v.filesAt(first))]
	return slices.ContainsFunc(ofRange, func(m FileMeta) bool { return m.Name() == name })
}

// hasLike reports whether the manifest contains exactly the range that appears in this file name.
func (v *view) hasLike(name string) bool {
	first, last, _ := format.RangeOf(name)
	i := v.manifest.Find(first)
	return i < len(v.files) && v.manifest.Files[i].First == first && v.manifest.Files[i].Last == last
}
