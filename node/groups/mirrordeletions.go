package groups

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"chorale/internal/message"
	"chorale/node/registers"
	"chorale/raftfsm"
)

// maxMirroredErasures limits Copied.Erasures, apart from one entry for each number of hops.
const maxMirroredErasures = 8

// MirroredErasures is a series of erasures that a mirror has repeated in this cluster.
type MirroredErasures struct {
	Hops int    `json:"hops"` // how many mirrors they have passed, at least 1
	Seq  uint64 `json:"seq"`  // of the first one in the source
	// First and Last enclose their numbers in this cluster. Last is 0 until the newest has got its number.
	First uint64 `json:"first"`
	Last  uint64 `json:"last,omitzero"`
}

// MirrorDeletion is a part of a deletion in a mirror's source. See api.DeleteCopiesRequest.
type MirrorDeletion struct {
	Name, Instance string
	Seq            uint64
	Part           uint32
	Erase          bool
	Hops           int

	// Delete commits the deletion together with the writes. It is nil if the mirror keeps its copies.
	Delete func([]message.Write) error
	// Erasures returns the current state, and Done reports whether the source needn't await a series any more.
	Erasures func() raftfsm.Erasures
	Done     func(MirroredErasures) bool
}

// DeleteCopies makes a deletion, unless an earlier call has made it. Only the leader may call it.
func (gs *Groups) DeleteCopies(ctx context.Context, write Write, d MirrorDeletion) error {
	if err := gs.Sync(ctx); err != nil {
		return err
	}
	for d.Delete != nil {
		m, err := gs.State().mirrorOf(d.Name, d.Instance)
		if err != nil {
			return err
		}
		if m.Copied.has(d) {
			break
		}
		m.Copied.add(d)
		err = d.Delete([]message.Write{m.writeCopied(), m.unchanged()})
		if err != nil && !errors.Is(err, raftfsm.ErrRegisterChanged) {
			return err
		}
	}
	_, err := gs.update(ctx, write, func(s State) (registers.Change, error) {
		m, err := s.mirrorOf(d.Name, d.Instance)
		open := slices.IndexFunc(m.Copied.Erasures, func(e MirroredErasures) bool { return e.Last == 0 })
		switch {
		case err != nil:
			return registers.Change{}, err
		case !m.Copied.has(d):
			m.Copied.add(d)
		case open >= 0:
			m.Copied.Erasures[open].Last = d.Erasures().Count
		default:
			return registers.Change{}, nil
		}
		return registers.Change{Writes: []message.Write{m.writeCopied(), m.unchanged()}}, nil
	})
	return err
}

func (c *Copied) has(d MirrorDeletion) bool {
	return d.Seq <= c.Seq || d.Seq < c.Deleted || d.Seq == c.Deleted && d.Part <= c.Part
}

func (c *Copied) add(d MirrorDeletion) {
	c.Deleted, c.Part = d.Seq, d.Part
	if !d.Erase {
		return
	}
	if d.Delete == nil {
		c.Kept = d.Seq
		return
	}
	all := d.Erasures()
	if c.extend(d.Hops, all.Turn) { // both will be in the next batch
		return
	}
	c.Erasures = slices.DeleteFunc(c.Erasures, d.Done)
	if len(c.Erasures) < maxMirroredErasures || !c.extend(d.Hops, 0) {
		c.Erasures = append(c.Erasures, MirroredErasures{Hops: d.Hops, Seq: d.Seq, First: all.Count + 1})
	}
}

// extend opens the newest series with these hops again, if it begins after a number.
func (c *Copied) extend(hops int, after uint64) bool {
	for i, e := range slices.Backward(c.Erasures) {
		if e.Hops == hops && e.First > after {
			c.Erasures[i].Last = 0
			return true
		}
	}
	return false
}

// Erasing returns the value of api.Mirror.Erasing.
func (m Mirror) Erasing(done func(MirroredErasures) bool) (seqs []uint64) {
	for _, e := range m.Copied.Erasures {
		if !done(e) {
			seqs = append(seqs, make([]uint64, max(e.Hops-len(seqs), 0))...)
			seqs[e.Hops-1] = cmp.Or(seqs[e.Hops-1], e.Seq)
		}
	}
	return seqs
}
