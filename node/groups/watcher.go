package groups

import (
	"context"
	"fmt"
	"time"

	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/raftfsm"
)

// retryWait is the pause after a lease couldn't be written.
const retryWait = 200 * time.Millisecond

// slotWatcher acts for a member on one slot: it takes the lease, asks the member to renew or release it, and ends the
// membership if the member blocks the slot. It runs on the member's node.
//
// The problem: a rebalance moves a slot to another member, but the former owner may still be working on it. No node can
// tell a dead member from one that is paused, and will wake up and commit.
//
// The rule: the assignment only says who should have a slot. To commit, a member needs a lease, which is a number in
// the slot's register. The assigned member takes a higher one once the owner has released the slot, has left, or has
// used up its timeout. A commit is stored only if its lease is still the newest. So clocks decide when a slot moves,
// but never whether a commit is valid.
//
// For example, A has lease 40 at seq 100. It handles the messages up to 120, and pauses. B is assigned the slot, waits
// for A's timeout of 10 s, takes lease 57, and continues after 100. A's late commit names lease 40, and is refused.
// Without the number, A could store outputs and move the position while B works on the same messages.
//
// The number is a fencing token, as in Martin Kleppmann's "How to do distributed locking" (2016).
type slotWatcher struct {
	m      *Membership
	number int
	lease  uint64 // the one that the member knows of, or 0
	// releasing is the last lease that the member was asked to release.
	releasing uint64

	// awaited is another member's lease that is in the way, and takeAt is when this member may override it.
	awaited uint64
	takeAt  time.Time

	// unhandledAfter, if not nil, is a seq after which the slot is known to have a message.
	unhandledAfter *uint64
	// quiet is the slot as it was when the member was last heard from, and quietSince is that time.
	quiet      Slot
	quietSince time.Time
	// renewal is the version of the last renewal that the watcher has seen.
	renewal uint64
	// evictAt is zero unless the member has been asked to renew its lease.
	evictAt time.Time
}

// run looks at the slot whenever it or the group changes. It returns when the membership must end.
func (w *slotWatcher) run(ctx context.Context) error {
	for ctx.Err() == nil {
		s := w.m.groups.State()
		g, groupChanged, err := w.m.group(s)
		if err != nil {
			return err
		}

		slot := Slot{Number: w.number}
		if w.number < g.Slots() { // otherwise it belongs to a former layout
			slot, err = s.Slot(g.Name, w.number)
		}
		if err != nil {
			return err
		}

		_, slotChanged := s.registers.Get(slotKey(g.Name, w.number))
		if w.lease == 0 && !g.assigns(w.number, w.m.ID) && slot.owner != w.m.ID {
			slotChanged = nil // the commits of other members don't matter
		}
		untilChange, cancel := until(ctx, groupChanged, slotChanged)
		err = w.step(ctx, untilChange, g, slot)
		cancel()
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

// until returns a context that also ends when one of the channels is closed.
func until(ctx context.Context, a, b <-chan struct{}) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		select {
		case <-a:
		case <-b:
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

// step takes one action, or waits until untilChange ends.
func (w *slotWatcher) step(ctx, untilChange context.Context, g Group, slot Slot) error {
	assigned := g.assigns(w.number, w.m.ID)
	owner, owned := g.Owner(slot)
	mine := owned && owner.ID == w.m.ID

	switch {
	case w.lease != 0 && (!mine || slot.Lease != w.lease):
		err := w.tell(Lost, g, slot)
		w.lease = 0
		return err
	case w.lease != 0 && !assigned && w.releasing != w.lease:
		w.releasing = w.lease
		return w.tell(Release, g, slot)
	case w.lease != 0:
		return w.checkProgress(untilChange, g, slot)
	case assigned && owned && !mine && !w.outwait(untilChange, slot.Lease, owner.Timeout):
		// The slot or the group has changed during the wait, so look again.
	case assigned:
		return w.take(ctx, g, slot)
	case mine: // a lease from an earlier session, on which the member no longer works
		slot.owner = ""
		w.write(ctx, g, slot)
	default:
		<-untilChange.Done()
	}
	return nil
}

// outwait waits until another member's lease has been in the way for that member's timeout. It returns false if ctx
// ends first.
func (w *slotWatcher) outwait(ctx context.Context, lease uint64, timeout time.Duration) bool {
	if w.awaited != lease {
		w.awaited = lease
		w.takeAt = time.Now().Add(timeout)
	}
	return !time.Now().Before(w.takeAt) || wait.Sleep(ctx, time.Until(w.takeAt))
}

// take leases the slot. The version of the registers makes a number above all earlier leases, even those of a deleted
// group with the same name: each lease is at most the version of the write that has stored it.
func (w *slotWatcher) take(ctx context.Context, g Group, slot Slot) error {
	slot.owner = w.m.ID
	slot.generation = g.Generation
	slot.committed = slot.Position.Seq
	slot.deletion = w.m.groups.lastDeletion() // first, so that AwaitLease waits for it
	slot.Lease = w.m.groups.State().registers.Version() + 1

	if !w.write(ctx, g, slot) {
		return nil
	}

	w.lease = slot.Lease
	w.unhandledAfter = nil // the filters may have changed
	return w.tell(Leased, g, slot)
}

// write stores the slot, unless it or the group has changed, and waits until this node has applied the result. After a
// failure, it pauses.
func (w *slotWatcher) write(ctx context.Context, g Group, slot Slot) (stored bool) {
	gs := w.m.groups
	write := slot.write(g.Name)
	o, err := w.m.write(ctx, []message.Entry{write.Entry(), g.unchanged().Entry()})
	if err == nil && o.Kind == raftfsm.Stored && gs.o.Registers.AwaitWrite(ctx, write) == nil {
		return true
	}

	if err != nil || o.Kind != raftfsm.ConditionFailed || gs.o.Registers.Await(ctx, o.Seq) != nil {
		wait.Sleep(ctx, retryWait)
	}
	return false
}

// checkProgress waits until ctx ends or the lease is renewed, unless the member holds up the slot. That is the case if
// the slot has unhandled messages, and the member doesn't commit although it was asked to.
func (w *slotWatcher) checkProgress(ctx context.Context, g Group, slot Slot) error {
	renewal, _ := w.m.groups.State().lastRenewal(g.Name, w.number)
	ctx, cancel := w.untilRenewal(ctx, g, renewal)
	defer cancel()

	if renewed := renewal != w.renewal; renewed || w.quiet.version != slot.version {
		// Groups.Advance and Groups.NoteWaiting also write slots. That is no sign of life from the member.
		changed := slot.Position.Seq != w.quiet.Position.Seq || slot.Moved != w.quiet.Moved
		byNode := slot.committed == w.quiet.committed && changed
		if slot.Lease == w.quiet.Lease && (renewed || !byNode) {
			w.m.lastCommit.Store(new(time.Now()))
		}
		w.renewal = renewal
		w.quiet = slot
		w.quietSince = time.Now()
		w.evictAt = time.Time{}
	}

	// After a fifth of its timeout, the member is asked to renew. It has the rest of the timeout to do so.
	patience := w.m.Timeout / 5
	if w.evictAt.IsZero() {
		if !wait.Sleep(ctx, time.Until(w.quietSince.Add(patience))) {
			return nil
		}
		// If the slot was idle, the member has only just got the message, and will probably commit without being asked.
		idleSince := time.Now()
		if !w.awaitUnhandled(ctx, g, slot) || !wait.Sleep(ctx, min(time.Since(idleSince), patience)) {
			return nil
		}
		w.evictAt = time.Now().Add(w.m.Timeout - patience)
		return w.tell(Renew, g, slot)
	}

	if !wait.Sleep(ctx, time.Until(w.evictAt)) {
		return nil
	}

	// The member may have been unable to commit because the cluster was down, or this node may have missed the commit.
	// Sync alone wouldn't tell, because reads succeed while the commit waits for slow disks.
	if w.m.groups.o.Barrier(ctx) != nil || w.m.groups.Sync(ctx) != nil {
		w.evictAt = time.Time{}
		w.quietSince = time.Now()
		return nil
	}
	current := w.m.groups.State()
	stored, _ := current.registers.Get(slotKey(g.Name, w.number))
	if newest, _ := current.lastRenewal(g.Name, w.number); newest != renewal || stored.Version != slot.version {
		return nil
	}

	// A member that works through the messages of its other slots may not even have read that it has this one.
	// With Deliver, messages and events share one stream.
	if last := w.m.lastCommit.Load(); w.m.join.Deliver && last != nil && time.Since(*last) < w.m.Timeout {
		w.evictAt = last.Add(w.m.Timeout)
		return nil
	}
	return fmt.Errorf("%w, because it made no commit for %v while slot %d had unhandled messages",
		ErrRemoved, w.m.Timeout, w.number)
}

// untilRenewal returns a context that also ends when the slot's last renewal is no longer the given one.
func (w *slotWatcher) untilRenewal(ctx context.Context, g Group, seen uint64) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		for {
			newest, changed := w.m.groups.State().lastRenewal(g.Name, w.number)
			if newest != seen || !wait.For(ctx, changed) {
				return
			}
		}
	}()
	return ctx, cancel
}

// awaitUnhandled waits until the slot has a message after its position, or can't be read. It returns false if ctx ends
// first.
func (w *slotWatcher) awaitUnhandled(ctx context.Context, g Group, slot Slot) bool {
	if w.unhandledAfter != nil && *w.unhandledAfter == slot.Position.Seq {
		return true
	}
	if w.m.join.AwaitMessage(ctx, g, w.number, slot.Position) != nil {
		return wait.Sleep(ctx, w.m.Timeout/5) // assume a message, or a member that is paused could keep the slot forever
	}
	w.unhandledAfter = new(slot.Position.Seq)
	return true
}

// tell queues an event about w.lease.
func (w *slotWatcher) tell(kind EventKind, g Group, slot Slot) error {
	return w.m.tell(Event{Kind: kind, Lease: w.lease, Group: g, Slot: slot})
}
