package service

import (
	"cmp"
	"context"

	"chorale/api"
	"chorale/node/holds"
	"chorale/node/recovery/subscription"
)

func (s *Caller) holdStore() holds.Store {
	return holds.Store{
		Table: s.registers(), Write: s.writeUnit, Policy: s.policy, End: s.replica.ClusterEnd, Allowed: s.mayHold,
	}
}

// asHolder returns a hold with the caller's token and team.
func (s *Caller) asHolder(h holds.Hold) holds.Hold {
	h.Token, h.Team = s.token.ID, s.team()
	return h
}

func (s *Caller) setHold(ctx context.Context, q *api.Hold) (*api.Hold, error) {
	filters, err := groupFilters(ctx, s.token, q.Filters)
	if err != nil {
		return nil, err
	}
	if err := s.ready(); err != nil {
		return nil, err
	}
	h, err := s.holdStore().Set(ctx, s.asHolder(holds.Hold{
		Name: q.Name, Kind: holds.KindOf(q.Kind), Filters: filters, Passed: q.PassedSeq, Keeps: q.Keeps,
		Erasing: q.ErasingSeqs, Kept: q.KeptSeq, Problem: q.Problem,
	}))
	if err != nil {
		return nil, err
	}
	return h.Describe(s.policy(), s.token), nil
}

func (s *Caller) listHolds(ctx context.Context, _ *api.ListHoldsRequest, send func(*api.Hold) error) error {
	if _, err := s.currentGroups(ctx); err != nil {
		return err
	}
	survey, err := holds.TakeSurvey(s.replica.State())
	if err != nil {
		return err
	}
	for _, h := range survey.Holders {
		if h.Kind == holds.Group || !s.seesHold(h.Hold) {
			continue
		}
		out := h.Describe(s.policy(), s.token)
		out.Deletions, out.HeldDeletions = uint32(h.Deletions), uint32(h.Held)
		if err := send(out); err != nil {
			return err
		}
	}
	return nil
}

func (s *Caller) deleteHold(ctx context.Context, q *api.DeleteHoldRequest) (*api.DeleteHoldResponse, error) {
	if err := holds.CheckName(q.Name); err != nil {
		return nil, err
	}
	if err := s.ready(); err != nil {
		return nil, err
	}
	deleted, err := s.holdStore().Delete(ctx, q.Name, func(h holds.Hold) bool {
		return (q.Kind == api.Hold_KIND_UNSPECIFIED || holds.KindOf(q.Kind) == h.Kind) && s.controls(h)
	})
	warning := warnUnless(deleted, "your team has no hold %s: see chorale holds list, or ask an operator", q.Name)
	return &api.DeleteHoldResponse{Deleted: deleted, Warning: warning}, err
}

// useHold moves the hold of a subscription to the caller's token, and returns what the subscription may read with it.
// A hold that was deleted lets it read nothing, so that it learns of all that it lacks.
func (s *Caller) useHold(ctx context.Context, q *api.SubscribeRequest) (*subscription.Hold, error) {
	if q.Hold == "" {
		return nil, nil
	}
	if err := cmp.Or(holds.CheckName(q.Hold), s.groups.Sync(ctx)); err != nil {
		return nil, err
	}
	store, state := s.holdStore(), s.replica.State()
	h, err := store.Find(state.Registers(), s.asHolder(holds.Hold{Name: q.Hold, Kind: holds.Mirror}))
	if h.Kind == "" && s.token.CheckPublish(q.Hold) == nil || q.HeldAfterSeq > 0 {
		h, err = store.Find(state.Registers(), holds.Hold{Name: q.Hold, Kind: holds.Service})
	}
	if err == nil && h.Kind != "" && h.Token != s.token.ID {
		h, err = store.Set(ctx, s.asHolder(h))
	}
	if err != nil || !h.OfService() && q.HeldAfterSeq == 0 {
		return nil, err
	}
	out, err := store.Grant(h, q.HeldAfterSeq)
	return out, err
}
