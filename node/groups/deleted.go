package groups

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"net/url"
	"strconv"
	"strings"
	"time"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/wait"
	"chorale/node/replica/registers"
	"chorale/raftfsm"
)

// If a member can't handle a message, its slot stores a failure. That has the topic's name, and its reason may quote
// the payload, so it must not outlive a deletion of the message. This file removes such failures. It also ends the
// slot's lease, because the member would keep retrying the message from its memory.

// Deletions tells which messages were deleted; see raftfsm.FSM.
type Deletions interface {
	TrimPoints() *retention.TrimPoints
	Deleted(topic string, seq uint64) bool       // can also be true for a message that has expired
	SurelyDeleted(topic string, seq uint64) bool // false if the message may only have expired
}

func (gs *Groups) lastDeletion() uint64 { return gs.o.Deletions.TrimPoints().Deletions().Last() }

// forgetDeleted removes the failure of a deleted message, and reports whether it has changed the slot. The failure for
// a gap only loses its texts, because the gap still blocks the slot.
//
// The slot must not grow: erasures wait for this change, so it has to succeed when the registers are full.
func (s *Slot) forgetDeleted(d Deletions) bool {
	switch {
	case !d.Deleted(s.Failure.Topic, s.Failure.Seq):
		return false
	case s.Failure.Gap:
		s.Failure.Topic, s.Failure.Reason = "", ""
	default:
		s.Failure, s.owner = Failure{}, ""
	}
	return true
}

// deletedFailures ranges over the groups and the numbers of the slots that have the failure of a deleted message.
func deletedFailures(all raftfsm.Registers, deleted func(topic string, seq uint64) bool) iter.Seq2[string, int] {
	return func(yield func(string, int) bool) {
		for key, r := range all.Below(registers.Slots) {
			var s storedSlot
			// Only a failure has the JSON key "topic", so most slots needn't be decoded.
			if !bytes.Contains(r.Value, []byte(`"topic"`)) || registers.Decode(r.Value, &s) != nil {
				continue
			}

			escaped, digits, _ := strings.Cut(strings.TrimPrefix(key, registers.Slots), "/")
			name, _ := url.PathUnescape(escaped) // slotKey has made both
			number, _ := strconv.Atoi(digits)
			if deleted(s.Failure.Topic, s.Failure.Seq) && !yield(name, number) {
				return
			}
		}
	}
}

// ForgetFailures removes such failures after each deletion, while the node leads. It returns when ctx ends.
func (gs *Groups) ForgetFailures(ctx context.Context, leads func() bool) {
	d := gs.o.Deletions
	var done uint64
	var doneAt time.Time // the result of Deleted can also change by expiry
	for wait.Sleep(ctx, time.Second) {
		last := gs.lastDeletion()
		upToDate := last == done && time.Since(doneAt) < time.Minute
		if upToDate || !leads() {
			continue
		}

		var err error
		for name, number := range deletedFailures(gs.State().registers, d.Deleted) {
			forget := func(_ Group, s *Slot) bool { return s.forgetDeleted(d) }
			err = errors.Join(err, gs.changeSlot(ctx, gs.o.Write, name, number, forget))
		}
		if err == nil {
			done, doneAt = last, time.Now()
		}
	}
}

// changeSlot stores a slot if edit returns true.
func (gs *Groups) changeSlot(ctx context.Context, w Write, name string, n int, edit func(Group, *Slot) bool) error {
	_, err := gs.update(ctx, w, func(s State) (registers.Change, error) {
		g, err := s.Group(name)
		if err != nil {
			return registers.Change{}, err
		}

		slot, err := s.Slot(name, n)
		if err != nil || !edit(g, &slot) {
			return registers.Change{}, err
		}
		return registers.Change{Writes: []message.Write{slot.write(name), g.unchanged()}}, nil
	})
	return err
}

// EndLease makes the owner of a slot start over, which cancels its handler.
func (gs *Groups) EndLease(ctx context.Context, write Write, name string, number int, lease uint64) error {
	return gs.changeSlot(ctx, write, name, number, func(g Group, s *Slot) bool {
		valid := g.honors(*s, lease)
		s.owner = ""
		return valid
	})
}

// CheckLease returns an error that wraps ErrLeaseLost if a lease can't commit.
func (s State) CheckLease(group string, number int, lease uint64) error {
	g, slot, err := Commit{Group: group, Slot: number}.find(s, func(Group) error { return nil })
	if err == nil && !g.honors(slot, lease) {
		return fmt.Errorf("%w: slot %d of %s was released or leased again", ErrLeaseLost, number, group)
	}
	return err
}
