package segments

import (
	"context"
	"slices"

	"chorale/segments/files"
	"chorale/segments/manifest"
)

// With an object store, a file of the manifest can have a local copy, a remote one (its object), or both. Readers
// prefer the local copy. A file is "cold" if it is only remote, and old enough to stay so. To "evict" a file is to
// delete its local copy. A "superseded" range is an input of a merge, kept until this node has the outputs.

// Cold is a node's access to the object store; see package segments/objects/cold.
type Cold interface {
	// Open returns a file that reads from its object. It doesn't block.
	Open(FileMeta, manifest.Object) (*files.File, error)
	// Failing reports whether the store or some of its objects can't be read.
	Failing() bool
	// Check reads a whole object, past all caches. If it is lost or damaged, the error wraps ErrCorrupt.
	Check(ctx context.Context, key string, f FileMeta) error
}

// VerifyObject is like Verify, for the copy of a file in the object store. The error is ErrNotHere if there is none.
func (h *History) VerifyObject(ctx context.Context, m FileMeta) error {
	key := func() string { return h.Manifest().Bucket.Objects[m.Hash].Key }
	read := key()
	if read == "" || h.o.Cold == nil {
		return ErrNotHere
	}

	err := h.o.Cold.Check(ctx, read, m)
	if err != nil && key() != read { // the cluster has replaced the object meanwhile, and may have deleted it
		return ErrNotHere
	}
	return err
}

// IsOutage reports whether an ErrNotHere is due to a failure of the object store, not to a lost or damaged object.
func IsOutage(err error) bool { return files.IsOutage(err) }

// InstallObjectEdit applies a committed edit of the list of objects. All nodes refuse the same edits.
func (h *History) InstallObjectEdit(e ObjectEdit) error {
	next, err := h.Manifest().ApplyObjectEdit(e)
	if err != nil {
		return err
	}

	h.mu.Lock()
	h.change(func(v *view) {
		old := *v
		v.manifest = next
		v.remote = slices.Clone(v.remote) // older views share the slice
		for _, f := range next.Uploaded(e) {
			v.remote[next.Index(f)] = h.openRemote(next, f, &old)
		}
		h.dropSuperseded(v)
	})
	h.mu.Unlock()
	h.wake.Notify()
	return nil
}

// openRemote returns a file that reads the object of m, or nil. If the object is unchanged, it returns the File from
// the old view, because the caches use Files as keys.
func (h *History) openRemote(next Manifest, m FileMeta, old *view) *file {
	o, ok := next.Bucket.Objects[m.Hash]
	if !ok || h.o.Cold == nil {
		return nil
	}
	if i := old.manifest.Index(m); i >= 0 && old.remote[i] != nil && old.remote[i].Path == o.Key {
		return old.remote[i]
	}
	f, _ := h.o.Cold.Open(m, o) // the manifest has checked the object
	return f
}

// source returns file i from the local disk or else from the object store, or nil.
func (v *view) source(i int) *file {
	if v.files[i] != nil {
		return v.files[i]
	}
	return v.remote[i]
}

// cold reports whether file i is only in the object store, and may stay there.
func (v *view) cold(i int) bool {
	return v.files[i] == nil && v.manifest.Files[i].Last < v.localFrom && v.source(i) != nil
}

// RaiseLocalFrom allows the files before seq to be cold. If such a file is in the object store, this node needs no
// local copy. RaiseLocalFrom itself deletes no file of the manifest.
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
		if v.files[i] != nil && m.Last < v.localFrom && v.remote[i] != nil && v.supersededFile(m.Hash) == nil {
			out = append(out, m)
		}
	}
	return out
}

// Eviction says which files a node doesn't keep on its disk. The zero value means that it keeps all.
type Eviction struct {
	LocalFrom      uint64 // see RaiseLocalFrom
	EvictableBytes int64  // the size of the result of Evictable
}

// Eviction returns the current state of eviction.
func (h *History) Eviction() Eviction {
	e := Eviction{LocalFrom: h.view.Load().localFrom}
	for _, m := range h.Evictable() {
		e.EvictableBytes += m.Bytes
	}
	return e
}

// ColdOrEvictable lists the files that this node reads from the object store, or soon will, newest first.
func (h *History) ColdOrEvictable() (out []FileMeta) {
	v := h.view.Load()
	for i, m := range slices.Backward(v.manifest.Files) {
		// A new node also reads the files within its local history from the store, until it has copied them.
		if v.remote[i] != nil && (v.files[i] == nil || m.Last < v.localFrom) {
			out = append(out, m)
		}
	}
	return out
}

// supersededFile returns the file with this hash in a superseded range, or nil. A merge can leave a store unchanged, so
// that it belongs to both the old and the new range. It must stay on the disk until the old range is dropped.
func (v *view) supersededFile(h Hash) *file {
	for _, x := range v.superseded {
		if i := slices.IndexFunc(x.files, func(f *file) bool { return f.Meta.Hash == h }); i >= 0 {
			return x.files[i]
		}
	}
	return nil
}

// Evict deletes the local copy of a file once its readers have finished. The caller must have verified the object with
// the given key. Evict does nothing unless the manifest says that this object holds the file, and
// Options.MayDelete is closed.
func (h *History) Evict(m FileMeta, key string) {
	if isPending(h.o.MayDelete) {
		return
	}

	h.installing.Lock()
	defer h.installing.Unlock()
	h.mu.Lock()
	defer h.mu.Unlock()

	h.change(func(v *view) {
		i := v.manifest.Index(m)
		if i >= 0 && v.remote[i] != nil && v.remote[i].Path == key && v.supersededFile(m.Hash) == nil {
			f := v.files[i]
			v.files[i] = nil
			if f != nil && !v.uses(f) {
				h.evicted = append(h.evicted, f)
			}
		}
	})
	h.wake.Notify()
}

// Unusable lists the files that compaction must not use now. These are the missing files. While Cold.Failing is true,
// the list also includes all cold files.
func (h *History) Unusable() (out []FileMeta) {
	v := h.view.Load()
	failing := h.o.Cold != nil && h.o.Cold.Failing()
	for i, m := range v.manifest.Files {
		if v.lacks(i) || (failing && v.cold(i)) {
			out = append(out, m)
		}
	}
	return out
}
