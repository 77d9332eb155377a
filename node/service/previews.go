package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"chorale/api"
	"chorale/node/groups"
	"chorale/node/harms"
	"chorale/node/replica"
)

// newPreview returns an empty list of harms for the caller.
func (s *Caller) newPreview() *harms.Preview {
	erasures, _ := s.replica.State().Erasures()
	return &harms.Preview{
		Groups: s.groups.State(), Backups: erasures.Backups,
		Policy: s.policy(), Token: s.token, SeesGroup: s.seesGroup,
	}
}

// harmsOf returns whom a removal would harm.
func (s *Caller) harmsOf(ctx context.Context, r harms.Removal) ([]*api.Harm, error) {
	v, err := s.survey(ctx, true)
	if err != nil {
		return nil, err
	}
	out := s.newPreview()
	err = out.AddRemoval(ctx, r, v.Survey, v.admit)
	return out.List(), err
}

// harmsOfEvent is like harmsOf, for a deletion that matches no topic.
func (s *Caller) harmsOfEvent(filter string) []*api.Harm {
	out := s.newPreview()
	out.AddEvent(filter)
	return out.List()
}

func (s *Caller) previewRemoval(
	ctx context.Context, q *api.PreviewRemovalRequest,
) (*api.PreviewRemovalResponse, error) {
	fields := []string{q.Group, q.Token, q.Rotation, q.Certificate, q.Pin}
	if len(slices.DeleteFunc(fields, func(f string) bool { return f == "" })) != 1 {
		return nil, fmt.Errorf("%w: name one group, token, rotation, certificate or pin", replica.ErrInvalid)
	}
	if _, err := s.currentGroups(ctx); err != nil {
		return nil, err
	}
	out := s.newPreview()
	err := s.addRemoved(ctx, out, q)
	if err != nil && !errors.Is(err, groups.ErrNotFound) {
		return nil, err
	}
	return &api.PreviewRemovalResponse{Harms: out.List()}, nil
}

// addRemoved checks the caller's right to what a request names, and adds the harms of its removal.
func (s *Caller) addRemoved(ctx context.Context, out *harms.Preview, q *api.PreviewRemovalRequest) error {
	switch {
	case q.Group != "":
		if err := s.admitGroup(q.Group); err != nil {
			return err
		}
		g, err := out.Groups.Group(q.Group)
		if err := cmp.Or(err, s.mayRead(g)); err != nil {
			return err
		}
		out.AddDeletedGroup(g)
	case q.Pin == "":
		return out.AddLockedOut(ctx, q)
	case s.token.Operates():
		out.AddUnpinned(q.Pin)
	}
	return nil
}
