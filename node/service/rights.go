package service

import (
	"fmt"
	"slices"

	"chorale/internal/access"
	"chorale/internal/topic"
	"chorale/node/groups"
	"chorale/node/holds"
)

// This file says who may use and see groups, mirrors and holds. Their names have the rights of topics.

// admitGroup checks a name, and that the caller may change the group with this name.
func (s *Caller) admitGroup(name string) error {
	if err := groups.CheckName(name); err != nil {
		return err
	}
	if s.token.CheckPublish(name) != nil && !s.sharesGroup(name) {
		return mayNotUse(s.token, "group", name)
	}
	return s.ready()
}

// admitMirror checks a name, and that the caller may change the mirror with this name.
func (s *Caller) admitMirror(name string) error {
	if err := groups.CheckMirrorName(name); err != nil {
		return err
	}
	if s.token.CheckPublish(name) != nil {
		return mayNotUse(s.token, "mirror", name)
	}
	// An instance can move the position past messages, so taking over needs as much as deleting does.
	if m, err := s.groups.State().Mirror(name); err == nil && m.Token != s.token.ID {
		if err := s.mayReadCopies(m); err != nil {
			return fmt.Errorf("the mirror %s runs with another token, so this one needs the right to its copies: %w", name, err)
		}
	}
	return s.ready()
}

func mayNotUse(t *access.Token, kind, name string) error {
	return fmt.Errorf("%w: token %s may not use the %s %s, because it may not publish to that name: "+
		"choose a name in a subtree that it may publish to, or use a token with --publish %[4]s",
		access.ErrDenied, t.Name, kind, name)
}

// mayRead implements groups.Allowed.
func (s *Caller) mayRead(g groups.Group) error { return s.token.CheckSubscribe(g.Filters...) }

// mayReadCopies is like mayRead, for a mirror.
func (s *Caller) mayReadCopies(m groups.Mirror) error { return s.token.CheckSubscribe(m.Copies()...) }

// mayMeasure returns an error unless the caller may see the lag of a group.
func (s *Caller) mayMeasure(g groups.Group) error {
	if s.token.Operate {
		return nil
	}
	return s.mayRead(g)
}

// seesGroup reports whether the caller may know of the group or mirror with this name.
func (s *Caller) seesGroup(name string) bool {
	return s.token.Operate || s.token.CheckPublish(name) == nil || s.token.CheckSubscribe(name) == nil
}

// checkSees is like seesGroup, but returns an error.
func (s *Caller) checkSees(kind, name string) error {
	if s.seesGroup(name) {
		return nil
	}
	return fmt.Errorf("%w: token %s may not see the %s %s, because it may neither publish nor subscribe to that name",
		access.ErrDenied, s.token.Name, kind, name)
}

// mayHold implements holds.Store.Allowed.
func (s *Caller) mayHold(h holds.Hold) error {
	if h.Kind == holds.Service {
		if err := s.admitGroup(h.Name); err != nil {
			return err
		}
	}
	return s.token.CheckSubscribe(h.Filters...)
}

// controls reports whether the caller may delete a hold.
func (s *Caller) controls(h holds.Hold) bool {
	if h.Kind != holds.Mirror { // as for deleting its group
		return s.token.CheckPublish(h.Name) == nil && s.token.CheckSubscribe(h.Filters...) == nil
	}
	ownTeam := func(t *access.Token) bool { return s.policy().Team(t).ID == h.Team }
	return s.token.Operator() ||
		s.mayHold(h) == nil && (slices.ContainsFunc(s.token.Parts(), ownTeam) || h.Revoked(s.policy()))
}

// seesHold reports whether the caller may know of a hold. Administrators must know who has copies of their topics.
func (s *Caller) seesHold(h holds.Hold) bool {
	administers := func(filter string) bool {
		return slices.ContainsFunc(s.token.Admin, func(own string) bool { return topic.Overlap(own, filter) })
	}
	return s.token.Operate || slices.ContainsFunc(h.Filters, administers) || s.controls(h) ||
		h.Kind != holds.Mirror && s.token.CheckPublish(h.Name) == nil
}
