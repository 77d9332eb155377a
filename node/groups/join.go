package groups

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"chorale/internal/message"
	"chorale/internal/verify"
	"chorale/internal/wait"
	"chorale/node/replica/registers"
	"chorale/node/status/failure"
	"chorale/raftfsm"
)

// This file adds members to a group and removes them. Each such change also rebalances the slots, in the same write.
// A session is one call of a member. A member that joins again with its ID gets a new session, and keeps its slots.

// Limits of Join.Timeout, and its default.
const (
	MinTimeout     = time.Second
	DefaultTimeout = 10 * time.Second
	MaxTimeout     = 10 * time.Minute
)

const (
	maxMemberNameBytes = 100
	// joinWait limits how long the write of a join can take.
	joinWait = 5 * time.Second
	// idLetters is the length of the IDs that a node chooses. Each letter has five random bits.
	idLetters = 16
)

var memberID = regexp.MustCompile(`^[A-Za-z0-9]{0,32}$`)

// Join is the request of a new or returning member. See api.JoinGroupRequest.
type Join struct {
	Group    string
	ID, Name string
	Timeout  time.Duration
	Leases   map[int]uint64 // by slot: those that a returning member still works on
	OnlySlot *int           // see Member; it needs feature level 2

	// Layout is what the member asks for. With KeepLayout, that never changes the group.
	Layout     Layout
	KeepLayout bool
	FindStart  FindStart // for the filters that Layout adds
	Deletions  bool      // the member handles the events of deletions, which must then wait for the group
	Deliver    bool      // its call also carries the messages of its slots, so events about its leases can be delayed

	// AwaitMessage returns once a slot of the group has something to handle after the position.
	AwaitMessage func(ctx context.Context, g Group, slot int, after verify.Position) error
}

// Check returns an error that wraps failure.ErrInvalid if a field is out of range.
func (j Join) Check() error {
	switch {
	case !memberID.MatchString(j.ID):
		return fmt.Errorf("%w: invalid member ID: use at most 32 letters and digits", failure.ErrInvalid)
	case len(registers.Encode(j.Name)) > maxMemberNameBytes+len(`""`) || strings.ContainsFunc(j.Name, unicode.IsControl):
		return fmt.Errorf("%w: invalid member name: use at most %d bytes, and no control characters",
			failure.ErrInvalid, maxMemberNameBytes)
	case j.Timeout < MinTimeout || j.Timeout > MaxTimeout:
		return fmt.Errorf("%w: timeout of %v: %v to %v are allowed", failure.ErrInvalid, j.Timeout, MinTimeout, MaxTimeout)
	}
	return nil
}

// Join adds a member to a group, or moves it to this node. j must have passed Check. The caller must call Run and then
// Close on the result. Run uses write for the leases.
//
// The caller must have checked the rights for the member's own filters. These are enough if the group knows its layout,
// so that an old version can stand by for a new one that reads more.
func (gs *Groups) Join(ctx context.Context, write Write, allowed Allowed, j Join) (*Membership, error) {
	requested := newRequestedLayout(j.Layout, j.KeepLayout)
	me := Member{
		ID: j.ID, Name: j.Name, Session: rand.Text()[:idLetters], Node: gs.o.Node, Joined: gs.o.Now().UnixNano(),
		Timeout: j.Timeout, LayoutSum: requested.Sum, Deletions: j.Deletions, OnlySlot: j.OnlySlot,
	}
	if me.ID == "" {
		me.ID = me.Session
	}

	gs.setServed(me.Session, true) // before the write, so that Sweep never sees the member without a call
	var joined Group
	// The write outlives a caller that hangs up. Otherwise nobody would know whether there is a member to remove.
	finish := func(ctx context.Context, entries []message.Entry) (raftfsm.Outcome, error) {
		if err := ctx.Err(); err != nil { // another attempt might replace the member's next session
			return raftfsm.Outcome{}, err
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), joinWait)
		defer cancel()
		return write(ctx, entries)
	}

	err := gs.changeMembers(ctx, finish, queue{group: j.Group}, func(s State) (registers.Change, error) {
		g, err := s.Group(j.Group)
		if err != nil {
			return registers.Change{}, err
		}
		if j.Layout.Filters == nil || g.indexOfRequestedLayout(requested.Sum) < 0 {
			if err := allowed(g); err != nil {
				return registers.Change{}, err
			}
		}

		// Each session has a register of its own, so that Sweep needn't read all groups. A write without a value deletes.
		index := registers.Encode(memberIndex{Node: me.Node, Group: g.Name, Member: me.ID})
		sessions := []message.Write{{Key: registers.Members + me.Session, Value: index}}
		g.Members = slices.Clone(g.Members)
		switch i := g.indexOf(me.ID); {
		case i >= 0: // a returning member
			sessions = append(sessions, message.Write{Key: registers.Members + g.Members[i].Session})
			me.Joined = g.Members[i].Joined
			g.Members[i] = me
		case len(g.Members) >= MaxMembers:
			return registers.Change{}, fmt.Errorf("%w: %s has %d members, and more aren't allowed", ErrFull, g.Name, MaxMembers)
		default:
			g.Members = append(g.Members, me)
		}

		// The newest layout that a member asks for wins. plan begins the change to it, if there is one, and rebalances.
		g.addRequestedLayout(requested)
		wanted := g.followMembers()
		var find FindStart
		if slices.Equal(wanted.Filters, j.Layout.Filters) { // the member's start and rights apply only to its own filters
			find = j.FindStart
		}
		if g, err = gs.plan(s, g, wanted, find); err != nil {
			return registers.Change{}, err
		}
		joined = g
		return registers.Change{Writes: append([]message.Write{g.write()}, sessions...)}, g.checkSize()
	})
	if err != nil {
		gs.setServed(me.Session, false) // if the member was stored after all, Sweep removes it
		return nil, err
	}

	return newMembership(gs, joined, me, j, write), nil
}

// setServed notes whether this node has a call for a session. Sweep removes the members of this node that have none.
func (gs *Groups) setServed(session string, served bool) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	if served {
		gs.sessions[session] = true
	} else {
		delete(gs.sessions, session)
	}
}

func (gs *Groups) serves(session string) bool {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	return gs.sessions[session]
}

// remove removes the member with this session from a group, and assigns its slots to the others. It does nothing if
// the member has left, or has joined again with another session.
func (gs *Groups) remove(ctx context.Context, group, session string) error {
	return gs.changeMembers(ctx, gs.o.Write, queue{group: group, removals: true}, func(s State) (registers.Change, error) {
		g, err := s.Group(group)
		if errors.Is(err, ErrNotFound) {
			return registers.Change{}, nil
		}
		i := slices.IndexFunc(g.Members, func(m Member) bool { return m.Session == session })
		if i < 0 {
			return registers.Change{}, err
		}

		g.Members = slices.Delete(slices.Clone(g.Members), i, i+1)
		wanted := g.followMembers()
		next, err := gs.plan(s, g, wanted, nil)
		if errors.Is(cmp.Or(err, next.checkSize()), ErrFull) { // that must not keep the member in the group
			next, err = gs.plan(s, g, g.layout(), nil)
		}
		return registers.Change{Writes: []message.Write{next.write(), {Key: registers.Members + session}}}, err
	})
}

// queue identifies the joins of a group, or its removals. They are separate because a join can wait for its caller's
// quotas. That must not hold up Sweep, which serves all tenants.
type queue struct {
	group    string
	removals bool
	letters  bool // it has commits of dead letters instead
}

// changeMembers is like update, but this node makes one change of a queue at a time. Otherwise n members that join at
// once would need n² attempts.
func (gs *Groups) changeMembers(
	ctx context.Context, write Write, q queue, decide func(State) (registers.Change, error),
) error {
	done, err := gs.takePermit(ctx, q)
	if err != nil {
		return err
	}
	defer done()
	_, err = gs.update(ctx, write, decide)
	return err
}

// takePermit locks a queue on this node until done is called.
func (gs *Groups) takePermit(ctx context.Context, q queue) (done func(), err error) {
	for {
		gs.mu.Lock()
		permit, taken := gs.permits[q]
		if !taken {
			permit = make(chan struct{})
			gs.permits[q] = permit
		}
		gs.mu.Unlock()

		if !taken {
			return func() {
				gs.mu.Lock()
				defer gs.mu.Unlock()
				delete(gs.permits, q)
				close(permit)
			}, nil
		}

		if !wait.For(ctx, permit) {
			return nil, ctx.Err()
		}
	}
}
