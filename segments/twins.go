package segments

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"chorale/segments/files"
)

// Two builds of Chorale can compress the same content to different bytes. Such files are twins. The manifest names the
// leader's bytes, so a node that has built a twin imports a copy of the leader's file. The leader waits until a
// majority has its bytes.
//
// Until an edit names the copy, it is an orphan, which survives restarts and snapshots. The node keeps its twin too,
// because another leader may name those bytes.

// WantsCopy reports whether this node should import a file that the leader wants to add to the manifest. That is the
// case if it has built a twin, and has no copy yet.
func (h *History) WantsCopy(m FileMeta) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.view.Load().manifest.Index(m) < 0 && h.twinOf(m) != nil && !h.hasCopy(m)
}

// HasCopy reports whether this node has imported a file that isn't in the manifest yet. The copy is durable, and has
// the same content as a file that this node has built.
func (h *History) HasCopy(m FileMeta) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.hasCopy(m)
}

func (h *History) hasCopy(m FileMeta) bool { return h.copies[m.Name()] && h.orphans[m.Name()] }

// noteCopy records an imported file if it has become an orphan. The caller holds h.mu.
func (h *History) noteCopy(m FileMeta) {
	h.copies[m.Name()] = true
	maps.DeleteFunc(h.copies, func(name string, _ bool) bool { return !h.orphans[name] })
}

// ReadsTwin reports whether this node serves a segment of the manifest from a twin, until it has fetched the segment.
func (h *History) ReadsTwin(m FileMeta) bool { return h.view.Load().supersededTwin(m) != nil }

// supersededTwin returns the twin that readers use until this node has the manifest's file m, or nil.
func (v *view) supersededTwin(m FileMeta) *file {
	if x, ok := v.supersededAt(m.First); ok && areTwins(x.files[0].Meta, m) {
		return x.files[0]
	}
	return nil
}

func areTwins(a, b FileMeta) bool { return a.Hash != b.Hash && a.SameContent(b) }

// twinOf returns the twin that this node has built of a file that isn't in the manifest, or nil. The caller holds h.mu.
func (h *History) twinOf(m FileMeta) *file {
	return h.findBuilt(func(f *file) bool { return areTwins(f.Meta, m) })
}

// findBuilt searches the files that this node has built, and that wait for an edit. It returns nil if none matches. The
// caller holds h.mu.
func (h *History) findBuilt(match func(*file) bool) *file {
	for _, m := range h.view.Load().memtables {
		if m.file != nil && match(m.file) {
			return m.file
		}
	}
	if i := slices.IndexFunc(h.outputs, func(o output) bool { return match(o.file) }); i >= 0 {
		return h.outputs[i].file
	}
	return nil
}

// verifyTwins makes sure that only the compression explains why a finished download differs from this node's file.
// FileMeta.Content trusts the checksums of the records, so bad memory on either node could be the reason too.
//
// A file of the manifest needs no such check: a majority has built or decoded its bytes.
func (h *History) verifyTwins(d *files.Download) error {
	h.mu.Lock()
	v := h.view.Load()
	own := h.twinOf(d.Meta)
	h.mu.Unlock()
	if own == nil {
		own = v.supersededTwin(d.Meta)
	}

	if own != nil {
		if err := files.VerifyContent(h.o.FS, own.Path, own.Meta); errors.Is(err, ErrCorrupt) {
			h.warn(fmt.Errorf("this node has built a faulty file, so check its memory and its disk: %w", err))
		}
	}

	if v.manifest.Index(d.Meta) >= 0 {
		return nil
	}
	return d.VerifyContent()
}
