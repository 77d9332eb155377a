package service

import (
	"cmp"
	"context"
	"fmt"

	"chorale/api"
	"chorale/internal/message"
	"chorale/node/delivery"
	"chorale/node/groups"
	"chorale/node/replica"
)

// This file lets a stuck consumer group continue. A blocker is what a slot can't get past, such as a message whose
// handler fails, or a gap that retention has left. PreviewSkip describes it. SkipInGroup needs the seq from that
// preview, so it skips only what the user has seen.

func (s *Caller) previewSkip(ctx context.Context, q *api.SkipRequest) (*api.SkipResponse, error) {
	if err := s.checkMayChange(q.Name); err != nil {
		return nil, err
	}

	state, err := s.currentGroups(ctx)
	if err != nil {
		return nil, err
	}
	g, slots, err := state.WithSlots(q.Name)
	if err != nil {
		return nil, err
	}
	o, err := s.findBlocker(ctx, q, g, slots)
	if err != nil {
		return nil, err
	}

	out := describeBlocker(o)
	root, err := s.letterRoot(g, o)
	if err == nil && !o.Duplicate {
		out.DeadLetterTopic = root
	} else if q.DeadLetter && !o.Duplicate {
		return nil, err
	}
	return out, nil
}

func (s *Caller) skipInGroup(ctx context.Context, q *api.SkipRequest) (*api.SkipResponse, error) {
	if err := s.checkMayChange(q.Name); err != nil {
		return nil, err
	}
	if q.Seq == 0 {
		return nil, fmt.Errorf("%w: missing seq: give the sequence number of the message to skip, which PreviewSkip returns",
			replica.ErrInvalid)
	}

	if err := s.groups.Sync(ctx); err != nil { // a gap must be passed in all slots that have reported it
		return nil, err
	}
	var root string
	find := func(g groups.Group, slots []groups.Slot) (groups.Blocker, error) {
		o, err := s.findBlocker(ctx, q, g, slots)
		if err != nil || !q.DeadLetter || o.Duplicate {
			return o, err
		}
		if root, err = s.letterRoot(g, o); err == nil {
			o.Letter, err = s.letterFor(ctx, g, o, root)
		}
		return o, err
	}
	o, outcome, err := s.groups.Skip(ctx, s.writeAtomic, q.Name, find)
	if err != nil {
		return nil, err
	}
	if err := refusedOutputs(outcome); err != nil {
		return nil, err
	}

	out := describeBlocker(o)
	if o.Letter != nil {
		out.DeadLetterTopic = root
	}
	return out, nil
}

// letterRoot returns the dead-letter topic in which the caller could keep a blocker, or why it can't be kept.
func (s *Caller) letterRoot(g groups.Group, o groups.Blocker) (string, error) {
	if o.Skip.GapThrough != 0 || o.Skip.Part != "" {
		return "", fmt.Errorf("%w: only a single message can become a dead letter, but %s is held up by a gap or a "+
			"batch: skip it without a dead letter", replica.ErrInvalid, g.Name)
	}
	if len(s.replica.State().TrimPoints().Deletions().At(o.Skip.Seq)) > 0 {
		return "", fmt.Errorf("%w: seq %d is the event of a deletion, which can't become a dead letter: "+
			"skip it without one", replica.ErrInvalid, o.Skip.Seq)
	}

	l, err := s.groups.State().Letters(g.Name)
	if err != nil {
		return "", err
	}
	if len(l.Roots) == 0 {
		return "", fmt.Errorf("%w: %s has no dead-letter topic: start a member that names one, or skip the message "+
			"without a dead letter", replica.ErrInvalid, g.Name)
	}
	root := l.Roots[len(l.Roots)-1]
	return root, checkRoot(s.token, root, g.Filters)
}

// letterFor reads the message that a blocker stands for, and returns its dead letter.
func (s *Caller) letterFor(ctx context.Context, g groups.Group, o groups.Blocker, root string) (*message.Entry, error) {
	if err := s.useRoot(ctx, g.Name, root, g.Filters); err != nil {
		return nil, err
	}

	var input *api.Delivery
	err := s.letterReader(false).Scan(ctx, g.Filters, o.Skip.Seq-1, o.Skip.Seq, func(d *api.Delivery) error {
		input = d
		return delivery.ErrEnough
	})
	if err != nil {
		return nil, err
	}
	if input == nil {
		return nil, fmt.Errorf("%w: message %d has expired or was deleted, so it can't become a dead letter: "+
			"skip it without one", replica.ErrInvalid, o.Skip.Seq)
	}

	// The input's own topic may be one to which nobody can publish.
	copied, err := batchEntry(&api.Message{Topic: root, Headers: input.Headers, Payload: input.Payload, Text: input.Text})
	copied.Topic = input.Topic
	return new(groups.NewLetter(root, g.Name, copied, input.Seq, cmp.Or(o.Reason, "an operator has skipped it"))), err
}

func describeBlocker(o groups.Blocker) *api.SkipResponse {
	out := &api.SkipResponse{Skip: o.Skip.Describe(), Topic: o.Topic, Reason: o.Reason, Duplicate: o.Duplicate}
	for _, number := range o.Slots {
		out.Slots = append(out.Slots, uint32(number))
	}
	return out
}

// findBlocker measures the group's lag, and returns the blocker that a request means. The caller must be allowed to
// read the group's topics, because the result names a topic and may quote a payload.
func (s *Caller) findBlocker(
	ctx context.Context, q *api.SkipRequest, g groups.Group, slots []groups.Slot,
) (groups.Blocker, error) {
	if err := s.mayRead(g); err != nil {
		return groups.Blocker{}, err
	}

	v, err := s.survey(ctx, true)
	if err != nil {
		return groups.Blocker{}, err
	}
	topicOf := func(seq uint64) (string, error) { return s.delivery.TopicOf(ctx, reading{s}, g.Filters, seq) }
	return v.FindBlocker(ctx, q, g, slots, v.charge(ctx, g.Filters), topicOf)
}
