package registers

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/node/status/failure"
	"chorale/raftfsm"
)

// A register is a small value with a version in the replicated state. Any node changes one by compare-and-swap: it
// reads its own copy, and publishes a write on the condition that the version is still the same. Messages can be in
// the same atomic batch, so that a group stores its position and its outputs together or not at all.

// These limit how long Await and AwaitWrite wait. Giving up after a write costs the caller more.
const applyWait, writeWait = 2 * time.Second, 5 * time.Second

var (
	// ErrFull means that a limit on registers is reached, such as raftfsm.RegistersLimit.
	ErrFull = errors.New("no capacity")

	errBehind = fmt.Errorf("%w: this node is behind: it hasn't applied the last change of a group or a session",
		failure.ErrUnavailable)
)

// Source has the registers of a node; see raftfsm.FSM.
type Source interface {
	Registers() raftfsm.Registers
	AwaitRegisters(ctx context.Context, version uint64) error
}

// Table is one node's access to the registers of its cluster. It is safe for concurrent use.
type Table struct {
	Source
	// LeaderVersion returns a version of the registers that includes all writes acknowledged before the call.
	LeaderVersion func(context.Context) (uint64, error)
}

// Sync waits until this node has all writes that were acknowledged before the call.
func (t Table) Sync(ctx context.Context) error {
	version, err := t.LeaderVersion(ctx)
	if err != nil {
		return err
	}
	return t.Await(ctx, version)
}

// Await gives this node a moment to reach a version of the registers. The error wraps failure.ErrUnavailable.
func (t Table) Await(ctx context.Context, version uint64) error {
	ctx, cancel := context.WithTimeout(ctx, applyWait)
	defer cancel()
	if t.AwaitRegisters(ctx, version) != nil {
		return errBehind
	}
	return nil
}

// AwaitWrite gives this node a moment to apply a conditional write that was stored. The error wraps
// failure.ErrUnavailable.
func (t Table) AwaitWrite(ctx context.Context, w message.Write) error {
	ctx, cancel := context.WithTimeout(ctx, writeWait)
	defer cancel()
	for {
		r, changed := t.Registers().Get(w.Key)
		switch {
		case r.Version == *w.Expected: // not applied yet
		case *w.Expected == 0 && !slices.Equal(r.Value, w.Value): // this can also be a value that was deleted before
			return t.Sync(ctx)
		default:
			return nil
		}
		if !wait.For(ctx, changed) {
			return errBehind
		}
	}
}

// Write stores an atomic batch that ends with writes to registers. It decides whose rights and quotas apply. Its
// error wraps ErrFull if the registers have no capacity.
type Write func(ctx context.Context, entries []message.Entry) (raftfsm.Outcome, error)

// Change is an atomic batch for Update. Its first write must have a condition. If that write changes its register,
// Update gives this node a moment to apply it.
type Change struct {
	Writes   []message.Write
	Messages []message.Entry
}

// Update stores what decide returns. The node's state can be outdated. So Update asks decide again if the condition of
// a write fails, and believes an error or an empty change only after the node has caught up with the leader. The
// outcome is zero for an empty change. Otherwise it is Stored, or says why the messages were refused.
//
// The error comes from a callback, or wraps failure.ErrUnavailable.
func (t Table) Update(
	ctx context.Context, write Write, decide func(raftfsm.Registers) (Change, error),
) (raftfsm.Outcome, error) {
	for synced := false; ; {
		c, err := decide(t.Registers())
		if err != nil || len(c.Writes) == 0 {
			if synced {
				return raftfsm.Outcome{}, err
			}
			if err := t.Sync(ctx); err != nil {
				return raftfsm.Outcome{}, err
			}
			synced = true
			continue
		}

		atomicBatch := slices.Clip(c.Messages)
		for _, w := range c.Writes {
			atomicBatch = append(atomicBatch, w.Entry())
		}
		o, err := write(ctx, atomicBatch)

		// The outcome's Index says which element of the atomic batch has failed. For a write, its Seq is a version.
		aboutWrites := int(o.Index) >= len(c.Messages)
		switch {
		case err != nil:
			return o, err
		case o.Kind == raftfsm.ConditionFailed && aboutWrites:
			// Another write came first. Wait until this node has it, or decide would see the same state again.
			if err := t.Await(ctx, o.Seq); err != nil {
				return o, err
			}
			continue
		case o.Kind == raftfsm.Stored && !c.Writes[0].CheckOnly:
			briefly, cancel := context.WithTimeout(ctx, applyWait)
			_ = t.AwaitWrite(briefly, c.Writes[0]) // only so that the caller's next step needn't ask the leader
			cancel()
		}
		return o, nil
	}
}
