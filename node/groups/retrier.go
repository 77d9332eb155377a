package groups

import (
	"context"
	"slices"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/wait"
	"chorale/node/admission/budget"

	"github.com/hashicorp/go-hclog"
)

// retryCheck is how often a node looks for the next dead letter while a retry makes no progress. The letter may have
// been deleted, or its slot may have a new owner.
const retryCheck = time.Second

// Retrier offers a member the dead letters that are due. The whole group retries one letter at a time, oldest first. So
// the progress is one seq, whatever happens to the slots.
//
// A letter is due once an operator has asked for its retry: all up to the seq DueThrough, and those listed in Due. It
// is closed when it needs no more handling. The member's commit does that.
type Retrier struct {
	Offers chan *api.Retry

	groups        *Groups
	open          func(State, string) (Mailbox, error)
	group, member string
	told          sync.Map // by the number of a slot, the newest lease that the member knows

	letter, lease uint64 // of the last offer
}

// Retrier returns the retrier of a member that has joined. The function opens a mailbox with the member's rights.
func (gs *Groups) Retrier(j Join, member string, open func(s State, group string) (Mailbox, error)) *Retrier {
	r := &Retrier{Offers: make(chan *api.Retry), groups: gs, open: open, group: j.Group, member: member}
	for number, lease := range j.Leases {
		r.Told(number, lease)
	}
	return r
}

// Told notes that the member knows a lease.
func (r *Retrier) Told(slot int, lease uint64) { r.told.Store(slot, lease) }

// Run returns when ctx ends. It sleeps while no letter is due. An offer counts toward the member's call.
func (r *Retrier) Run(ctx context.Context, call *budget.Call, log hclog.Logger) error {
	for ctx.Err() == nil {
		state := r.groups.State()
		var again <-chan time.Time
		l, err := state.Letters(r.group)
		if err == nil && l.Retrying() {
			if err := r.step(ctx, call, state); err != nil && ctx.Err() == nil {
				log.Debug("can't retry a dead letter yet", "group", r.group, "error", err)
			}
			again = time.After(retryCheck)
		}

		// Until the register exists, a write to any other one can close its channel. Without this pause, each commit of
		// each group would wake all members.
		if l.version == 0 {
			wait.Sleep(ctx, retryCheck)
		}
		select {
		case <-state.lettersChanged(r.group):
		case <-again:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

// step offers the next letter if it is for this member. If there is none, it ends the retry.
func (r *Retrier) step(ctx context.Context, call *budget.Call, state State) error {
	b, err := r.open(state, r.group)
	if err != nil || !slices.Contains(b.Group.Assigned, r.member) {
		return err
	}

	l, err := b.nextDue(ctx)
	if err != nil {
		return err
	}
	if l == nil { // any that have expired still count, so that an operator sees the loss
		return b.change(ctx, func(all *Letters) {
			all.close(Selection{Seq: b.DueThrough})
			for _, id := range b.Due {
				all.close(Selection{Seq: id, Only: true})
			}
		})
	}
	// The retry stops before a letter that no member would get, because the commit of a later one would close it.
	if l.Input.Topic == "" || !b.reads(l) {
		return b.change(ctx, func(all *Letters) { all.postpone(l.Id) })
	}

	// Only the owner of the letter's slot gets the offer, and only once per lease.
	slot, err := b.slotOf(state, l)
	if known, _ := r.told.Load(slot.Number); err != nil || known != slot.Lease {
		return err
	}
	if l.Id == r.letter && slot.Lease == r.lease {
		return nil
	}

	// Prefer the original message, if the stream still has it. The copy lacks its time and publisher.
	if err := b.restore(ctx, l); err != nil {
		return err
	}
	offer := &api.Retry{Slot: uint32(slot.Number), Lease: slot.Lease, Letter: l.Id, Input: l.Input}
	return call.While(budget.Size(offer), func() error {
		select {
		case r.Offers <- offer:
			r.letter, r.lease = l.Id, slot.Lease
		case <-ctx.Done():
		}
		return nil
	})
}
