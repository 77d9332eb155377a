// Package groups implements consumer groups on top of registers: it stores their positions, assigns their slots to
// members, and commits positions together with messages. Package service checks the callers' rights. DESIGN.md
// explains the protocol.
package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/failure"
	"chorale/node/registers"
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
	// ErrFull means that there is no room for another group or member.
	ErrFull = registers.ErrFull
)

// Write stores an atomic unit that ends with writes to registers. It decides whose rights and quotas apply.
type Write = registers.Write

// Options are what Groups needs from its node.
type Options struct {
	Node      string // its ID
	Registers registers.Table
	// Write writes with the rights of the node. It removes members.
	Write Write
	// Now returns the cluster's time. It is only shown to people.
	Now func() time.Time
}

// Groups is one node's access to the groups of its cluster. It is safe for concurrent use.
type Groups struct {
	o       Options
	decoded decodedGroups

	mu       sync.Mutex
	sessions map[string]bool         // those that this node serves
	turns    map[queue]chan struct{} // see takeTurn
}

// New returns the groups of a node.
func New(o Options) *Groups {
	return &Groups{o: o, sessions: map[string]bool{}, turns: map[queue]chan struct{}{}, decoded: newDecoded()}
}

// State returns the groups, as far as this node has applied them.
func (gs *Groups) State() State { return State{gs.o.Registers.Registers(), gs.decoded} }

// Sync waits until State has all changes that were acknowledged before the call.
func (gs *Groups) Sync(ctx context.Context) error { return gs.o.Registers.Sync(ctx) }

// change is a unit for Groups.update. Its first write must change a register, and have a condition.
type change struct {
	writes   []message.Write
	messages []message.Entry
	added    int // how many messages the Write function itself puts before them
}

// update is like registers.Table.Update.
func (gs *Groups) update(
	ctx context.Context, write Write, decide func(State) (change, error),
) (raftfsm.Outcome, error) {
	return gs.o.Registers.Update(ctx, write, func(all raftfsm.Registers) (registers.Change, error) {
		c, err := decide(State{all, gs.decoded})
		return registers.Change{Writes: c.writes, Messages: c.messages, Added: c.added}, err
	})
}

// CheckName returns an error that wraps failure.ErrInvalid unless a group can have this name.
func CheckName(name string) error {
	if len(name) > MaxNameBytes {
		return fmt.Errorf("%w: the group's name has %d bytes: at most %d are allowed",
			failure.ErrInvalid, len(name), MaxNameBytes)
	}
	if topic.Reserved(name) && !topic.Within(name, topic.SharedRoot) {
		return fmt.Errorf("%w: names that begin with '_' are reserved: choose another one than %q", failure.ErrInvalid, name)
	}
	if err := topic.Validate(name); err != nil {
		return fmt.Errorf("%w: a group's name has the form of a topic, such as shop/billing: %w", failure.ErrInvalid, err)
	}
	return nil
}

// Canonical returns filters in the form that a group stores. The error wraps failure.ErrInvalid.
func Canonical(filters []string) ([]string, error) {
	size := 0
	for _, f := range filters {
		size += len(encode(f))
	}
	if size > MaxFiltersBytes {
		return nil, fmt.Errorf("%w: the filters of a group can have at most %s in total: use wider filters",
			failure.ErrInvalid, message.Size(MaxFiltersBytes))
	}
	set, err := topic.ParseFilters(filters...)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", failure.ErrInvalid, err)
	}
	return set.Canonical(), nil
}

// Config describes a group. A field that is zero agrees with any existing group.
type Config struct {
	Name             string
	Filters          []string // from Canonical
	Slots, KeyLevels int
}

// check returns an error that wraps ErrDiffers unless the group agrees with c.
func (c Config) check(g Group) error {
	var differences []string
	if c.Filters != nil && !slices.Equal(c.Filters, g.Filters) {
		differences = append(differences, fmt.Sprintf("the filters %s, not %s", g.Filters, c.Filters))
	}
	if c.Slots != 0 && c.Slots != g.Slots() {
		differences = append(differences, fmt.Sprintf("%d slots, not %d", g.Slots(), c.Slots))
	}
	if c.KeyLevels != 0 && c.KeyLevels != g.KeyLevels {
		differences = append(differences, fmt.Sprintf("%d key levels, not %d", g.KeyLevels, c.KeyLevels))
	}
	if differences == nil {
		return nil
	}
	return fmt.Errorf("%w: %s has %s. Use its settings or another name; chorale groups seek can change its filters",
		ErrDiffers, g.Name, strings.Join(differences, ", and "))
}

// Allowed returns an error if the caller may not use a group.
type Allowed func(Group) error

// Ensure returns nil once the group exists, and agrees with c. If the group is missing and c has filters, Ensure calls
// start, and creates the group with all slots at that position.
func (gs *Groups) Ensure(
	ctx context.Context, write Write, allowed Allowed, c Config, start func() (verify.Position, error),
) error {
	if err := (topic.Slot{Count: c.Slots, KeyLevels: c.KeyLevels}).Check(); err != nil {
		return fmt.Errorf("%w: %w", failure.ErrInvalid, err)
	}
	start = sync.OnceValues(start)
	_, err := gs.update(ctx, write, func(s State) (change, error) {
		g, err := s.Group(c.Name)
		if err == nil {
			return change{}, cmp.Or(allowed(g), c.check(g))
		}
		if !errors.Is(err, ErrNotFound) || c.Filters == nil {
			return change{}, err
		}
		p, err := start()
		if err != nil {
			return change{}, err
		}
		g = Group{Name: c.Name, Filters: c.Filters, KeyLevels: c.KeyLevels, Assigned: make([]string, max(c.Slots, 1))}
		return change{writes: append([]message.Write{g.write()}, gs.resetSlots(g, p)...)}, nil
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

// Seek ends all claims of a group. It replaces the filters unless they are nil; they must come from Canonical. Unless
// start is nil, it moves all slots to the position that start returns for the changed group.
func (gs *Groups) Seek(
	ctx context.Context, write Write, allowed Allowed, name string, filters []string,
	start func(Group) (verify.Position, error),
) error {
	_, err := gs.update(ctx, write, func(s State) (change, error) {
		g, err := s.Group(name)
		if err != nil {
			return change{}, err
		}
		if err := allowed(g); err != nil {
			return change{}, err
		}
		g.Generation++
		if filters != nil {
			g.Filters = filters
		}
		writes := []message.Write{g.write()}
		if start == nil {
			return change{writes: writes}, nil
		}
		p, err := start(g)
		return change{writes: append(writes, gs.resetSlots(g, p)...)}, err
	})
	return err
}

// Delete deletes a group with its slots and members, and reports whether it existed.
func (gs *Groups) Delete(ctx context.Context, write Write, name string) (deleted bool, err error) {
	o, err := gs.update(ctx, write, func(s State) (change, error) {
		g, err := s.Group(name)
		if errors.Is(err, ErrNotFound) {
			return change{}, nil
		}
		writes := []message.Write{{Key: groupKey(name), Expected: &g.version}}
		for number := range g.Slots() {
			writes = append(writes, message.Write{Key: slotKey(name, number)})
		}
		for _, m := range g.Members {
			writes = append(writes, message.Write{Key: sessionPrefix + m.Session})
		}
		return change{writes: writes}, err
	})
	return o.Kind == raftfsm.Stored, err
}
