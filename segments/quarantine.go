package segments

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"

	"chorale/segments/format"
)

// This file sets aside files that are damaged, or that deviate from those of the cluster.

// quarantine renames a damaged file, so that it isn't read any more but an operator can examine it.
func (h *History) quarantine(file string) error {
	h.mu.Lock()
	delete(h.orphans, path.Base(file))
	h.quarantined[path.Base(file)] = true
	h.mu.Unlock()

	err := h.o.FS.Rename(file, file+format.QuarantinedSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(err, h.o.FS.SyncDir(h.o.Dir))
}

// quarantineAll quarantines deviating files: files that this node has built, but that differ from the cluster's copies.
func (h *History) quarantineAll(deviating []*file) error {
	var errs []error
	for _, f := range deviating {
		errs = append(errs,
			fmt.Errorf("this node built seqs %d to %d as %s, but the cluster has a different file; it is kept as %s%s",
				f.Meta.First, f.Meta.Last, f.Meta.Hash, f.Path, format.QuarantinedSuffix), h.quarantine(f.Path))
	}
	return errors.Join(errs...)
}

// markDamaged handles a file that has a bad checksum or has disappeared. It quarantines the file and then marks it as
// missing, so that package node/replica/repair fetches a good copy from another node. In the opposite order, the good
// copy could arrive first and be quarantined, because it has the same name.
func (h *History) markDamaged(f *file, cause error) {
	if f.Remote != nil || !f.MarkDamaged() {
		return // there is no local file, or another reader has already reported it
	}
	h.warn(errors.Join(cause, h.quarantine(f.Path)))

	h.mu.Lock()
	defer h.mu.Unlock()
	h.change(func(v *view) {
		if i := slices.Index(v.files, f); i >= 0 {
			v.files[i] = nil
		}

		// A superseded range is only of use with all its files.
		v.superseded = slices.DeleteFunc(v.superseded, func(x fileRange) bool {
			lost := slices.Contains(x.files, f)
			if lost {
				h.remove(v, slices.DeleteFunc(slices.Clone(x.files), func(g *file) bool { return g == f }))
			}
			return lost
		})
	})
	h.wake.Notify()
}
