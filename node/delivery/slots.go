package delivery

import (
	"context"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/admission/budget"
	"chorale/node/recovery"
	"chorale/node/recovery/subscription"
)

// This file reads for the slots of a consumer group. ReadSlot delivers a slot's messages to its member. AwaitMessage
// is a watcher: it delivers nothing, and only finds out whether a slot has work.

const (
	// The slots of a member share memberBatchBytes, if the node delivers their messages in the member's call.
	memberBatchBytes = 256 << 10
	// The slots of a group share aheadBytes while they catch up, but none has more than aheadBatches.
	aheadBytes, aheadBatches = 16 << 20, 2
)

// ReadSlot is like Read, for one of the slots whose messages share the call of a member. They take turns.
// The slots wait at "permits" until the others leave room for another response.
func (n *Node) ReadSlot(
	ctx context.Context, c Client, q *api.SubscribeRequest, permits *budget.Reader, send func(*api.ReadResponse) error,
) error {
	subscribe := func(ctx context.Context, q *api.SubscribeRequest, send func(*api.Frame) error) error {
		metered, err := n.BeginRead(ctx, c, q.Filters)
		if err != nil {
			return err
		}
		defer metered.Release()
		metered.reader = permits
		return n.subscribe(ctx, metered, q, send)
	}

	r := reader{node: n, client: c, send: decoding(c.Budget(), q.Text, send)}
	return r.run(ctx, subscribe, q, min(max(memberBatchBytes/int(q.Slot.Count), MinBatchBytes), readBatchBytes))
}

// WatchedSlot is what AwaitMessage waits for.
type WatchedSlot struct {
	Group     string
	Filters   []string
	Topics    topic.Slot
	Deletions bool // the group wants their events
}

// AwaitMessage returns when a slot has a message, a gap or a wanted deletion after a position. It sleeps like an idle
// subscription, but sends no positions.
func (n *Node) AwaitMessage(ctx context.Context, c Client, g WatchedSlot, after verify.Position) error {
	// Each slot builds its own set of filters.
	held, err := holdFilters(c, g.Filters)
	if err != nil {
		return err
	}
	defer held.release()

	metered := n.Allow(c, g.Filters)
	q := subscription.Request{
		Filters: g.Filters, Slot: g.Topics, After: after.Seq, Latest: after.Latest,
		Owner: metered.owner(ctx),
	}
	if found, err := n.hasRecent(ctx, q, metered); found || err != nil {
		return err
	}

	q.Sharing = metered.sharedScan(readers{group: g.Group, watchers: true}, g.Topics.Count, MinBatchBytes)
	sub, err := n.Replica.Stream().Subscribe(ctx, q)
	if err != nil {
		return err
	}
	paced := pacer{metered: metered, sub: sub}
	defer paced.close()

	for ctx.Err() == nil && sub.Wait(ctx) == nil {
		if found, err := paced.readAny(ctx); found || err != nil {
			return err
		}

		// Deleted and Forgotten report topics that have lost messages to retention. Deletions has the events.
		expired, _ := sub.Deleted()
		hasGap := len(expired)+len(sub.Forgotten()) > 0
		if hasGap || (len(sub.Deletions()) > 0 && g.Deletions) {
			return nil
		}
	}
	return ctx.Err()
}

// hasRecent reports whether a slot that lags has one of the newest messages. That saves a read of the files.
// It looks only at the last fewMessages seqs in the tip, so false proves nothing.
func (n *Node) hasRecent(ctx context.Context, q subscription.Request, metered *MeteredRead) (bool, error) {
	tip := n.Replica.Stream().Source().Tip
	end := tip.Head()
	after := max(end-min(end, fewMessages), tip.First()-1)
	if after <= max(q.After, q.Latest) || after >= end {
		return false, nil
	}

	q.After = after
	q.Latest = 0
	sub, err := n.Replica.Stream().Subscribe(ctx, q)
	if err != nil {
		return false, err
	}
	paced := pacer{metered: metered, sub: sub}
	defer paced.close()
	return paced.readAny(ctx)
}

// readers identifies the cursors that read together. They have one token, because any of them can pay for a read.
// Watchers stay apart: they start at committed positions, and would hold back the deliveries.
type readers struct {
	group    string
	token    access.ID
	watchers bool
}

// sharedScan lets a slot that reads batches of the given size catch up together with the other slots of its group.
func (a *MeteredRead) sharedScan(key readers, slots, batch int) recovery.Sharing {
	key.token = a.token.ID
	return recovery.Sharing{
		Key: key, AheadBytes: min(aheadBytes/max(slots, 1), aheadBatches*batch), Memory: a.call,
	}
}

// readAny reads the next part of the stream within the quotas, and reports whether it has a matching message.
func (p *pacer) readAny(ctx context.Context) (found bool, err error) {
	if !p.inTurn() {
		if err := p.metered.Wait(ctx, 0, ctx.Err); err != nil {
			return false, err
		}
	}
	p.begin()
	_, progress, err := p.sub.Next(ctx, nil, MinBatchBytes)
	p.charge(0)
	return progress.Count > 0, err
}
