package groups

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"

	"chorale/internal/message"
	"chorale/node/replica/registers"
	"chorale/node/status/failure"
	"chorale/raftfsm"
)

// A dead letter is the copy of a message on which a member has given up, so that its slot can continue. Messages can't
// be changed, so the state of the letters is in one register per group. A letter first waits. An operator drops it, or
// makes it due for a retry. The member that retries it closes it in the commit that stores its outputs.

const (
	// maxRoots limits the dead-letter topics in which the letters of one group wait.
	maxRoots = 8
	// maxSingles limits the letters that were retried or dropped ahead of older ones.
	maxSingles = 1000
)

func lettersKey(group string) string { return registers.DeadLetters + url.PathEscape(group) }

// Letters says which dead letters of a group still wait for an operator. The letters themselves are messages, and their
// seqs identify them. A letter is closed once it was retried or dropped.
type Letters struct {
	Roots []string `json:"roots,omitempty"` // the dead-letter topics; the newest is the last
	Total uint64   `json:"total,omitzero"`  // how many were ever stored
	// Waiting counts the letters that weren't retried, dropped or deleted. That includes expired ones.
	Waiting uint64 `json:"waiting,omitzero"`

	// All letters up to ClosedThrough are closed, and so are those in Closed.
	ClosedThrough uint64   `json:"closed_through,omitzero"`
	Closed        []uint64 `json:"closed,omitempty"`

	// The members must retry the waiting letters up to DueThrough, oldest first, and those in Due.
	DueThrough uint64   `json:"due_through,omitzero"`
	Due        []uint64 `json:"due,omitempty"`

	version uint64 // of the register
}

// Letters returns the record of a group's dead letters. It is zero if no member has ever named a topic for them.
func (s State) Letters(group string) (Letters, error) {
	r, _ := s.registers.Get(lettersKey(group))
	l := Letters{version: r.Version}
	if r.Version == 0 {
		return l, nil
	}
	if err := registers.Decode(r.Value, &l); err != nil {
		return Letters{}, fmt.Errorf("read the dead letters of group %s: %w", group, err)
	}
	return l, nil
}

// lettersChanged returns a channel that is closed when the result of Letters changes.
func (s State) lettersChanged(group string) <-chan struct{} {
	_, changed := s.registers.Get(lettersKey(group))
	return changed
}

func (l Letters) write(group string) message.Write {
	return message.Write{Key: lettersKey(group), Value: registers.Encode(l), Expected: &l.version}
}

// waits reports whether a letter isn't closed.
func (l Letters) waits(seq uint64) bool {
	return seq > l.ClosedThrough && !slices.Contains(l.Closed, seq)
}

// isDue reports whether a member must retry a letter.
func (l Letters) isDue(seq uint64) bool {
	return l.waits(seq) && (seq <= l.DueThrough || slices.Contains(l.Due, seq))
}

// dueRange returns the seqs (after, through] that have all letters that are due.
func (l Letters) dueRange() (after, through uint64) {
	after = l.ClosedThrough
	if l.DueThrough <= after && len(l.Due) > 0 {
		after = slices.Min(l.Due) - 1
	}
	return after, slices.Max(append(slices.Clip(l.Due), l.DueThrough))
}

// Retrying reports whether letters are due.
func (l Letters) Retrying() bool { return l.DueThrough > l.ClosedThrough || len(l.Due) > 0 }

// Selection is one letter, or all letters up to it.
type Selection struct {
	Seq  uint64
	Only bool
}

// retry makes letters due.
func (l *Letters) retry(s Selection) {
	if !s.Only {
		l.DueThrough = max(l.DueThrough, s.Seq)
	} else if l.waits(s.Seq) && !l.isDue(s.Seq) {
		l.Due = append(l.Due, s.Seq)
	}
}

// postpone ends a retry before a letter, which then waits again. That is for a letter whose topic the group no longer
// reads: no member would get it, and the commit of a later letter would close it unhandled.
func (l *Letters) postpone(seq uint64) {
	l.DueThrough = min(l.DueThrough, seq-1)
	l.Due = slices.DeleteFunc(l.Due, func(due uint64) bool { return due == seq })
}

// close closes letters. It doesn't change Waiting.
func (l *Letters) close(s Selection) {
	if !s.Only {
		l.ClosedThrough = max(l.ClosedThrough, s.Seq)
	} else if l.waits(s.Seq) {
		l.Closed = append(l.Closed, s.Seq)
	}
	l.Closed = slices.DeleteFunc(l.Closed, func(seq uint64) bool { return seq <= l.ClosedThrough })
	l.Due = slices.DeleteFunc(l.Due, func(seq uint64) bool { return !l.waits(seq) })
}

// changeLetters edits the record of a group's dead letters. It may call edit several times.
func (gs *Groups) changeLetters(ctx context.Context, write Write, group string, edit func(*Letters) error) error {
	_, err := gs.update(ctx, write, func(s State) (registers.Change, error) {
		g, groupErr := s.Group(group)
		l, err := s.Letters(group)
		if err = cmp.Or(groupErr, err); err != nil {
			return registers.Change{}, err
		}

		before := registers.Encode(l)
		if err := edit(&l); err != nil || slices.Equal(before, registers.Encode(l)) {
			return registers.Change{}, err
		}
		if len(l.Closed)+len(l.Due) > maxSingles {
			return registers.Change{}, fmt.Errorf("%w: %d dead letters were retried or dropped ahead of older ones, "+
				"which is the most that the cluster can track: retry or drop the oldest ones first", ErrFull, maxSingles)
		}
		return registers.Change{Writes: []message.Write{l.write(group), g.unchanged()}}, nil
	})
	return err
}

// addRoot notes that the group stores letters below a topic, after the seq "end".
func (l *Letters) addRoot(root string, end uint64) error {
	if slices.Contains(l.Roots, root) {
		return nil
	}

	if len(l.Roots) == 0 { // older letters belong to a deleted group with the same name
		l.ClosedThrough = end
	}
	if len(l.Roots) == maxRoots {
		if l.Waiting > 0 {
			return fmt.Errorf("%w: the group has had %d dead-letter topics, which is the limit: "+
				"retry or drop its dead letters before you change the topic again",
				ErrFull, maxRoots)
		}
		l.Roots = l.Roots[1:]
	}

	l.Roots = append(l.Roots, root)
	return nil
}

// commit closes the retried letter, unless that is 0, and counts new ones.
// Letters up to DueThrough are retried oldest first, so the commit of one also closes all before it.
func (l *Letters) commit(retried uint64, added int) {
	if retried != 0 {
		l.close(Selection{Seq: retried, Only: slices.Contains(l.Due, retried)})
		l.Waiting -= min(l.Waiting, 1)
	}
	l.Total += uint64(added)
	l.Waiting += uint64(added)
}

// TakeLetterPermit waits until no other commit of this node stores dead letters of a group. They would all conflict,
// because each writes the same register. The permit is a plain lock, and unrelated to admission.
func (gs *Groups) TakeLetterPermit(ctx context.Context, group string) (done func(), err error) {
	return gs.takePermit(ctx, queue{group: group, letters: true})
}

// commitRetry closes a letter that is due, and stores its outputs in the same atomic batch.
func (gs *Groups) commitRetry(ctx context.Context, write Write, allowed Allowed, c Commit) (Committed, error) {
	if c.Position != nil || c.Release || c.Failure != nil {
		return Committed{}, fmt.Errorf("%w: the commit of a retried dead letter can have only messages: "+
			"leave out position, release and failure", failure.ErrInvalid)
	}

	var at uint64
	outcome, err := gs.update(ctx, write, func(s State) (next registers.Change, _ error) {
		g, slot, err := c.find(s, allowed)
		if err != nil {
			return next, err
		}
		if !g.honors(slot, c.Lease) {
			return next, fmt.Errorf("%w: this member no longer owns slot %d (a partition of the group), "+
				"so the next owner retries the dead letter", ErrLeaseLost, c.Slot)
		}

		at = slot.committed
		if l, err := s.Letters(g.Name); err != nil || !l.isDue(c.Letter) {
			return next, err
		}
		return gs.atomicBatch(s, c, g, slot, true)
	})
	return Committed{Seq: at, Duplicate: outcome == raftfsm.Outcome{}, Outcome: outcome}, err
}
