package client

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"time"
	"unicode/utf8"

	"chorale/api"
	"chorale/internal/topic"
)

// GroupOptions describe a consumer group, and a member of it.
//
// A group has a stored position in each of its slots. Each topic belongs to one slot, and each slot to one member at a
// time. Members without a slot stand by.
type GroupOptions struct {
	// Name has the form of a topic, such as "shop/billing". The token must be allowed to publish to this name.
	Name string
	// Filters says what the group reads. If it is set, the group is created when it doesn't exist.
	//
	// Filters, Slots and KeyLevels are the group's layout. To change it, deploy members with other values: a group takes
	// the newest layout that one of its members asks for. Members with other Filters or KeyLevels stand by. No output is
	// lost or repeated. Added filters begin where From says; Latest means First for them.
	Filters []string
	// From is where a new group starts, and where the filters start that this member adds to an existing one.
	From Start
	// Slots is how many members can work at once: 1 to 256. A new group gets 1 by default, and then sees all its
	// messages in one order.
	Slots int
	// KeyLevels says how many of the first levels of a topic are its key. Topics with the same key are in the same
	// slot, so their messages stay in order. With 2, orders/42/created and orders/42/paid have the key orders/42. By
	// default, the whole name is the key.
	KeyLevels int

	// KeepLayout is for tools that must not change a group. If it has another layout, the error is ErrRefused.
	KeepLayout bool
	// Deletions says that the member handles the events of deletions. Erasures then wait until it has committed them.
	// Experimental.
	Deletions bool
	// Member is the name under which operators see this member. The default is the host name and the process ID.
	Member string
	// Timeout is how long a paused or unreachable member can hold up a slot, and how long it has to hand one over: 1 s
	// to 10 min. The default is 10 s. It doesn't limit the time for a message, because the client renews its leases.
	Timeout time.Duration
	// OnJoined is called when the member has joined, and again after each failover.
	OnJoined func()
	// OnWait is called when the member waits for nodes, and when it continues. See Wait.
	OnWait func(Wait)

	deadLetter string // set by Consume
}

func (o GroupOptions) config() (*api.GroupConfig, error) {
	if err := checkGroupName(o.Name); err != nil {
		return nil, err
	}
	if len(o.Filters) > 0 {
		if err := topic.CheckFilters(o.Filters...); err != nil {
			return nil, invalid{err}
		}
	}
	if err := (topic.Slot{Count: o.Slots, KeyLevels: o.KeyLevels}).Check(); err != nil {
		return nil, invalid{err}
	}
	if !utf8.ValidString(o.Member) {
		return nil, fmt.Errorf("%w: the member's name %q is not valid UTF-8", ErrInvalid, o.Member)
	}

	return &api.GroupConfig{
		Name: o.Name, Filters: o.Filters, Slots: uint32(o.Slots), KeyLevels: uint32(o.KeyLevels), Start: o.From.forGroup(),
	}, nil
}

func checkGroupName(name string) error {
	if err := topic.Validate(name); err != nil {
		return invalid{fmt.Errorf("a group's name must have the form of a topic, such as shop/billing: %w", err)}
	}
	return nil
}

func (s Start) forGroup() *api.GroupStart {
	out := new(api.GroupStart)
	if s.resumes {
		out.Start = &api.GroupStart_Position{Position: s.position.short()}
	}
	switch start := s.request.GetStart().(type) {
	case *api.SubscribeRequest_AfterSeq:
		out.Start = &api.GroupStart_AfterSeq{AfterSeq: start.AfterSeq}
	case *api.SubscribeRequest_FromTime:
		out.Start = &api.GroupStart_FromTime{FromTime: start.FromTime}
	case *api.SubscribeRequest_FromTip:
		out.Start = &api.GroupStart_FromTip{FromTip: true}
	case *api.SubscribeRequest_FromLast:
		out.Start = &api.GroupStart_FromLast{FromLast: start.FromLast}
	case *api.SubscribeRequest_FromLatest:
		out.Start = &api.GroupStart_FromLatest{FromLatest: true}
	}
	return out
}

// Group describes a consumer group.
type Group struct {
	Name      string
	Filters   []string
	KeyLevels int
	Slots     []GroupSlot
	Members   []GroupMember // in the order in which they have joined
	Skips     []Skip        // the oldest first; a group keeps the last 100 (experimental)
	// Lag is that of all slots together. It needs DescribeOptions.Lag. If it is nil even so, LagError says why: the token
	// may not subscribe to the filters, or has used up a quota.
	Lag      *Lag
	LagError string
	// State is the node's judgement: "stuck", "stopped", "dead_letters", "behind", "idle" or "ok". Without
	// a Lag, it can also be "unknown".
	State string

	// Experimental.
	DeadLetters DeadLetterCounts
}

// GroupSlot is the progress of a group in one part of its topics.
type GroupSlot struct {
	// Owner is the ID of the member that has leased the slot, or "".
	Owner string
	// Lease is the Token of the newest lease.
	Lease uint64
	// Position follows the last message that was committed.
	Position Position
	// Moved is when the position last changed, or the slot last had to wait for its node.
	Moved time.Time
	// Failure is nil unless a member has reported that the slot is blocked.
	Failure *Failure
	// Lag is nil if that of the group is.
	Lag *Lag
}

// GroupMember is a client that works for a group, or stands by.
type GroupMember struct {
	ID, Name string
	Node     string // the ID of the node that it is connected to
	Joined   time.Time
	Slots    []int // those that it has or is about to get
	Differs  bool  // it stands by, because it asks for other filters or key levels
}

func newGroup(g *api.Group) (Group, error) {
	out := Group{
		Name: g.Name, Filters: g.Filters, KeyLevels: int(g.KeyLevels), Lag: newLag(g.Lag),
		LagError: g.LagError, State: strings.ToLower(g.State.String()),
	}
	for _, s := range g.Skips {
		out.Skips = append(out.Skips, newSkip(s))
	}
	out.DeadLetters = newDeadLetterCounts(g.DeadLetters)

	for _, s := range g.Slots {
		p, err := groupPosition(s.Position, g.Filters)
		if err != nil {
			return Group{}, err
		}
		out.Slots = append(out.Slots, GroupSlot{
			Owner: s.Owner, Lease: s.Lease, Position: p, Moved: s.Moved.AsTime(), Lag: newLag(s.Lag),
			Failure: newFailure(s.Failure),
		})
	}

	for _, m := range g.Members {
		member := GroupMember{ID: m.Id, Name: m.Name, Node: m.NodeId, Joined: m.Joined.AsTime(), Differs: m.Differs}
		for _, number := range m.Slots {
			member.Slots = append(member.Slots, int(number))
		}
		out.Members = append(out.Members, member)
	}
	return out, nil
}

// groupPosition decodes the position of a slot, which has only a checksum of its filters.
func groupPosition(text string, filters []string) (p Position, err error) {
	err = p.UnmarshalText([]byte(text))
	p.inner.Filters, p.inner.FiltersSum = filters, ""
	return p, err
}

// short returns a text form that stays small however many filters there are.
func (p Position) short() string { return p.inner.Short().String() }

// groupOf converts the result of a call.
func groupOf(g *api.Group, err error) (Group, error) {
	if err != nil {
		return Group{}, err
	}
	return newGroup(g)
}

// CreateGroup creates a group unless it exists, without joining it. Use it to fix the start before any member runs. The
// errors are ErrInvalid, ErrRefused, ErrOutOfRange, ErrDenied, ErrUnavailable, ErrClosed, or the context's error.
func (c *Client) CreateGroup(ctx context.Context, o GroupOptions) (Group, error) {
	q, err := o.config()
	if err != nil {
		return Group{}, err
	}
	return groupOf(c.groups().CreateGroup(ctx, q))
}

// DescribeOptions say how much Client.Group and Client.Groups tell about a group.
type DescribeOptions struct {
	// Lag also sets the Lag of the group and of its slots, or else Group.LagError. That is more work for the node, and
	// counts toward the token's read quota.
	Lag bool
}

// Group describes a group. It sees every commit that was acknowledged before the call. If there is no such group, the
// error is ErrNoGroup.
func (c *Client) Group(ctx context.Context, name string, o DescribeOptions) (Group, error) {
	if err := checkGroupName(name); err != nil {
		return Group{}, err
	}
	return groupOf(c.groups().GetGroup(ctx, &api.GetGroupRequest{Name: name, Lag: o.Lag}))
}

// Groups ranges over the groups that the token may see, sorted by name. If there are filters, it leaves out the groups
// whose names don't match. It stops after yielding an error.
func (c *Client) Groups(ctx context.Context, o DescribeOptions, names ...string) iter.Seq2[Group, error] {
	q := &api.ListGroupsRequest{Names: names, Lag: o.Lag}
	return func(yield func(Group, error) bool) {
		for page, err := range api.Responses(ctx, c.groups().ListGroups, q) {
			if err != nil {
				yield(Group{}, err)
				return
			}
			for _, g := range page.Groups {
				if group, err := newGroup(g); !yield(group, err) || err != nil {
					return
				}
			}
		}
	}
}

// SeekGroup moves all slots of a group to another place in the stream. Running members continue there. If that is in
// the past, they handle messages again, and publish their outputs again. If no answer comes, the error is ErrUncertain.
//
// If there are filters, they replace those of the group in the same step. To get past one message or gap, use Skip.
func (c *Client) SeekGroup(ctx context.Context, name string, to Start, filters ...string) (Group, error) {
	q, err := seekRequest(name, to, filters)
	if err != nil {
		return Group{}, err
	}
	return groupOf(c.groups().SeekGroup(ctx, q))
}

// SetGroupFilters replaces the filters of a group. New topics begin at their oldest message. It is for groups
// whose members name no filters. While a member names others, the error is ErrRefused: deploy that member with the new
// filters instead. If no answer comes, the error is ErrUncertain.
func (c *Client) SetGroupFilters(ctx context.Context, name string, filters ...string) (Group, error) {
	if err := checkGroupName(name); err != nil {
		return Group{}, err
	}
	if err := topic.CheckFilters(filters...); err != nil {
		return Group{}, invalid{err}
	}
	return groupOf(c.groups().SeekGroup(ctx, &api.SeekGroupRequest{Name: name, Filters: filters}))
}

// DeleteGroup deletes a group with its positions, and reports whether it existed. Its members end with ErrNoGroup. No
// message is deleted. If no answer comes, the error is ErrUncertain.
func (c *Client) DeleteGroup(ctx context.Context, name string) (deleted bool, err error) {
	if err := checkGroupName(name); err != nil {
		return false, err
	}
	r, err := c.groups().DeleteGroup(ctx, &api.DeleteGroupRequest{Name: name})
	return r.GetDeleted(), err
}
