package groups

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/replica/registers"
	"chorale/node/status/failure"
	"chorale/raftfsm"
)

// A slot handles its messages in order, so one message that always fails blocks it. So does a gap. The member reports
// that as a failure, and an operator can skip it. The group stores the skip, and its subscriptions leave that out.

// A group keeps keptSkips for its operators, and up to maxSkips that it still needs.
const keptSkips, maxSkips = 100, 1000

// ErrNothingToSkip means that a group isn't blocked by what the caller has named.
var ErrNothingToSkip = errors.New("nothing to skip")

// Failure says why a slot is blocked; see api.Failure.
type Failure struct {
	Seq    uint64 `json:"seq"`
	Topic  string `json:"topic,omitzero"`
	Reason string `json:"reason,omitzero"`
	Gap    bool   `json:"gap,omitzero"`
	Part   string `json:"part,omitzero"`
	Since  int64  `json:"since"` // ns since 1970 UTC
}

// fail sets the failure of a slot. It ignores a report that a commit has overtaken.
func (s *Slot) fail(f Failure, now time.Time) {
	switch {
	case f.Seq == 0:
		s.Failure = Failure{}
	case f.Seq == s.Failure.Seq:
		f.Since = s.Failure.Since
		s.Failure = f
	case f.Seq > s.Position.Seq:
		f.Since = now.UnixNano()
		s.Failure = f
	case f.Seq > s.committed: // Advance has found that the cause is gone, so the member must start over
		s.owner = ""
	}
}

// Skip is a message, an event or a gap without which a group continues; see api.Skip.
type Skip struct {
	Seq        uint64 `json:"seq"`
	GapThrough uint64 `json:"gap_through,omitzero"`
	Part       string `json:"part,omitzero"`
	End        uint64 `json:"end"`
}

// Describe returns the skip as the API has it.
func (s Skip) Describe() *api.Skip {
	return &api.Skip{Seq: s.Seq, GapThrough: s.GapThrough, Part: s.Part, EndSeq: s.End}
}

// Blocker is what holds up some slots of a group.
type Blocker struct {
	Skip          Skip
	Slots         []int
	Topic, Reason string
	Duplicate     bool // it is skipped already
	// Letter, if not nil, is a dead letter for the message. It is stored in the same atomic batch as the skip.
	Letter *message.Entry
}

// Skip records the blocker that find returns, and ends the leases of its slots. It moves no position, because earlier
// messages may be uncommitted.
//
// If a handler hangs on a batch of messages (api.PartBatch), the bad one isn't known, so Skip only ends the lease. The
// failure stays, and tells the next owner to handle these messages one by one.
//
// Unless the outcome is zero or Stored, the blocker's letter was refused, and nothing is skipped.
func (gs *Groups) Skip(
	ctx context.Context, write Write, name string, find func(Group, []Slot) (Blocker, error),
) (o Blocker, outcome raftfsm.Outcome, err error) {
	outcome, err = gs.update(ctx, write, func(s State) (registers.Change, error) {
		deletion := gs.lastDeletion() // before find reads the message
		g, slots, err := s.WithSlots(name)
		if err != nil {
			return registers.Change{}, err
		}
		if o, err = find(g, slots); err != nil || o.Duplicate {
			return registers.Change{}, err
		}

		if o.Skip.Part == api.PartBatch {
			slot := slots[o.Slots[0]]
			slot.owner = ""
			return registers.Change{Writes: []message.Write{slot.write(name), g.unchanged()}}, nil
		}

		if err := g.addSkip(o.Skip, slots); err != nil {
			return registers.Change{}, err
		}
		if o.Skip.GapThrough == 0 {
			g.Missed = gs.missed(g, slots, o.Skip.Seq-1, o.Skip.Seq)
		}

		writes := []message.Write{g.write()}
		for _, number := range o.Slots {
			slot := slots[number]
			slot.owner = ""
			slot.Moved = gs.o.Now().UnixNano()
			gapSkipped := slot.Failure.Gap && o.Skip.GapThrough != 0
			if slot.Failure.Seq == o.Skip.Seq || gapSkipped {
				slot.Failure = Failure{}
			}
			writes = append(writes, slot.write(name))
		}
		if o.Letter == nil {
			return registers.Change{Writes: writes}, nil
		}

		// As in a commit, the letter must not bring back a message that is deleted meanwhile.
		l, err := s.Letters(name)
		l.commit(0, 1)
		writes = append(writes, l.write(name), g.unchanged().UnlessDeleted(deletion))
		return registers.Change{Messages: []message.Entry{*o.Letter}, Writes: writes}, err
	})
	return o, outcome, err
}

// missed returns g.Missed with the erasures in the seqs (after, through] that await a slot.
// The group will never get their events, and may keep copies. So the reports of these erasures must name it.
func (gs *Groups) missed(g Group, slots []Slot, after, through uint64) raftfsm.Numbers {
	var missed []uint64
	for _, n := range g.PendingDeletions(slots, gs.o.Deletions.TrimPoints().Deletions()) {
		if n.Erasure > 0 && after < n.Seq && n.Seq <= through {
			missed = append(missed, n.Erasure)
		}
	}
	return g.Missed.With(missed...).Coarse()
}

func (g *Group) addSkip(skip Skip, slots []Slot) error {
	var kept []Skip
	for i, s := range g.Skips {
		needs := func(slot Slot) bool { return slot.Position.Checked() < max(s.Seq, s.GapThrough) }
		if len(g.Skips)-i < keptSkips || slices.ContainsFunc(slots, needs) {
			kept = append(kept, s)
		}
	}

	if len(kept) >= maxSkips {
		return fmt.Errorf("%w: %s has %d skips (from chorale groups skip), and more aren't allowed: "+
			"change its program so that it handles the failing messages", ErrFull, g.Name, maxSkips)
	}
	g.Skips = append(kept, skip)
	return g.checkSize()
}

// ParseFailure returns a member's report in a form that is safe to store and to print.
func ParseFailure(f *api.Failure) (Failure, error) {
	if f.Part != "" && f.Part != api.PartBatch {
		return Failure{}, fmt.Errorf("%w: the field part of a failure report must be empty or %q",
			failure.ErrInvalid, api.PartBatch)
	}
	return Failure{
		Seq: f.Seq, Topic: oneLine(f.Topic, topic.MaxBytes), Reason: oneLine(f.Reason, api.MaxReasonBytes), Gap: f.Gap,
		Part: f.Part,
	}, nil
}

// oneLine shortens a text, and replaces its control characters.
func oneLine(text string, bytes int) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(text[:min(len(text), bytes)], ""))
}
