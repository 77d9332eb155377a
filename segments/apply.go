package segments

import (
	"context"
	"fmt"
	"slices"

	"chorale/internal/disk"
	"chorale/internal/message"
)

// This file has the methods with which the state machine changes the history. They append messages to the open
// memtable, seal ("cut") it, install edits of the manifest, and restore a snapshot. Only the goroutine that applies the
// log calls them. A file "deviates" if this node has built it with other content than the cluster has committed.
//
// Each node builds its own files, before or after the edit that lists them. So after each change of the manifest,
// h.find looks for the files on the disk, and h.reconcile takes the newly built ones and frees their memtables.

// maxTarget limits the size of a memtable, so that relative seqs and offsets in its file fit into 32 bits.
const maxTarget = 4 << 30

// SetTarget sets the size at which a memtable is full, up to 4 GiB. The size includes the padding of the records. All
// nodes must use the same value. 0 means that a memtable is never full.
func (h *History) SetTarget(bytes int64) { h.target = min(bytes, maxTarget) }

// Append copies a record, which must have the next seq. Readers see it after Publish.
func (h *History) Append(r message.Record) {
	if r.Seq() != h.next {
		panic(fmt.Sprintf("segments: seq %d is appended, want %d", r.Seq(), h.next))
	}
	h.append(r, r.Time())
}

// Stamp is like Append, for a record of a batch. It stamps the copy with the next seq and the arguments, and returns
// it. The result is valid until the memtable is sealed.
func (h *History) Stamp(r message.Record, topic uint32, prev uint64, time int64) message.Record {
	seq := h.next
	r = h.append(r, time)
	r.Stamp(topic, seq, prev, time)
	return r
}

func (h *History) append(r message.Record, time int64) message.Record {
	if h.open == nil {
		h.created++
		h.open = newMemtable(h.created, h.next, &h.chunks)
		h.mu.Lock()
		h.change(func(v *view) { v.memtables = append(v.memtables, h.open) })
		h.mu.Unlock()
	}

	h.next++
	return h.open.append(r, time)
}

// Publish makes appended records visible to readers.
func (h *History) Publish() { h.end.Store(h.next - 1) }

// CutIfFull seals the open memtable if it is full. It must be called after each log entry, so that all nodes
// write the same files. Any error is a disk error.
func (h *History) CutIfFull() error {
	if h.open == nil || h.target == 0 || h.open.bytes < h.target {
		return nil
	}
	return h.Cut()
}

// Cut seals the open memtable, if there is one. If too many sealed memtables are waiting for Build, Cut writes their
// files itself. Any error is a disk error.
func (h *History) Cut() error { return h.CutWith(h.o.Topics.View().Name) }

// CutIfOpen seals the open memtable if it contains the given seq. Before you forget a topic, call CutIfOpen with the
// topic's last seq. That way, a topic id has only one meaning in each file. Any error is a disk error.
func (h *History) CutIfOpen(seq uint64) error {
	if h.open == nil || seq < h.open.first {
		return nil
	}
	return h.Cut()
}

// CutWith is like Cut, but the file gets its topic names from the callback instead of Options.Topics.
// Restoring a snapshot needs that, because a sealed memtable can have topics that are forgotten by now.
func (h *History) CutWith(name func(topic uint32) string) error {
	if h.open == nil {
		return nil
	}

	h.open.name = name
	h.mu.Lock()
	h.open.sealed = true
	h.mu.Unlock()
	h.open = nil
	h.wake.Notify()

	// Backpressure: while the builders are behind, the log isn't applied. Otherwise memtables would fill the memory.
	for allowed := h.o.MaxSealed + h.o.Builders - 1; h.countDue() > allowed; {
		switch _, err := h.buildOne(context.Background(), allowed); {
		case disk.IsShortage(err):
			return nil // Build tries again; until then the messages stay in memory
		case err != nil:
			return err
		}
	}
	return nil
}

// Install applies a committed edit. If the edit is invalid, refusedErr says why. All nodes refuse the same
// edits. mismatchErr means that the edit was applied, but that this node had built a file with different
// contents. Install quarantines that file, and the node must fetch the correct file from another node.
func (h *History) Install(e Edit) (refusedErr, mismatchErr error) {
	next, err := h.Manifest().Apply(e)
	if err == nil && next.End() >= h.next {
		err = fmt.Errorf("the edit names messages up to %d, the newest is %d", next.End(), h.next-1)
	}
	if err != nil {
		return err, nil
	}

	h.installing.Lock()
	defer h.installing.Unlock()
	here := h.find(e.Add)

	var deviating []*file
	h.mu.Lock()
	h.change(func(v *view) {
		h.replace(v, next, e.Add, here)
		deviating = append(h.reconcile(v), h.deviatingOutputs(next, e)...)
	})
	h.mu.Unlock()

	h.wake.Notify()
	return nil, h.quarantineAll(deviating)
}

// Restore resets the history to a snapshot, given the snapshot's manifest and the first seq of its memtables. The
// caller must then append the messages of these memtables, and call CutWith after each sealed memtable.
func (h *History) Restore(m Manifest, next uint64) error {
	if err := m.Check(); err != nil {
		return fmt.Errorf("%w: manifest: %w", ErrCorrupt, err)
	}
	if next == 0 || next > m.End()+1 {
		return fmt.Errorf("%w: the manifest ends at %d, the next message is %d", ErrCorrupt, m.End(), next)
	}

	m.Files = slices.Clone(m.Files)
	h.installing.Lock()
	defer h.installing.Unlock()
	here := h.find(m.Files)
	h.open = nil
	h.next = next

	// The new view has no memtables, so the end goes back first. No reader then takes that view for complete.
	h.endBeforeRestore.Store(max(h.endBeforeRestore.Load(), h.End()))
	h.end.Store(min(h.End(), next-1))

	var deviating []*file
	h.mu.Lock()
	h.change(func(v *view) {
		for _, t := range v.memtables {
			if t.file == nil {
				continue
			}
			here[t.file.Meta.Hash] = t.file
			if m.Index(t.file.Meta) < 0 {
				h.orphans[t.file.Meta.Name()] = true // keep the file: the snapshot may contain the same memtable
			}
		}

		v.memtables = nil
		h.replace(v, m, m.Files, here)
		deviating = h.reconcile(v)
	})
	h.mu.Unlock()

	h.wake.Notify()
	h.end.Store(next - 1)
	h.warn(h.quarantineAll(deviating))
	return nil
}

func (h *History) warn(err error) {
	if err != nil {
		h.o.Warn(err)
	}
}

// Memtable is a memtable in a snapshot.
type Memtable struct {
	First, Last uint64
	Sealed      bool
	Chunks      [][]byte // padded records; immutable, and valid until Release
	// Name returns the name of a topic in a sealed memtable, even if the topic is forgotten by now.
	Name func(topic uint32) string

	acquired *memtable
}

// Release lets the history reuse the memory of t.Chunks. Call it at most once.
func (t Memtable) Release() { t.acquired.release() }

// Pending returns the memtables, oldest first, for a snapshot. It doesn't copy the messages.
func (h *History) Pending() (out []Memtable) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, m := range h.view.Load().memtables {
		m.acquire() // it succeeds, because the view can't change
		out = append(out, Memtable{
			First: m.first, Last: m.last(), Sealed: m.sealed, Chunks: m.records(), Name: m.name, acquired: m,
		})
	}
	return out
}
