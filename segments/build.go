package segments

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"chorale/internal/disk"
	"chorale/segments/format"
	"chorale/segments/manifest"

	"golang.org/x/sync/errgroup"
)

// This file writes sealed memtables to data files. A memtable is "due" if it is sealed and has no file yet. An "orphan"
// is a data file on the disk that the manifest doesn't list, as all files are right after a restart. A file "deviates"
// if the cluster has committed other content for its seqs; it is then quarantined.

// Build is the background loop that writes sealed memtables to files and deletes the files that edits have removed. It
// returns nil when ctx ends. Any error is a disk error.
//
// Build writes up to Options.Builders memtables at the same time, so a newer file can be finished before an older one.
// The leader can propose it for the manifest only after the older ones.
func (h *History) Build(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	for range h.o.Builders {
		g.Go(func() error { return h.runBuilder(ctx) })
	}
	return g.Wait()
}

// runBuilder writes one memtable after the other, until ctx ends or a write fails.
func (h *History) runBuilder(ctx context.Context) error {
	replayed := h.o.Replayed
	for ctx.Err() == nil {
		more, err := h.buildOne(ctx, 0)
		if err != nil {
			return err
		}
		if more {
			continue
		}

		select {
		case <-ctx.Done():
		case <-h.wake:
		case <-replayed:
			replayed = nil
		}
	}
	return nil
}

// BuildOne writes the oldest sealed memtable that has no file yet and isn't being written. It returns false if there is
// no such memtable. Any error is a disk error.
func (h *History) BuildOne() (bool, error) { return h.buildOne(context.Background(), 0) }

// buildOne implements BuildOne. It waits until fewer than Options.Builders memtables are being written. It then writes
// one only if more than maxDue are due. If ctx ends, it finishes the file without waiting.
func (h *History) buildOne(ctx context.Context, maxDue int) (bool, error) {
	h.builders <- struct{}{}
	defer func() { <-h.builders }()

	if err := h.deleteRemoved(); err != nil {
		return false, err
	}

	m := h.beginBuild(maxDue)
	if m == nil {
		return false, nil
	}
	defer h.endBuild(m)

	f, err := h.build(ctx, m)
	if err != nil {
		return false, err
	}

	var deviating []*file
	h.mu.Lock()
	if slices.Contains(h.view.Load().memtables, m) {
		delete(h.orphans, f.Meta.Name())
		h.change(func(v *view) {
			m.file = f
			deviating = h.reconcile(v)
		})
	} else { // the memtable was dropped meanwhile, by Restore or by an edit that found its file on disk
		deviating = h.addFile(f)
	}
	h.mu.Unlock()

	h.warn(h.quarantineAll(deviating))
	return true, nil
}

// beginBuild picks the memtable for buildOne and marks it as being written. It returns nil if there is none.
func (h *History) beginBuild(allowed int) *memtable {
	h.mu.Lock()
	defer h.mu.Unlock()

	due := h.due()
	if len(due) <= allowed {
		return nil
	}
	free := slices.DeleteFunc(due, func(m *memtable) bool { return h.writing[m.first] })
	if len(free) == 0 {
		return nil
	}

	if len(free) > 1 && h.o.Builders > 1 {
		h.wake.Notify() // each signal wakes only one builder
	}
	h.writing[free[0].first] = true
	free[0].acquire() // it succeeds, because the view can't change
	return free[0]
}

func (h *History) endBuild(m *memtable) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.writing, m.first)
	m.release()
}

// countDue returns how many memtables are due, including those that are being written.
func (h *History) countDue() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.due())
}

// due lists the memtables that must be written now. During log replay, it skips a memtable if an orphan has the same
// range. That orphan is probably the memtable's file, and a later edit in the log will add it to the manifest. The
// caller holds h.mu.
func (h *History) due() (out []*memtable) {
	v := h.view.Load()
	for _, m := range v.memtables {
		if m.sealed && m.file == nil && (!h.replaying() || m.last() <= v.manifest.End() || !h.hasOrphan(m.first, m.last())) {
			out = append(out, m)
		}
	}
	return out
}

// replaying reports whether the node is still replaying its log after a restart.
func (h *History) replaying() bool { return isPending(h.o.Replayed) }

// isPending reports whether a one-time signal has yet to come. A nil channel counts as closed.
func isPending(signal <-chan struct{}) bool {
	select {
	case <-signal:
		return false
	default:
		return signal != nil
	}
}

// deleteRemoved deletes files that were evicted, or that edits have removed. During log replay it deletes only the
// evicted ones, because a later edit can add a removed file again. If all nodes are replaying, there may be no
// other copy of that file.
func (h *History) deleteRemoved() error {
	h.mu.Lock()
	removed := h.evicted
	h.evicted = nil
	if !h.replaying() {
		removed = append(removed, h.removed...)
		h.removed = nil
	}
	h.mu.Unlock()

	var errs []error
	for _, f := range removed {
		errs = append(errs, f.Drop())
	}
	return errors.Join(errs...)
}

// build writes the file of a memtable durably. If an intact orphan has the same bytes, build uses that file instead.
func (h *History) build(ctx context.Context, m *memtable) (*file, error) {
	h.mu.Lock()
	known := h.hasOrphan(m.first, m.last())
	h.mu.Unlock()

	var find func(FileMeta) (*file, bool)
	if known {
		find = func(m FileMeta) (*file, bool) {
			f := h.adoptIntact(m)
			return f, f != nil
		}
	}

	f, _, err := h.writeFile(fmt.Sprintf("%020d-%020d.seg", m.first, m.last()), 0, find,
		func(to io.Writer) (format.Summary, error) {
			header := format.Header{First: m.first, Last: m.last(), FirstTime: m.firstTime, LastTime: m.lastTime}
			return format.NewWriter(to, header).With(h.o.Compressor).WriteSorted(m.records(), m.name, h.yielder(ctx, m))
		})
	if err != nil {
		return nil, err
	}

	if err := h.o.FS.SyncDir(h.o.Dir); err != nil {
		h.abandon(f.Meta)
		return nil, err
	}
	return f, nil
}

// yielder returns the function that the writer of a memtable calls between its steps. All nodes write the same memtable
// at the same time, so they must yield to acknowledge messages quickly. But publishers stall if memtables pile up. So
// the writer stops yielding when the next memtable has a quarter as many messages, or is sealed.
func (h *History) yielder(ctx context.Context, m *memtable) func() {
	if h.o.NewYield == nil {
		return func() {}
	}

	yield := h.o.NewYield(ctx)
	return func() {
		if h.End() < m.last()+m.count/4 && h.countDue() == 1 {
			yield()
		}
	}
}

// writeFile creates a data file under a temporary name that starts with temp, and then renames it. The write callback
// produces the contents. The file is durable after the next SyncDir.
//
// Pass a find callback if the file may exist already. writeFile then first hashes the contents without storing them. If
// find returns a file with this hash, writeFile returns that file and writes nothing.
func (h *History) writeFile(
	temp string, tier uint8, find func(FileMeta) (*file, bool), write func(io.Writer) (format.Summary, error),
) (*file, FileMeta, error) {
	if find != nil {
		s, err := write(io.Discard)
		if err != nil {
			return nil, FileMeta{}, err
		}
		meta := manifest.Describe(s, tier)
		if f, ok := find(meta); ok {
			return f, meta, nil
		}
	}

	temp = h.path(temp + disk.TempSuffix)
	var s format.Summary
	err := disk.WriteSynced(h.o.FS, temp, func(w io.Writer) (err error) {
		s, err = write(w)
		return err
	})
	if err != nil {
		_ = h.o.FS.Remove(temp) // if this fails, Open deletes the file at the next start
		return nil, FileMeta{}, err
	}

	meta := manifest.Describe(s, tier)
	f := s.File
	f.Path = h.path(meta.Name())
	// Names follow from the content. An old File with this path may still have readers, and must not delete the new one.
	h.dir.Disown(f.Path)
	if err := h.o.FS.Rename(temp, f.Path); err != nil {
		_ = h.o.FS.Remove(temp) // an erasure isn't done while this file remains
		return nil, meta, err
	}
	return h.dir.New(f, meta), meta, nil
}

// hasOrphan reports whether there is an orphan of this range. The caller holds h.mu.
func (h *History) hasOrphan(first, last uint64) bool {
	prefix := fmt.Sprintf("%020d-%020d-", first, last)
	for name := range h.orphans {
		if strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return false
}
