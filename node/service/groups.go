package service

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/delivery"
	"chorale/node/groups"
	"chorale/node/replica"

	"google.golang.org/protobuf/proto"
)

// This file creates, seeks, deletes and describes consumer groups. Package groups has the logic, but knows no tokens.
// So the handlers pass it two functions: writeAtomic stores a change within the caller's quotas, and mayRead checks
// that the caller may subscribe to the group's filters.

func (s *core) newGroups() *groups.Groups {
	return groups.New(groups.Options{
		Node:      string(s.replica.ID()),
		Registers: s.registers(),
		Deletions: s.replica.State(),
		Write:     s.asNode().writeAtomic,
		Barrier:   s.replica.CommitBarrier,
		Now:       s.replica.Clock().Time,
		Uptime: func() time.Duration {
			if clock := s.replica.Clock(); clock.Known() {
				return time.Duration(clock.Now().Uptime)
			}
			return time.Duration(s.replica.State().View().Uptime)
		},
	})
}

// groupFilters checks the filters of a request, and returns them in the form that a group stores. They can be empty.
func (s *Caller) groupFilters(ctx context.Context, name string, filters []string) ([]string, error) {
	if len(filters) == 0 {
		return nil, nil
	}
	if err := checkFilters(s.token, filters); err != nil {
		return nil, err
	}
	if err := s.call.ChargeMemory(delivery.FiltersBytes(filters)); err != nil { // the rest of the call uses their set
		return nil, err
	}

	filters, err := groups.Canonical(filters)
	if err != nil {
		return nil, err
	}
	return filters, s.checkGroupSpelling(ctx, name, filters)
}

func (s *Caller) createGroup(ctx context.Context, q *api.GroupConfig) (*api.Group, error) {
	if len(q.Filters) == 0 {
		return nil, fmt.Errorf("%w: a new group needs at least one filter, such as orders/**", replica.ErrInvalid)
	}
	config, err := s.groupConfig(ctx, q)
	if err != nil {
		return nil, err
	}

	if err := s.ensureGroup(ctx, config, q.Start, true); err != nil {
		return nil, err
	}
	return s.getGroup(ctx, &api.GetGroupRequest{Name: q.Name})
}

// groupConfig checks a request, and that the caller may use its name and its filters.
func (s *Caller) groupConfig(ctx context.Context, q *api.GroupConfig) (c groups.Config, err error) {
	if err := s.checkMayChange(q.GetName()); err != nil {
		return c, err
	}

	c = groups.Config{Name: q.Name}
	c.Slots, c.KeyLevels = int(q.Slots), int(q.KeyLevels)
	c.Filters, err = s.groupFilters(ctx, q.Name, q.Filters)
	return c, cmp.Or(err, c.Check())
}

// ensureGroup creates a group unless it exists. If exact is true, an existing one must agree with the configuration.
func (s *Caller) ensureGroup(ctx context.Context, c groups.Config, start *api.GroupStart, exact bool) error {
	allowed := func(g groups.Group) error {
		if !exact {
			return nil
		}
		return cmp.Or(s.mayRead(g), c.Agrees(g))
	}
	return s.groups.Ensure(ctx, s.writeAtomic, allowed, c, func() (verify.Position, error) {
		return s.delivery.FindStart(ctx, reading{s}, c.Filters, start)
	})
}

// startOfAdded returns what finds the start of the filters that are added to a group.
func (s *Caller) startOfAdded(ctx context.Context, start *api.GroupStart) groups.FindStart {
	return func(added []string) (verify.Position, error) {
		return s.delivery.FindStartOfAdded(ctx, reading{s}, added, start)
	}
}

func (s *Caller) seekGroup(ctx context.Context, q *api.SeekGroupRequest) (*api.Group, error) {
	if err := s.checkMayChange(q.Name); err != nil {
		return nil, err
	}
	if q.Start == nil && len(q.Filters) == 0 {
		return nil, fmt.Errorf("%w: the request changes nothing in the group: give a new start, new filters, or both",
			replica.ErrInvalid)
	}
	filters, err := s.groupFilters(ctx, q.Name, q.Filters)
	if err != nil {
		return nil, err
	}

	var start func(groups.Group) (verify.Position, error)
	if q.Start != nil {
		start = func(g groups.Group) (verify.Position, error) {
			return s.delivery.FindStart(ctx, reading{s}, g.Filters, q.Start)
		}
	}
	err = s.groups.Seek(ctx, s.writeAtomic, s.mayRead, q.Name, filters, start, s.startOfAdded(ctx, nil))
	if err != nil {
		return nil, uncertain(err)
	}

	g, err := s.getGroup(ctx, &api.GetGroupRequest{Name: q.Name})
	if err != nil { // a client would repeat the call after most other errors
		return nil, unknownOutcome("the group was changed, but can't be described: " + err.Error())
	}
	return g, nil
}

func (s *Caller) deleteGroup(ctx context.Context, q *api.DeleteGroupRequest) (*api.DeleteGroupResponse, error) {
	if err := s.checkMayChange(q.Name); err != nil {
		return nil, err
	}
	if _, err := s.currentGroups(ctx); err != nil {
		return nil, err
	}

	deleted, err := s.groups.Delete(ctx, s.writeAtomic, s.mayRead, q.Name)
	if err != nil {
		return nil, uncertain(err)
	}
	warning := warnUnless(deleted, "there is no group %s: see chorale groups list", q.Name)
	return &api.DeleteGroupResponse{Deleted: deleted, Warning: warning}, nil
}

func (s *Caller) getGroup(ctx context.Context, q *api.GetGroupRequest) (*api.Group, error) {
	if err := groups.CheckName(q.Name); err != nil {
		return nil, err
	}
	if err := s.checkSees(q.Name); err != nil {
		return nil, err
	}

	state, err := s.currentGroups(ctx)
	if err != nil {
		return nil, err
	}
	v, err := s.survey(ctx, q.Lag)
	if err != nil {
		return nil, err
	}
	return s.describeGroup(ctx, state, q.Name, v)
}

// currentGroups returns the groups with all changes that were acknowledged before the call.
func (s *Caller) currentGroups(ctx context.Context) (groups.State, error) {
	if err := s.ready(); err != nil {
		return groups.State{}, err
	}
	if err := s.groups.Sync(ctx); err != nil {
		return groups.State{}, err
	}
	return s.groups.State(), s.checkValid()
}

func (s *Caller) listGroups(
	ctx context.Context, q *api.ListGroupsRequest, send func(*api.ListGroupsResponse) error,
) error {
	const maxNames = 100
	if len(q.Names) > maxNames {
		return fmt.Errorf("%w: %d filters for names: at most %d are allowed", replica.ErrInvalid, len(q.Names), maxNames)
	}
	if len(q.Names) == 0 {
		q.Names = []string{"**"}
	}
	wanted, err := topic.ParseFilters(q.Names...)
	if err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}

	state, err := s.currentGroups(ctx)
	if err != nil {
		return err
	}
	names := state.Names(func(name string) bool {
		return wanted.Match(name) && s.seesGroup(name)
	})
	if err := s.call.ChargeMemory(int64(len(names)) * delivery.ListedBytes); err != nil {
		return err
	}

	v, err := s.survey(ctx, q.Lag)
	if err != nil {
		return err
	}

	// Measuring the lag can be slow. A page is also sent when it is old, so that the stream doesn't look stalled.
	page := &api.ListGroupsResponse{}
	size := 0
	sent := time.Now()
	for _, name := range names {
		if name <= q.After {
			continue
		}
		g, err := s.describeGroup(ctx, state, name, v)
		if err != nil {
			return err
		}

		page.Groups = append(page.Groups, g)
		if size += proto.Size(g); size >= groups.PageBytes || time.Since(sent) >= api.KeepAlive {
			if err := send(page); err != nil {
				return err
			}
			page = &api.ListGroupsResponse{}
			size = 0
			sent = time.Now()
		}
	}
	return send(page)
}

// describeGroup adds the lag unless v is nil.
func (s *Caller) describeGroup(ctx context.Context, state groups.State, name string, v *surveyor) (*api.Group, error) {
	g, slots, err := state.WithSlots(name)
	if err != nil {
		return nil, err
	}

	out, err := state.Describe(g, slots, s.cluster(), s.replica.State().End(), s.mayRead(g) == nil)
	if err != nil {
		return nil, err
	}
	if err := v.addLag(ctx, g, slots, out); err != nil {
		return nil, err
	}
	groups.SetStates(out)
	return out, nil
}
