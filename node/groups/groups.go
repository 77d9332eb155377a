// Package groups implements consumer groups on top of registers: it stores their positions, assigns their slots to
// members, and commits positions together with messages. Package service checks the callers' rights.
//
// A group divides its topics into slots by a hash of their names. Each slot has a position, and at most one member has
// a lease on it. There is no coordinator: any node reads the registers, and writes them on the condition that they
// haven't changed. DESIGN.md has an overview.
package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/replica/registers"
	"chorale/node/status/failure"
	"chorale/raftfsm"
)

// Limits of a group.
const (
	MaxNameBytes    = 200
	MaxFiltersBytes = 16 << 10
	MaxMembers      = 256
)

// Errors of this package wrap one of these, or an error of package failure, or come from a callback.
var (
	ErrNotFound = errors.New("no such group")
	// ErrDiffers means that a group exists with another configuration.
	ErrDiffers = errors.New("the group exists with other settings")
	// ErrFixedFilters means that the members of a group choose its filters, so that Seek can't replace them.
	ErrFixedFilters = errors.New("the group's filters can't be changed")
	// ErrFull means that there is no capacity for another group or member.
	ErrFull = registers.ErrFull
)

// Write stores an atomic batch that ends with writes to registers. It decides whose rights and quotas apply.
type Write = registers.Write

// Options are what Groups needs from its node.
type Options struct {
	Node      string // its ID
	Registers registers.Table
	Deletions Deletions
	// Write writes with the rights of the node. It removes members, and advances idle slots.
	Write Write
	// Barrier waits for the writes that the leader has accepted. It fails unless the cluster stores an entry in time.
	Barrier func(context.Context) error
	// Now returns the cluster's time.
	Now func() time.Time
	// Uptime returns the cluster's uptime, which doesn't jump with the clocks.
	Uptime func() time.Duration
}

// Groups is one node's access to the groups of its cluster. It is safe for concurrent use.
type Groups struct {
	o       Options
	decoded decodedGroups

	mu       sync.Mutex
	sessions map[string]bool         // those that this node serves
	permits  map[queue]chan struct{} // see takePermit
}

// New returns the groups of a node.
func New(o Options) *Groups {
	return &Groups{o: o, sessions: map[string]bool{}, permits: map[queue]chan struct{}{}, decoded: newDecoded()}
}

// State returns the groups, as far as this node has applied them.
func (gs *Groups) State() State { return State{gs.o.Registers.Registers(), gs.decoded} }

// Sync waits until State has all changes that were acknowledged before the call.
func (gs *Groups) Sync(ctx context.Context) error { return gs.o.Registers.Sync(ctx) }

// AwaitLease waits until State has all changes that came before a lease.
func (gs *Groups) AwaitLease(ctx context.Context, lease uint64) error {
	return gs.o.Registers.Await(ctx, lease)
}

// update stores the change that decide returns. If another write comes first, it calls decide again with a newer state.
func (gs *Groups) update(
	ctx context.Context, write Write, decide func(State) (registers.Change, error),
) (raftfsm.Outcome, error) {
	return gs.o.Registers.Update(ctx, write, func(all raftfsm.Registers) (registers.Change, error) {
		return decide(State{all, gs.decoded})
	})
}

// CheckName returns an error that wraps failure.ErrInvalid unless a group can have this name.
func CheckName(name string) error {
	if len(name) > MaxNameBytes {
		return fmt.Errorf("%w: the group's name has %d bytes: at most %d are allowed",
			failure.ErrInvalid, len(name), MaxNameBytes)
	}
	if topic.Reserved(name) {
		return fmt.Errorf("%w: names that begin with '_' are reserved: choose another one than %q", failure.ErrInvalid, name)
	}
	if err := topic.Validate(name); err != nil {
		return fmt.Errorf("%w: a group's name must have the form of a topic, such as shop/billing: %w",
			failure.ErrInvalid, err)
	}
	return nil
}

// Canonical returns filters in the form that a group stores. The error wraps failure.ErrInvalid.
func Canonical(filters []string) ([]string, error) {
	size := 0
	for _, f := range filters {
		size += len(registers.Encode(f))
	}
	if size > MaxFiltersBytes {
		return nil, fmt.Errorf("%w: the filters of a group can have at most %s in total: use fewer, wider filters",
			failure.ErrInvalid, message.Size(MaxFiltersBytes))
	}

	set, err := topic.ParseFilters(filters...)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", failure.ErrInvalid, err)
	}
	return set.Canonical(), nil
}

// Config describes a group. A field of the layout that is zero agrees with any existing group.
type Config struct {
	Name string
	Layout
}

// Check returns an error that wraps failure.ErrInvalid if no group can have this configuration.
func (c Config) Check() error {
	if err := (topic.Slot{Count: c.Slots, KeyLevels: c.KeyLevels}).Check(); err != nil {
		return fmt.Errorf("%w: %w", failure.ErrInvalid, err)
	}
	return nil
}

// Allowed returns an error if the caller may not use a group.
type Allowed func(Group) error

// Ensure returns nil once the group exists, and is allowed. If the group is missing and c has filters, Ensure calls
// start, and creates the group with all slots at that position.
func (gs *Groups) Ensure(
	ctx context.Context, write Write, allowed Allowed, c Config, start func() (verify.Position, error),
) error {
	start = sync.OnceValues(start)
	_, err := gs.update(ctx, write, func(s State) (registers.Change, error) {
		g, err := s.Group(c.Name)
		if err == nil {
			return registers.Change{}, allowed(g)
		}
		if !errors.Is(err, ErrNotFound) || c.Filters == nil {
			return registers.Change{}, err
		}

		p, err := start()
		if err != nil {
			return registers.Change{}, err
		}
		g = Group{
			Name: c.Name, Filters: c.Filters, KeyLevels: c.KeyLevels,
			Assigned: make([]string, max(c.Slots, 1)),
		}
		p = g.startAt(p, gs.o.Uptime())
		return registers.Change{Writes: append([]message.Write{g.write()}, gs.resetSlots(g, p)...)}, nil
	})
	return err
}

// resetSlots returns the writes that move all slots to a position. They have no conditions, so that commits can't hold
// them up.
func (gs *Groups) resetSlots(g Group, p verify.Position) (writes []message.Write) {
	for number := range g.Slots() {
		s := Slot{Number: number}
		s.moveTo(p, gs.o.Now())
		w := s.write(g.Name)
		w.Expected = nil
		writes = append(writes, w)
	}
	return writes
}

// CheckSeek returns an error that wraps ErrFixedFilters if the group can't get these filters.
func (g Group) CheckSeek(filters []string) error {
	if filters == nil || slices.Equal(filters, g.Filters) {
		return nil
	}

	// A member that names other filters would stand by, and the next join or leave could undo the change.
	for _, m := range g.Members {
		if own := g.requestedBy(m).Layout.Filters; own != nil && !slices.Equal(own, filters) {
			return fmt.Errorf("%w: the member %q of %s names its own filters, so it would get no more messages: "+
				"deploy its program with the new filters, and the group adopts them",
				ErrFixedFilters, cmp.Or(m.Name, m.ID), g.Name)
		}
	}
	return nil
}

// Seek ends all leases of a group. It replaces the filters unless they are nil; they must come from Canonical. Unless
// start is nil, it moves all slots to the position that start returns for the changed group. Otherwise find says
// where added filters begin.
func (gs *Groups) Seek(
	ctx context.Context, write Write, allowed Allowed, name string, filters []string,
	start func(Group) (verify.Position, error), find FindStart,
) error {
	_, err := gs.update(ctx, write, func(s State) (registers.Change, error) {
		g, slots, err := s.WithSlots(name)
		if err != nil {
			return registers.Change{}, err
		}
		if err := cmp.Or(allowed(g), g.CheckSeek(filters)); err != nil {
			return registers.Change{}, err
		}

		g.Generation++
		next := g.layout().with(Layout{Filters: filters})
		if start == nil {
			g, err = gs.plan(s, g, next, find)
			return registers.Change{Writes: []message.Write{g.write()}}, cmp.Or(err, g.checkSize())
		}

		// Watermarks and skips would hide messages after the new position, so they go. Missed notes the erasures whose
		// events the seek passes. A planned layout (Next) needs a new watermark, which says where its topics begin.
		old := g
		g.Filters, g.Watermarks, g.Skips = next.Filters, nil, nil
		p, err := start(g)
		p = g.startAt(p, gs.o.Uptime())
		g.Missed = gs.missed(old, slots, 0, p.Seq)

		// If this seek removes a filter, only the slots know its position, so the old layout needs a watermark too.
		// Dropping the needless ones keeps a series of such seeks from filling the group's register.
		if !next.equal(old.layout()) {
			old.dropWatermarks(old.raiseWatermark(slots, gs.o.Uptime()), gs.o.Uptime())
		}
		g.keepAfterSeek(old.Watermarks, p.Seq)
		if g.Next != nil {
			g.useWatermark(*g.Next, p.Seq, gs.o.Uptime())
		}

		g.rebalance()
		writes := append([]message.Write{g.write()}, gs.resetSlots(g, p)...)
		return registers.Change{Writes: writes}, cmp.Or(err, g.checkSize())
	})
	if err != nil || start != nil {
		return err
	}

	// Without a start, the new filters are an ordinary change of the layout, which keeps the progress.
	return gs.changeLayout(ctx, write, name)
}

// Delete deletes a group with its slots and members, and reports whether it existed.
func (gs *Groups) Delete(ctx context.Context, write Write, allowed Allowed, name string) (deleted bool, err error) {
	o, err := gs.update(ctx, write, func(s State) (registers.Change, error) {
		g, err := s.Group(name)
		if errors.Is(err, ErrNotFound) {
			return registers.Change{}, nil
		}

		writes := []message.Write{{Key: groupKey(name), Expected: &g.version}}
		for number := range g.Slots() {
			writes = append(writes, deleteSlot(name, number)...)
		}
		writes = append(writes, message.Write{Key: lettersKey(name)})
		for _, m := range g.Members {
			writes = append(writes, message.Write{Key: registers.Members + m.Session})
		}
		return registers.Change{Writes: writes}, cmp.Or(err, allowed(g))
	})
	return o.Kind == raftfsm.Stored, err
}
