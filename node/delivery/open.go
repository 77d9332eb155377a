package delivery

import (
	"context"
	"fmt"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/retention"
	"chorale/internal/verify"
	"chorale/node/admission"
	"chorale/node/admission/budget"
	"chorale/node/admission/quota"
	"chorale/node/monitor"
	"chorale/node/recovery/subscription"
	"chorale/node/replica"
)

// This file opens a subscription. It checks rights and quotas, translates the request for package subscription, and
// sends the first frame, which tells the client where the read starts. Then sender.run delivers the messages.

// Subscribe sends the frames of a subscription until it ends. A frame is valid until send returns.
func (n *Node) Subscribe(ctx context.Context, c Client, q *api.SubscribeRequest, send func(*api.Frame) error) error {
	return n.frames(ctx, c, q, manner{patience: waitsLong}, packingFrames(q, send))
}

// frames is like Subscribe, but packs nothing. With q.AcceptPacked, its frames can have stubs.
func (n *Node) frames(
	ctx context.Context, c Client, q *api.SubscribeRequest, m manner, send func(*api.Frame) error,
) error {
	ctx, cancel := n.whileAlive(ctx)
	defer cancel()

	metered, err := n.BeginRead(ctx, c, q.Filters)
	if err != nil {
		return err
	}
	defer metered.Release()
	metered.manner = m
	return n.subscribe(ctx, metered, q, send)
}

// whileAlive returns a context that also ends when the node shuts down.
func (n *Node) whileAlive(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(n.Life, cancel)
	return ctx, func() { stop(); cancel() }
}

// subscribe is Subscribe, for a read that has begun.
func (n *Node) subscribe(
	ctx context.Context, metered *MeteredRead, q *api.SubscribeRequest, send func(*api.Frame) error,
) (err error) {
	d := sender{
		node: n, metered: metered, out: send, limit: batchBytes(q.MaxBatchBytes), maxKeepAliveMillis: q.MaxKeepAliveMillis,
	}
	d.call = metered.call
	d.search, err = metered.openSearch(ctx, q)
	if err != nil {
		return err
	}
	defer d.search.close(d.call)
	defer func() { d.call.Release(d.charged) }()

	endAtRequest := n.Replica.State().End()
	sub, err := n.Open(ctx, metered, q, d.queued.Load)
	if err != nil {
		return err
	}
	d.pacer = pacer{metered: metered, sub: sub}
	defer d.pacer.close()
	n.Metrics.Subscriptions.Add(1)
	defer n.Metrics.Subscriptions.Add(-1)

	d.sub = sub
	d.live = n.Admission.NewLiveTask(metered.Tenant())
	// The first read has no filter index yet. So it is only sure to be short if it begins near its end.
	d.behind = sub.After+fewMessages < min(endAtRequest, d.end()) || sub.FindingValues()
	if d.search != nil {
		d.search.caughtUp = d.end()
	}
	d.named = newNamedTopics(q, max(sub.After, sub.Latest))
	d.allowStale = q.AllowStale
	defer d.setRecovering(false)

	opened := n.opened(sub)
	if metered.token.User() != "" {
		opened.NodeId = ""
	}
	opened.Watermarks, err = metered.client.Watermarks(ctx, q.Slot)
	if err != nil {
		return err
	}
	watermarksBytes := sizeOfWatermarks(opened.Watermarks)
	defer d.call.Release(watermarksBytes)
	if err := d.call.ChargeMemory(watermarksBytes); err != nil {
		return err
	}

	d.progress = n.watchProgress(metered, q, sub, opened)
	defer n.Subscriptions.Remove(d.progress)
	d.noteSent(sub.After)
	d.slotWait = newSlotWait(ctx, metered.client, q.Slot, sub.After)
	defer d.slotWait.close()

	if q.WantsLatest() {
		opened.LatestSeq = &sub.Latest
	}
	if q.Since != nil {
		opened.SinceSeq = &sub.Since
	}
	if q.ReportLive {
		opened.LiveSeq = new(sub.Live)
	}
	trimPoints := sub.AllTrimPoints
	if verify.WantsHistory(q) { // even the first position pins the starts, so the list must never be empty
		trimPoints = append(slices.Clip(n.Replica.State().TrimPoints().List()),
			retention.TrimPoint{Filter: retention.WholeStream, Seq: sub.Oldest})
	}
	first := &api.Frame{
		Opened:          opened,
		KeepAliveMillis: d.keepAliveMillis,
		TipSeq:          n.Replica.State().End(),
		Stale:           sub.Stale || d.stale(),
		Epoch:           sub.Epoch(sub.After),
		LastDeletion:    sub.LastDeletion(),
		TrimPoints:      TrimPoints(metered.token, trimPoints, 0),
	}
	if err := send(first); err != nil {
		return err
	}
	return d.run(ctx)
}

// Open opens the subscription of a metered read. The caller must close it. The function queued reports whether the
// read is waiting for a permit, and so may keep its loaded messages. It may be nil.
func (n *Node) Open(
	ctx context.Context, metered *MeteredRead, q *api.SubscribeRequest, queued func() bool,
) (*subscription.Subscription, error) {
	if err := api.CheckSubscriptionName(q.Name); err != nil {
		return nil, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	metered.usage = metered.usage.ForSubscription(q.Name)
	if err := n.Readable(q.AllowStale); err != nil {
		return nil, err
	}

	// Opening needs a permit, so that a crowd can't take all processors. Its class goes before the recoveries.
	if !metered.started {
		if err := budget.Await(ctx, metered.newTask(admission.Start).Acquire); err != nil {
			return nil, err
		}
		metered.started = true
	}

	owner := metered.owner(ctx)
	owner.Queued = queued
	owner.TakesBlocks = metered.takesBlocks(q)
	at := q.StartPosition()
	r := subscription.Request{
		Filters:       q.Filters,
		Slot:          verify.SlotOf(q),
		UntilTip:      q.UntilTip,
		Until:         q.UntilSeq,
		End:           momentOf(q.Until),
		Since:         momentOf(q.Since),
		Now:           n.Replica.Clock().Time(),
		Latest:        at.LatestSeq,
		FindLive:      q.ReportLive,
		AllowStale:    q.AllowStale,
		TrimVersion:   at.TrimVersion,
		AllTrimPoints: at.AllTrimPoints,
		LastDeletion:  at.LastDeletion,
		StopAtDeleted: q.StopAtDeleted,
		HistoryEnd:    at.HistorySeq,
		Epoch:         at.Epoch,
		Owner:         owner,
		StoreDeadline: time.Now().Add(quota.LongWait),
		BeginLookup:   func() (func(int64), error) { return metered.BeginLookup(ctx) },
	}
	if group := q.Slot.GetGroup(); group != "" {
		r.Sharing = metered.sharedScan(readers{group: group}, r.Slot.Count, batchBytes(q.MaxBatchBytes))
		r.Sharing.Committed = func() uint64 { return metered.client.SlotCommitted(q.Slot) }
	}

	switch start := q.Start.(type) {
	case *api.SubscribeRequest_AfterSeq, *api.SubscribeRequest_Resume:
		r.After = at.Seq
		r.Resumes = q.GetResume() != nil
	case *api.SubscribeRequest_FromTime:
		// A FromTime of 0 would mean that there is no start time.
		r.FromTime = max(api.StartNanos(start.FromTime), 1)
	case *api.SubscribeRequest_FromTip:
		r.FromTip = start.FromTip
	case *api.SubscribeRequest_FromLatest:
		r.FromLatest = start.FromLatest
	case *api.SubscribeRequest_FromLast:
		r.Last = start.FromLast
		r.FromTip = start.FromLast == 0
	default:
		r.FromOldest = true
	}

	if at.ClusterId != "" {
		if err := r.Cluster.UnmarshalText([]byte(at.ClusterId)); err != nil {
			return nil, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
		}
	}
	return n.Replica.Stream().Subscribe(ctx, r)
}

// momentOf converts a moment, which may be nil.
func momentOf(m *api.Moment) *subscription.Moment {
	if m == nil {
		return nil
	}
	switch at := m.At.(type) {
	case *api.Moment_Seq:
		return &subscription.Moment{Seq: &at.Seq}
	case *api.Moment_Time:
		return &subscription.Moment{Time: new(at.Time.AsTime())}
	}
	return &subscription.Moment{}
}

// opened describes where a subscription begins and ends.
func (n *Node) opened(sub *subscription.Subscription) *api.Opened {
	return &api.Opened{
		ClusterId: n.Cluster(),
		NodeId:    string(n.Replica.ID()),
		Filters:   sub.Filters,
		AfterSeq:  sub.After,
		UntilSeq:  sub.Until,
		OldestSeq: sub.Oldest,
		Jumps:     n.Jumps(),
	}
}

// Jumps returns the jumps of the stream.
func (n *Node) Jumps() (out []*api.Jump) {
	for _, j := range n.Replica.State().Jumps() {
		out = append(out, &api.Jump{AfterSeq: j.After, LastSeq: j.Last})
	}
	return out
}

// watchProgress adds a subscription to those that ListSubscriptions reports. The caller must remove it. If the client
// will report what it has handled, watchProgress adds to "opened" what the client needs for that.
func (n *Node) watchProgress(
	metered *MeteredRead, q *api.SubscribeRequest, sub *subscription.Subscription, opened *api.Opened,
) *monitor.Subscription {
	who, address := metered.client.Name()
	m := &monitor.Subscription{
		Identity: metered.token.Identity(), Request: q, Client: who, Address: address, Filters: sub.Filters,
		Opened: time.Now(), Until: sub.Until, Reports: q.ReportHandled, InSlot: q.Slot != nil,
	}
	m.Sent(0, sub.After)
	m.Jumps = n.Replica.State().Jumps()

	id, interval := n.Subscriptions.Add(m, n.Replica.State().End())
	if q.ReportHandled {
		opened.SubscriptionId = new(fmt.Sprintf("%d.%s", id, n.Replica.ID()))
		opened.ReportEvery = api.Duration(interval)
	}
	return m
}
