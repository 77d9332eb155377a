package service

import (
	"context"
	"slices"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/topic"
	"chorale/node/holds"
)

func (s *Session) holdStore() holds.Store {
	return holds.Store{
		Table: s.registers(), Write: s.writeUnit, Policy: s.policy, End: s.replica.ClusterEnd, Allowed: s.mayHold,
	}
}

// mayHold implements holds.Store.Allowed.
func (s *Session) mayHold(h holds.Hold) error {
	if h.Kind == holds.Service {
		if err := s.admitGroup(h.Name); err != nil {
			return err
		}
	}
	return s.token.CheckSubscribe(h.Filters...)
}

// controls reports whether the caller may delete a hold.
func (s *Session) controls(h holds.Hold) bool {
	if h.Kind != holds.Mirror {
		return s.token.CheckPublish(h.Name) == nil // which is enough to delete its group
	}
	ownTeam := func(t *access.Token) bool { return s.policy().Team(t).ID == h.Team }
	return s.token.Operator() ||
		s.mayHold(h) == nil && (slices.ContainsFunc(s.token.Parts(), ownTeam) || h.Revoked(s.policy()))
}

// seesHold reports whether the caller may know of a hold. Administrators must know who has copies of their topics.
func (s *Session) seesHold(h holds.Hold) bool {
	administers := func(filter string) bool {
		return slices.ContainsFunc(s.token.Admin, func(own string) bool { return topic.Overlap(own, filter) })
	}
	return s.token.Operate || slices.ContainsFunc(h.Filters, administers) || s.controls(h)
}

// asHolder returns a hold with the caller's token and team.
func (s *Session) asHolder(h holds.Hold) holds.Hold {
	h.Token, h.Team = s.token.ID, s.policy().Team(s.token).ID
	return h
}

func holdKind(k api.Hold_Kind) holds.Kind { return holds.Kind(strings.ToLower(k.String())) }

func (s *Session) setHold(ctx context.Context, q *api.Hold) (*api.Hold, error) {
	filters, err := s.groupFilters(ctx, q.Filters)
	if err != nil {
		return nil, err
	}
	if err := s.ready(); err != nil {
		return nil, err
	}
	h, err := s.holdStore().Set(ctx, s.asHolder(holds.Hold{
		Name: q.Name, Kind: holdKind(q.Kind), Filters: filters, Passed: q.PassedSeq, Keeps: q.Keeps,
		Erasing: q.ErasingSeqs, Kept: q.KeptSeq, Problem: q.Problem,
	}))
	if err != nil {
		return nil, err
	}
	return s.describeHold(h), nil
}

// allHolds is holds.All, but charges the caller.
func (s *Session) allHolds(ctx context.Context) ([]holds.Hold, error) {
	all, err := holds.All(s.replica.State().Registers())
	if err != nil {
		return nil, err
	}
	return all, awaitWork(ctx, time.Duration(len(all))*slotCost)
}

func (s *Session) listHolds(ctx context.Context, _ *api.ListHoldsRequest, send func(*api.Hold) error) error {
	if _, err := s.currentGroups(ctx); err != nil {
		return err
	}
	all, err := s.allHolds(ctx)
	if err != nil {
		return err
	}
	for _, h := range all {
		if !s.seesHold(h) {
			continue
		}
		if err := send(s.describeHold(h)); err != nil {
			return err
		}
	}
	return nil
}

func (s *Session) deleteHold(ctx context.Context, q *api.DeleteHoldRequest) (*api.DeleteHoldResponse, error) {
	if err := holds.CheckName(q.Name); err != nil {
		return nil, err
	}
	if err := s.ready(); err != nil {
		return nil, err
	}
	deleted, err := s.holdStore().Delete(ctx, q.Name, func(h holds.Hold) bool {
		return (q.Kind == api.Hold_KIND_UNSPECIFIED || holdKind(q.Kind) == h.Kind) && s.controls(h)
	})
	return &api.DeleteHoldResponse{Deleted: deleted}, err
}

// describeHold leaves out the filters that concern only other teams.
func (s *Session) describeHold(h holds.Hold) *api.Hold {
	foreign := func(filter string) bool { return !s.token.Concerns(filter) }
	return &api.Hold{
		Name: h.Name, Kind: api.Hold_Kind(api.Hold_Kind_value[strings.ToUpper(string(h.Kind))]),
		Filters: slices.DeleteFunc(slices.Clone(h.Filters), foreign), PassedSeq: h.Passed, Keeps: h.Keeps,
		ErasingSeqs: h.Erasing, KeptSeq: h.Kept, Problem: h.Problem, SinceSeq: h.Since, LapsedSeq: h.Lapsed,
		Revoked: h.Revoked(s.policy()),
	}
}
