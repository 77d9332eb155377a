package delivery

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/replica"
)

// This file has the reads that give a single answer. Most run a subscription, and keep only what they need of it.

// readForAnswer is like Read, forwards and in small batches, for a call that can't send keep-alives.
func (n *Node) readForAnswer(
	ctx context.Context, c Client, q *api.SubscribeRequest, take func(*api.ReadResponse) error,
) error {
	subscribe := func(ctx context.Context, q *api.SubscribeRequest, send func(*api.Frame) error) error {
		return n.frames(ctx, c, q, manner{patience: waitsBriefly, verifiedHere: true}, send)
	}
	r := reader{node: n, client: c, send: decoding(c.Budget(), q.Text, take)}
	return r.run(ctx, subscribe, q, MinBatchBytes)
}

// Get returns the last message of a topic, now or at a moment.
func (n *Node) Get(ctx context.Context, c Client, q *api.GetRequest) (*api.Delivery, error) {
	if q.At != nil {
		return n.getAt(ctx, c, q)
	}

	page, err := n.LoadPage(ctx, c, &api.TopicLoad{Topic: q.Topic, OnlyLast: true, AllowStale: q.AllowStale})
	if err != nil {
		return nil, err
	}

	last, _, _ := message.Split(page.Records) // the page is checked
	d := decodeRecord(last, q.Topic, q.Text)
	d.Stale = page.Stale
	return d, nil
}

func noMessage(name string, stale bool) error {
	text := fmt.Sprintf("topic %q has no messages, or all of them have expired or were deleted", name)
	if stale {
		text += "; this node has no contact with the leader, and may lack newer messages"
	}
	return &NoMessageError{Text: text}
}

// getAt handles a Get that has a moment: a seq or a time in the past. It allows gaps, to tell a value that retention
// has removed from one that never existed.
func (n *Node) getAt(ctx context.Context, c Client, q *api.GetRequest) (*api.Delivery, error) {
	if err := topic.Validate(q.Topic); err != nil {
		return nil, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}

	request := &api.SubscribeRequest{
		Filters: []string{q.Topic}, Start: &api.SubscribeRequest_FromLatest{FromLatest: true}, Until: q.At,
		Text: q.Text, AllowStale: q.AllowStale, AllowGaps: true,
	}
	var opened *api.ReadResponse
	var value *api.Delivery
	var gap *api.Expired
	err := n.readForAnswer(ctx, c, request, func(r *api.ReadResponse) error {
		if r.Opened != nil {
			opened = r
		}
		if len(r.Messages) > 0 {
			value = r.Messages[0]
		}
		if len(r.Expired) > 0 && gap == nil {
			gap = r.Expired[0]
		}
		return nil
	})

	switch {
	case err != nil:
		return nil, err
	case value != nil: // any gap is about an earlier topic with the same name
		value.Stale = opened.Stale
		value.Position = ""
		return value, nil
	}

	if err := n.checkTwins(c, q.Topic); err != nil {
		return nil, err
	}

	at := opened.Opened.UntilSeq
	if gap == nil {
		text := fmt.Sprintf("topic %q had no message as of seq %d, or was deleted", q.Topic, at)
		return nil, &NoMessageError{Text: text}
	}

	what := "is no longer kept"
	// Of forgotten topics, the cluster knows only a filter and a range of seqs.
	if gap.Forgotten {
		what = "is no longer kept, if there was one"
	}
	text := fmt.Sprintf("the last message of topic %q as of seq %d %s: choose a later moment", q.Topic, at, what)
	return nil, &NoMessageError{Text: text, Gap: new(verify.ExpiredOf(gap))}
}

// TopicOf returns the topic of the message with a seq if it matches the filters, or "".
// Skipping a group's blocker needs it.
func (n *Node) TopicOf(ctx context.Context, c Client, filters []string, seq uint64) (name string, err error) {
	q := &api.SubscribeRequest{
		Filters: filters, Start: &api.SubscribeRequest_AfterSeq{AfterSeq: seq - 1}, UntilSeq: seq, AllowGaps: true,
	}
	err = n.readForAnswer(ctx, c, q, func(r *api.ReadResponse) error {
		if len(r.Messages) > 0 && r.Messages[0].Seq == seq {
			name = r.Messages[0].Topic
		}
		if r.ScannedSeq >= seq {
			return ErrEnough
		}
		return nil
	})
	return name, UnlessEnough(err)
}

// FindStart returns the first position of a group that begins at start.
func (n *Node) FindStart(
	ctx context.Context, c Client, filters []string, start *api.GroupStart,
) (verify.Position, error) {
	q := start.Read(filters)
	q.ClusterId = n.Cluster() // a group starts exactly where it is told to, like a reader that resumes

	var text string
	err := n.readForAnswer(ctx, c, q, func(r *api.ReadResponse) error {
		text = r.Position
		return ErrEnough
	})
	if !errors.Is(err, ErrEnough) {
		return verify.Position{}, err
	}
	p, err := verify.ParsePosition(text)
	if err != nil {
		return p, err
	}

	// Fix the start at the current trim points. A message that expires later, before the group has handled it, is then a
	// gap. Otherwise a group that is stuck at its first message could lose that without a report.
	var points []retention.TrimPoint
	for _, point := range n.Replica.State().TrimPoints().List() {
		overlaps := func(filter string) bool { return topic.Overlap(filter, point.Filter) }
		if point.Filter == retention.WholeStream || slices.ContainsFunc(filters, overlaps) {
			points = append(points, point)
		}
	}
	if start.GetPosition() == "" {
		p.History.Pinned = nil // the short text may have left out subtrees
	}
	return p.PinHistory(points), nil
}

// FindStartOfAdded is like FindStart, for filters that are added to a group. Only the seq and the history of the result
// count, because the slots have one position for old and new topics.
func (n *Node) FindStartOfAdded(
	ctx context.Context, c Client, added []string, start *api.GroupStart,
) (verify.Position, error) {
	switch s := start.GetStart().(type) {
	case nil, *api.GroupStart_FromLatest: // a slot can't read the latest values of only some of its topics
		return n.findOldest(ctx, c, added)
	case *api.GroupStart_Position: // it belongs to the filters with which the group was created
		if p, err := verify.ParsePosition(s.Position); err == nil && p.Cluster == n.Cluster() {
			start = &api.GroupStart{Start: &api.GroupStart_AfterSeq{AfterSeq: p.Seq}}
		}
	}
	return n.FindStart(ctx, c, added, start)
}

// findOldest returns the position right before the oldest matching message. The slots of a group go back there, and
// pass all their old topics again. So a filter whose messages are recent must not send them to the stream's beginning.
func (n *Node) findOldest(ctx context.Context, c Client, filters []string) (verify.Position, error) {
	p, err := n.FindStart(ctx, c, filters, nil)
	if err != nil {
		return p, err
	}

	q := &api.SubscribeRequest{Filters: filters, UntilTip: true, AllowGaps: true}
	err = n.readForAnswer(ctx, c, q, func(r *api.ReadResponse) error {
		if len(r.Messages) > 0 {
			p.Seq = r.Messages[0].Seq - 1
			return ErrEnough
		}
		p.Seq = max(p.Seq, r.ScannedSeq)
		return nil
	})
	return p, UnlessEnough(err)
}
