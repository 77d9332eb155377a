package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"chorale/api"
	"chorale/node/admission/quota"
	"chorale/node/groups"
	"chorale/node/groups/lag"
	"chorale/node/replica"
)

// This file measures the lag of consumer groups (how much they haven't handled yet), and previews the effect of a seek.
// Package lag does the counting. That can read stored data, so it is charged to the caller's quotas like a search.

// surveyor measures groups for one call, within the caller's quotas.
type surveyor struct {
	*lag.Survey
	caller *Caller
}

// survey returns nil unless the caller wants the lag. Otherwise it waits until this node has all messages that were
// acknowledged before the call.
func (s *Caller) survey(ctx context.Context, wanted bool) (*surveyor, error) {
	if !wanted {
		return nil, nil
	}
	if err := s.replica.Sync(ctx); err != nil {
		return nil, err
	}
	return &surveyor{Survey: s.lag.Survey(), caller: s}, nil
}

// charge applies the quotas of a search with these filters to a measurement.
func (v *surveyor) charge(ctx context.Context, filters []string) lag.Charge {
	return func() (func(int64), error) {
		metered := v.caller.delivery.Allow(reading{v.caller}, filters)
		return metered.BeginLookup(quota.WithShortWait(ctx))
	}
}

// addLag adds the lag to the description of a group, or the reason why the caller doesn't get it.
func (v *surveyor) addLag(ctx context.Context, g groups.Group, slots []groups.Slot, out *api.Group) error {
	if v == nil {
		return nil
	}
	if err := v.caller.mayMeasure(g); err != nil {
		out.LagError = err.Error()
		return nil
	}

	lags, err := v.Measure(ctx, lag.GroupOf(g, slots), v.charge(ctx, g.Filters))
	if errors.Is(err, quota.ErrExceeded) {
		out.LagError = err.Error()
		return nil
	} else if err != nil {
		return err
	}

	lag.AddReportedGaps(lags, slots)
	for i, l := range lags {
		out.Slots[i].Lag = l.Describe()
	}
	out.Lag = lag.Total(lags).Describe()
	if len(out.Members) == 0 { // such a group counts as stopped, not as idle, if deletions wait for it
		deletions := v.caller.replica.State().TrimPoints().Deletions()
		out.Lag.Deletions = uint64(len(g.PendingDeletions(slots, deletions)))
	}
	return nil
}

// previewSeek counts the messages that a seek would make a group skip and repeat. It needs the same rights as the seek.
func (s *Caller) previewSeek(ctx context.Context, q *api.SeekGroupRequest) (*api.PreviewSeekResponse, error) {
	if err := s.checkMayChange(q.Name); err != nil {
		return nil, err
	}
	if q.Start == nil {
		return nil, fmt.Errorf("%w: missing start: give a new start position for the group", replica.ErrInvalid)
	}
	filters, err := s.groupFilters(ctx, q.Name, q.Filters)
	if err != nil {
		return nil, err
	}

	state, err := s.currentGroups(ctx)
	if err != nil {
		return nil, err
	}
	g, slots, err := state.WithSlots(q.Name)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(s.mayRead(g), g.CheckSeek(filters)); err != nil {
		return nil, err
	}

	if filters == nil {
		filters = g.Filters
	}
	start, err := s.delivery.FindStart(ctx, reading{s}, filters, q.Start)
	if err != nil {
		return nil, err
	}

	v, err := s.survey(ctx, true)
	if err != nil {
		return nil, err
	}
	return v.PreviewSeek(ctx, lag.GroupOf(g, slots), filters, start, v.charge)
}
