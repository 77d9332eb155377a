package segments

import (
	"errors"
	"fmt"
	"path"
	"slices"
)

// This file lists the states of a local data file, and checks the relations between them. The states are kept in
// separate fields, and a mistake in one of them shows much later, if ever: as a file that disappears while readers
// need it, or as one that stays on the disk forever. So tests and the simulation check the relations after each change;
// see Options.CheckStates.
//
//	state        kept in              the file
//
//	in use:
//	listed       view.files           is in the manifest
//	superseded   view.superseded      was replaced, but is read until this node has what replaces it
//	built        memtable.file        was written from a memtable, and waits for its edit
//	output       History.outputs      was written by a merge, and waits for its edit
//
//	about to be deleted:
//	removed      History.removed      has left the manifest
//	evicted      History.evicted      is in the manifest, but is read from the object store now
//
//	known only by its name:
//	orphan       History.orphans      is unused, but a later edit may list it
//	quarantined  History.quarantined  was renamed, because it is damaged or deviates
//
// Two more terms compare a built file or an output with the cluster's file for the same seqs. A twin has the same
// content, but is compressed differently. If it is a built file, it becomes superseded. A deviating file has other
// content, and is quarantined.
//
// A name follows from the content, so one name can have several states. For example, a rewrite can leave a store
// unchanged, which is then both listed and superseded. A removed file can be listed again before it is deleted, and a
// good copy can be listed beside its quarantined original. Two File values then have one path, and File.Own chooses the
// one that may delete it.

// checkStates reports each broken relation to Options.CheckStates. old is the view before the change. The caller holds
// h.mu.
func (h *History) checkStates(old *view) {
	if h.o.CheckStates == nil {
		return
	}

	c := stateCheck{h: h, v: h.view.Load()}
	c.viewMatchesManifest()
	c.nothingWaitsNeedlessly()
	c.noDeviatingFileIsRead()
	c.noFileInUseCanBeDeleted()
	c.noFileIsForgotten(old)
	if c.broken != nil {
		h.o.CheckStates(c.broken)
	}
}

// stateCheck has one method for each relation.
type stateCheck struct {
	h      *History
	v      *view
	broken error
}

func (c *stateCheck) fail(format string, args ...any) {
	c.broken = errors.Join(c.broken, fmt.Errorf(format, args...))
}

// viewMatchesManifest checks that each file and object is in the place for its seqs, and that memtables leave no gap.
func (c *stateCheck) viewMatchesManifest() {
	v := c.v
	for i, m := range v.manifest.Files {
		if f := v.files[i]; f != nil && f.Meta != m {
			c.fail("%s is listed in the place of %s", nameOf(f), m.Name())
		}
		if f := v.remote[i]; f != nil && f.Path != v.manifest.Bucket.Objects[m.Hash].Key {
			c.fail("%s is read from the object %s, which the manifest doesn't name for it", m.Name(), f.Path)
		}
	}

	for _, x := range v.superseded {
		for _, f := range x.files {
			if f.Meta.First != x.first || f.Meta.Last != x.last {
				c.fail("%s is superseded with the seqs %d to %d", nameOf(f), x.first, x.last)
			}
		}
	}

	if len(v.memtables) > 0 && v.memtables[0].first > v.manifest.End()+1 {
		c.fail("the manifest ends at seq %d, but the memtables begin at %d", v.manifest.End(), v.memtables[0].first)
	}
}

// nothingWaitsNeedlessly checks that a file leaves its state as soon as the event that it waits for has happened.
// Otherwise it would take disk space or memory, or the node would fetch a file that it has.
func (c *stateCheck) nothingWaitsNeedlessly() {
	v := c.v
	for _, f := range c.h.outputs {
		if v.manifest.Index(f.Meta) >= 0 {
			c.fail("%s is still an output, although the manifest has it", nameOf(f.file))
		}
	}

	for _, x := range v.superseded {
		if v.complete(x.first, x.last) {
			c.fail("%s is still superseded, although all that replaces it is here", nameOf(x.files[0]))
		}
	}

	// A later memtable may have to wait, because memtables leave from the oldest on.
	if len(v.memtables) > 0 {
		if f := v.memtables[0].file; f != nil && f.Meta.Last <= v.manifest.End() {
			c.fail("%s still has its memtable, although the manifest has its seqs", nameOf(f))
		}
	}
}

// noDeviatingFileIsRead checks that a file that stands in for a segment of the manifest is its twin.
func (c *stateCheck) noDeviatingFileIsRead() {
	for _, x := range c.v.superseded {
		if f := x.files[0]; c.deviates(f) {
			c.fail("%s is superseded, but deviates from the manifest", nameOf(f))
		}
	}
}

// deviates reports whether the file is a segment, and the manifest has a segment with other content at its seqs.
func (c *stateCheck) deviates(f *file) bool {
	files := c.v.manifest.Files
	i := c.v.manifest.Find(f.Meta.First)
	return f.Meta.Tier == 0 && i < len(files) && files[i].Tier == 0 && !files[i].SameContent(f.Meta)
}

// noFileInUseCanBeDeleted checks that no removed or evicted file is in use, or owns the path of one that is. An orphan
// may have the name of a file in use, because History.takeOrphans spares those.
func (c *stateCheck) noFileInUseCanBeDeleted() {
	deletesPath := map[string]bool{}
	for _, f := range slices.Concat(c.h.removed, c.h.evicted) {
		if f.IsOwner() {
			deletesPath[f.Path] = true
		}
	}

	for f := range c.h.filesInUse(c.v) {
		if deletesPath[f.Path] || slices.Contains(c.h.removed, f) || slices.Contains(c.h.evicted, f) {
			c.fail("%s is in use, but is about to be deleted", nameOf(f))
		}
	}
}

// noFileIsForgotten checks that each file of the old view still has a state. Otherwise it would stay on the disk until
// the next start, and an erasure would wait for it.
func (c *stateCheck) noFileIsForgotten(old *view) {
	known := map[string]bool{}
	for f := range c.h.filesInUse(c.v) {
		known[f.Path] = true
	}
	for _, f := range slices.Concat(c.h.removed, c.h.evicted) {
		known[f.Path] = true
	}

	for f := range old.localFiles {
		hasState := known[f.Path] || c.h.orphans[nameOf(f)] || c.h.quarantined[nameOf(f)]
		if !hasState && !c.deviates(f) { // a deviating file is quarantined after the change, without the lock
			c.fail("%s has left the view, and has no state any more", nameOf(f))
		}
	}
}

func nameOf(f *file) string { return path.Base(f.Path) }
