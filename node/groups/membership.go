package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/status/failure"
)

// leaveWait limits how long Close tries to remove a member. After that, Sweep does it.
const leaveWait = 2 * time.Second

// ErrRemoved means that a member is no longer in its group. It can join again.
var ErrRemoved = fmt.Errorf("%w: the member was removed from its group", failure.ErrUnavailable)

// EventKind says what a member must do about a slot. The values are those of api.SlotEvent_Kind.
type EventKind int

// The kinds of events.
const (
	Leased  EventKind = iota + 1 // the member may work on the slot
	Release                      // it must commit and give up the slot, because of a rebalance
	Renew                        // it must commit to show that it is alive
	Lost                         // the lease has ended, and can't commit any more
)

// Event tells a member about one of its leases.
type Event struct {
	Kind  EventKind
	Lease uint64
	Group Group
	Slot  Slot // as it was at the time of the event
}

// Membership is the node's side of a member. It leases the slots that are assigned to the member, and watches them.
type Membership struct {
	Member
	groups *Groups
	join   Join
	write  Write // the member's own, so that its leases count toward its quotas
	told   wait.Signal
	before uint64 // the version of the group's register that the join has replaced
	// lastCommit is when this node last saw a commit for any of the member's slots, or nil.
	// A member that is busy with some slots then isn't removed for neglecting another.
	lastCommit atomic.Pointer[time.Time]

	mu      sync.Mutex // guards the fields below
	decoded Group      // saves each slot from decoding the same register
	events  []Event
	slots   int // the most that the group has had
}

func newMembership(gs *Groups, g Group, me Member, j Join, write Write) *Membership {
	return &Membership{
		Member: me, groups: gs, join: j, told: wait.NewSignal(), slots: g.Slots(), before: g.version, write: write,
	}
}

// Told returns a channel that is ready when NextEvent may have an event.
func (m *Membership) Told() <-chan struct{} { return m.told }

// NextEvent returns what the member must be told, without waiting. The events of a slot are in order.
func (m *Membership) NextEvent() (e Event, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.events) == 0 {
		return e, false
	}

	e, m.events = m.events[0], m.events[1:]
	if len(m.events) > 0 {
		m.told.Notify()
	}
	return e, true
}

// tell queues an event.
func (m *Membership) tell(e Event) error {
	const eventsPerSlot = 8
	m.mu.Lock()
	defer m.mu.Unlock()

	m.slots = max(m.slots, e.Group.Slots(), len(m.join.Leases))
	switch limit := eventsPerSlot * m.slots; {
	case e.Kind == Renew && len(m.events) >= limit/2: // a member that reads slowly must renew without being asked
	case len(m.events) >= limit:
		return fmt.Errorf("%w, because it doesn't read its responses", ErrRemoved)
	default:
		m.events = append(m.events, e)
		m.told.Notify()
	}
	return nil
}

// Run serves the member until ctx ends, or it is no longer in the group or has blocked a slot for too long. The error
// is that of ctx, or wraps ErrRemoved, ErrNotFound or ErrFull.
func (m *Membership) Run(ctx context.Context) error {
	if err := m.awaitJoin(ctx); err != nil {
		return err
	}

	var watchers sync.WaitGroup
	defer watchers.Wait()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	var watched [topic.MaxSlots]bool
	var planned time.Time // since when the group has had a next layout
	for first := true; ; first = false {
		g, changed, err := m.group(m.groups.State())
		if err != nil {
			return err
		}

		// Each slot that concerns the member gets a goroutine, which takes the lease and queues the slot's events.
		for number := range watched {
			lease := m.join.Leases[number]
			if !watched[number] && (g.assigns(number, m.ID) || lease != 0 || (first && m.ownedBefore(g, number))) {
				watched[number] = true
				w := &slotWatcher{m: m, number: number, lease: lease}
				watchers.Go(func() { stop(w.run(ctx)) })
			}
		}

		// Next is a layout that takes effect once all slots are released. There is no coordinator, so each member tries.
		if g.Next == nil {
			planned = time.Time{}
		} else {
			planned = cmp.Or(planned, time.Now())
			if err := m.finishChange(ctx, g, changed, planned); err != nil {
				return err
			}
		}

		if !wait.For(ctx, changed) {
			return context.Cause(ctx)
		}
	}
}

// finishChange tries to give the group its next layout, until the group changes. If there is no room for the layout,
// the members that ask for it fail, so that the others can continue.
func (m *Membership) finishChange(ctx context.Context, g Group, changed <-chan struct{}, planned time.Time) error {
	unchanged, cancel := until(ctx, changed, nil)
	defer cancel()
	for m.groups.awaitRelease(unchanged, g, planned) {
		err := m.groups.changeLayout(ctx, m.write, g.Name)
		if errors.Is(err, ErrFull) && m.join.Layout.Agrees(g) != nil {
			return err
		}
		if !wait.Sleep(unchanged, retryWait) {
			break
		}
	}
	return nil
}

// awaitJoin waits until this node has applied the join.
func (m *Membership) awaitJoin(ctx context.Context) error {
	if r, _ := m.groups.State().registers.Get(groupKey(m.join.Group)); r.Version > m.before {
		return nil
	}
	return m.groups.Sync(ctx)
}

// ownedBefore reports whether a returning member still owns a slot from an earlier session.
func (m *Membership) ownedBefore(g Group, number int) bool {
	if number >= g.Slots() {
		return false
	}
	slot, err := m.groups.State().Slot(g.Name, number)
	return err == nil && slot.owner == m.ID
}

// group returns the member's group, and a channel that is closed when it changes. It fails if the member isn't in it.
func (m *Membership) group(s State) (Group, <-chan struct{}, error) {
	r, changed := s.registers.Get(groupKey(m.join.Group))
	m.mu.Lock()
	defer m.mu.Unlock()
	if r.Version != 0 && r.Version == m.decoded.version {
		return m.decoded, changed, nil
	}

	g, err := s.Group(m.join.Group)
	if errors.Is(err, ErrNotFound) {
		return Group{}, nil, fmt.Errorf("%w: %s was deleted", ErrNotFound, m.join.Group)
	} else if err != nil {
		return Group{}, nil, err
	}
	if now, _ := g.Member(m.ID); now.Session != m.Session {
		return Group{}, nil, ErrRemoved
	}

	m.decoded = g
	return g, changed, nil
}

// Close ends the membership. If leave is true, it removes the member from the group, so that its slots move at once.
// Otherwise the member has a few seconds to join again.
func (m *Membership) Close(ctx context.Context, leave bool) {
	defer m.groups.setServed(m.Session, false)
	if leave {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveWait)
		defer cancel()
		_ = m.groups.remove(ctx, m.join.Group, m.Session) // Sweep tries again
	}
}
