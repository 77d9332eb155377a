package retention

import (
	"iter"
	"slices"
)

// A deletion hides its messages at once, but they are held for services until it is released. So a deleted topic has
// two trim points: one for readers, and one for files. See docs/decisions/erasure.md.

// Stored returns the trim points that say what may leave the files. They lack the deletions that are held.
func (t *TrimPoints) Stored() *TrimPoints {
	if t.Deletions() == nil {
		return t
	}
	d := *t.deletions
	d.points = d.released
	return t.WithDeletions(&d)
}

// Holds reports whether a topic has deleted messages that are still held.
func (d *Deletions) Holds(id uint32) bool { return d != nil && d.released.of(id) < d.points.of(id) }

// Releases counts the calls of Release.
func (d *Deletions) Releases() uint64 { return d.copy().releases }

// OfHeld is like Of, but ignores the held deletions after a seq.
func (d *Deletions) OfHeld(id uint32, name string, after uint64) uint64 {
	if !d.Holds(id) || d.Of(id)-1 <= after {
		return d.Of(id)
	}
	point := d.released.of(id)
	for _, n := range d.Since(max(point, 1) - 1) {
		if n.Seq > after {
			break
		}
		if n.Held && n.Overlaps(name) {
			point = n.Seq + 1
		}
	}
	return point
}

// At returns the notices of the awaited deletion with a seq, or nil.
func (d *Deletions) At(seq uint64) (list []*Notice) {
	for _, n := range d.Since(seq - 1) {
		if n.Seq > seq {
			break
		}
		if n.Awaited {
			list = append(list, n)
		}
	}
	return list
}

// Release returns a record in which some awaited deletions hold no messages. The map has their seqs, and their new
// Notice.Services. The function "matching" returns the IDs of the topics that a notice stands for.
func (d *Deletions) Release(services map[uint64]int, matching func(*Notice) iter.Seq[uint32]) *Deletions {
	if d == nil {
		return nil
	}
	next := *d
	next.releases++
	next.notices = slices.Clone(d.notices)
	var points []TopicPoint
	for i, old := range d.notices {
		count, listed := services[old.Seq]
		if !listed || !old.Awaited {
			continue
		}
		n := *old
		n.Held, n.Services = false, count
		next.notices[i] = &n
		if !old.Held || old.Last == 0 {
			continue
		}
		for id := range matching(old) {
			if d.Holds(id) {
				points = append(points, TopicPoint{ID: id, Seq: min(d.Of(id), n.Seq+1)})
			}
		}
	}
	next.released = d.released.with(slices.Values(points))
	return &next
}
