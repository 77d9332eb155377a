package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"chorale/api"
	"chorale/internal/wait"
)

// mirrorHoldEvery limits how often a mirror changes its hold, or asks whether the target's erasures are done.
const mirrorHoldEvery = time.Second

// mirrorHolder keeps the mirror's hold in the source up to date. It only passes on what the target has stored. So any
// instance can finish what another one has begun, and copying never waits for it.
type mirrorHolder struct {
	source, target *Client
	options        MirrorOptions
	instance       string

	moved    wait.Signal
	deletion atomic.Uint64 // the seq of the newest deletion that the target's position has passed
	erasing  atomic.Bool
	told     Hold
}

// passed says that the target's position has passed a deletion.
func (h *mirrorHolder) passed(seq uint64) {
	h.deletion.Store(seq)
	h.moved.Notify()
}

// run returns nil when ctx ends.
func (h *mirrorHolder) run(ctx context.Context) error {
	for h.erasing.Load() || wait.For(ctx, h.moved) {
		if err := h.update(ctx); err != nil && ctx.Err() == nil {
			return err
		}
		if !wait.Sleep(ctx, mirrorHoldEvery) {
			break
		}
	}
	return nil
}

// update tells the source what is new.
func (h *mirrorHolder) update(ctx context.Context) error {
	behind := h.deletion.Load() > h.told.Passed
	if !behind && !h.erasing.Load() {
		return nil
	}
	m, err := insist(ctx, func() (*api.Mirror, error) { return h.target.getMirror(ctx, h.options.Name) })
	if err != nil {
		return inTarget(err)
	}
	if m.Instance == h.instance && (behind || !slices.Equal(m.Erasing, h.told.Erasing)) {
		_, err = h.tell(ctx, m)
	}
	return err
}

// tell stores the hold of a mirror, and returns it as the source has it.
func (h *mirrorHolder) tell(ctx context.Context, m *api.Mirror) (Hold, error) {
	hold := Hold{
		Name: m.Hold, Kind: MirrorHold, Filters: m.Filters, Passed: m.Seq, Keeps: h.options.KeepCopies,
		Erasing: m.Erasing, Kept: m.KeptSeq,
	}
	if m.CannotDelete != "" && !hold.Keeps {
		hold.Problem = fmt.Sprintf("the mirror can't delete or erase its copies: "+
			"use a token with --admin '%.48s' in the target", m.CannotDelete)
	}
	stored, err := insist(ctx, func() (Hold, error) { return h.source.Hold(ctx, hold) })
	if err != nil {
		return Hold{}, inSource(err)
	}
	h.told = hold
	h.erasing.Store(len(hold.Erasing) > 0)
	return stored, nil
}

// insist repeats a call for as long as its cluster can't decide it.
func insist[T any](ctx context.Context, call func() (T, error)) (T, error) {
	for {
		result, err := call()
		if !errors.Is(err, ErrUnavailable) && !errors.Is(err, ErrUncertain) && !errors.Is(err, ErrThrottled) {
			return result, err
		}
		if !wait.Sleep(ctx, mirrorHoldEvery) {
			return result, fmt.Errorf("%w: %w", ctx.Err(), err)
		}
	}
}
