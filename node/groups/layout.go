package groups

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/node/replica/registers"
)

// This file decides which layout a group has, and changes it. A layout is the filters, the number of slots, and how
// many levels of a topic's name choose its slot.
//
// During a deployment, old and new versions of a program can ask for different layouts. The group takes the one that
// appeared last, among those that a current member asks for. If version 1 asks for 4 slots and version 2 for 8, the
// group changes to 8 when the first member of version 2 joins. A restart of version 1 changes nothing. If the last join
// won instead, the layout would flip with each restart.
//
// A change has three steps. First, plan sets Group.Next and unassigns all slots. Then the members commit and release
// their leases, or time out. At last, changeLayout records the positions in a watermark, and replaces the slots.

const (
	// maxRequestedLayouts is how many requested layouts a group remembers, unless its members have more.
	maxRequestedLayouts = 16
	// releasePoll is how often a member's node checks whether all slots are released for the next layout.
	releasePoll = 50 * time.Millisecond
)

// Layout says what a group reads, and how it divides that.
type Layout struct {
	Filters   []string `json:"filters,omitempty"` // from Canonical
	Slots     int      `json:"slots,omitzero"`
	KeyLevels int      `json:"key_levels,omitzero"`
}

func (g Group) layout() Layout {
	return Layout{Filters: g.Filters, Slots: g.Slots(), KeyLevels: g.KeyLevels}
}

func (l Layout) equal(other Layout) bool {
	return l.Slots == other.Slots && l.KeyLevels == other.KeyLevels && slices.Equal(l.Filters, other.Filters)
}

// with returns l with those fields of another layout that aren't zero.
func (l Layout) with(other Layout) Layout {
	if other.Filters != nil {
		l.Filters = other.Filters
	}
	l.Slots = cmp.Or(other.Slots, l.Slots)
	l.KeyLevels = cmp.Or(other.KeyLevels, l.KeyLevels)
	return l
}

// Agrees returns an error that wraps ErrDiffers unless the group agrees with the fields that aren't zero.
func (l Layout) Agrees(g Group) error {
	var differences []string
	if l.Filters != nil && !slices.Equal(l.Filters, g.Filters) {
		differences = append(differences, fmt.Sprintf("the filters %s, not %s", g.Filters, l.Filters))
	}
	if l.Slots != 0 && l.Slots != g.Slots() {
		differences = append(differences, fmt.Sprintf("%d slots, not %d", g.Slots(), l.Slots))
	}
	if l.KeyLevels != 0 && l.KeyLevels != g.KeyLevels {
		differences = append(differences, fmt.Sprintf("%d key levels, not %d", g.KeyLevels, l.KeyLevels))
	}

	if differences == nil {
		return nil
	}
	return fmt.Errorf("%w: %s has %s. Use its settings or another name; to change the settings, "+
		"deploy the group's program with the new ones",
		ErrDiffers, g.Name, strings.Join(differences, ", and "))
}

// RequestedLayout is a layout that members ask for. When the last of them has left, only Sum stays. So an old version
// that restarts isn't taken for a new one.
type RequestedLayout struct {
	Sum     string `json:"sum"`
	Layout  Layout `json:"layout,omitzero"`  // a field that is zero agrees with any value
	Passive bool   `json:"passive,omitzero"` // it never changes the group
}

func newRequestedLayout(l Layout, passive bool) RequestedLayout {
	r := RequestedLayout{Layout: l, Passive: passive}
	if passive || !l.equal(Layout{}) {
		sum := sha256.Sum256(registers.Encode(r))
		r.Sum = hex.EncodeToString(sum[:8])
	}
	return r
}

func (g Group) indexOfRequestedLayout(sum string) int {
	return slices.IndexFunc(g.RequestedLayouts, func(r RequestedLayout) bool { return r.Sum == sum })
}

func (g Group) requestedBy(m Member) RequestedLayout {
	if i := g.indexOfRequestedLayout(m.LayoutSum); i >= 0 {
		return g.RequestedLayouts[i]
	}
	return RequestedLayout{}
}

func (g *Group) addRequestedLayout(r RequestedLayout) {
	g.RequestedLayouts = slices.Clone(g.RequestedLayouts)
	if i := g.indexOfRequestedLayout(r.Sum); i >= 0 {
		g.RequestedLayouts[i] = r
	} else if r.Sum != "" {
		g.RequestedLayouts = append(g.RequestedLayouts, r)
	}
}

// Differs reports whether a member must stand by, because it asks for other filters or key levels.
func (g Group) Differs(m Member) bool {
	wanted := g.requestedBy(m).Layout
	wanted.Slots = 0
	return !g.layout().with(wanted).equal(g.layout())
}

// followMembers updates what depends on the list of members, and returns the layout that they ask for.
func (g *Group) followMembers() Layout {
	wanted := g.layout()
	surplus := len(g.RequestedLayouts) - maxRequestedLayouts
	var kept []RequestedLayout
	for _, r := range g.RequestedLayouts {
		switch used := slices.ContainsFunc(g.Members, func(m Member) bool { return m.LayoutSum == r.Sum }); {
		case used && r.Passive:
			kept = append(kept, r)
		case used:
			kept = append(kept, r)
			wanted = wanted.with(r.Layout)
		case r.Passive || surplus > 0:
			surplus--
		default:
			kept = append(kept, RequestedLayout{Sum: r.Sum})
		}
	}
	g.RequestedLayouts = kept

	// A group without members, or with only passive ones, keeps the flag. So deletions wait for a stopped program.
	if slices.ContainsFunc(g.Members, func(m Member) bool { return m.Deletions || !g.requestedBy(m).Passive }) {
		g.Deletions = slices.ContainsFunc(g.Members, func(m Member) bool { return m.Deletions })
	}
	return wanted
}

// rebalance divides the slots among the members that can work. Before a change of the layout, none can.
func (g *Group) rebalance() {
	var able []Member
	if g.Next == nil {
		able = slices.DeleteFunc(slices.Clone(g.Members), g.Differs)
	}
	g.Assigned = assign(g.Assigned, able)
}

// plan returns the group on its way to a layout, which can be the one that it has. find can be nil.
func (gs *Groups) plan(s State, g Group, next Layout, find FindStart) (Group, error) {
	switch {
	case next.equal(g.layout()):
		g.Next = nil
	case g.Next != nil && next.equal(*g.Next): // already planned
	default:
		_, slots, err := s.WithSlots(g.Name)
		if err != nil {
			return Group{}, err
		}
		if err := g.prepareWatermarks(slots, next, find, gs.o.Uptime()); err != nil {
			return Group{}, err
		}
		g.Next = &next
	}

	g.rebalance()
	return g, nil
}

// awaitRelease waits until no slot of a group has an owner, or the owners have used up their timeouts since a moment.
// It returns false if ctx ends first.
func (gs *Groups) awaitRelease(ctx context.Context, g Group, since time.Time) bool {
	for number := 0; number < g.Slots(); {
		slot, _ := gs.State().Slot(g.Name, number) // changeLayout reports the error
		if owner, owned := g.Owner(slot); !owned || time.Since(since) >= owner.Timeout {
			number++
		} else if !wait.Sleep(ctx, releasePoll) {
			return false
		}
	}
	return true
}

// changeLayout gives a group its next layout, if it has one. It first ends the leases that are left, because their
// commits could hold up the change for ever.
func (gs *Groups) changeLayout(ctx context.Context, write Write, name string) error {
	for again := true; again; {
		err := gs.changeMembers(ctx, write, queue{group: name}, func(s State) (registers.Change, error) {
			again = false
			g, slots, err := s.WithSlots(name)
			if err != nil || g.Next == nil {
				return registers.Change{}, err
			}

			// A new generation ends all leases. If any was still valid, store only that, and read the final positions next.
			again = slices.ContainsFunc(slots, func(slot Slot) bool { return g.honors(slot, slot.Lease) })
			g.Generation++
			if again {
				return registers.Change{Writes: []message.Write{g.write()}}, nil
			}
			return registers.Change{Writes: gs.layoutWrites(g, slots)}, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// layoutWrites returns the writes that replace the layout with g.Next. No slot may have a valid lease, so none can
// commit without a change of the group.
func (gs *Groups) layoutWrites(g Group, slots []Slot) []message.Write {
	next := *g.Next
	g.raiseWatermark(slots, gs.o.Uptime())
	g.Filters, g.KeyLevels, g.Next = next.Filters, next.KeyLevels, nil
	g.Assigned = make([]string, next.Slots)
	g.rebalance()

	writes := []message.Write{g.write()}
	writes = append(writes, gs.resetSlots(g, g.startAfter(slots))...)
	for number := next.Slots; number < len(slots); number++ {
		writes = append(writes, deleteSlot(g.Name, number)...)
	}
	return writes
}
