package expiry

import (
	"context"
	"errors"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/segments"
)

// This file answers dry runs of retention policies, and changes nothing. It counts from the indexes of the files where
// it can, so each amount is an estimate with a lower and an upper bound.
// A Deletion here is what a policy would expire or replace, not a deletion of topics.

// Deletion describes what a policy deletes: the matching messages with seq < Before. A policy with KeepLast deletes
// only some of these messages. Before is 0 if nothing is deleted.
type Deletion struct {
	Before          uint64
	Messages, Bytes segments.Amount
	// Examined is how many bytes of messages the preview has read.
	Examined int64
}

// Preview returns what a policy for a subtree or the whole stream would delete now.
func (e *Expirer) Preview(ctx context.Context, policy retention.Rule) (d Deletion, err error) {
	e.sizes = map[subtreeRange]int64{}
	m := e.History.Manifest()
	p := e.State.Subtrees().TrimPoints
	if policy.Filter == retention.WholeStream {
		d.Before = e.oldest(raftfsm.Retention{Age: policy.Age, Bytes: policy.Bytes}, m, e.Uptime())
	} else {
		d.Before, err = e.trimPoint(ctx, policy, p, e.Uptime())
	}
	if err != nil {
		return Deletion{}, err
	}

	if policy.KeepLast > 0 {
		return e.previewKeepLast(ctx, policy, d.Before)
	}
	if d.Before <= max(m.Oldest(), p.Of(policy.Filter), 1) {
		return Deletion{}, nil
	}

	f, err := topic.ParseFilters(policy.Filter)
	if err != nil {
		return Deletion{}, err
	}
	if policy.Filter == retention.WholeStream {
		f = topic.EveryTopic()
	}
	all, err := e.count(ctx, topic.NewSelection(e.Topics, f), e.byTopic(p, 0), d.Before)
	if errors.Is(err, segments.ErrNotHere) || errors.Is(err, segments.ErrCorrupt) {
		return atMost(m, d.Before), nil // don't fail: the operator may need this policy to get rid of a lost file
	}
	if err != nil {
		return Deletion{}, err
	}

	d.Messages, d.Bytes = all.Messages, all.Bytes
	if d.Messages.High == 0 {
		return Deletion{}, nil
	}
	return d, nil
}

// previewBudget limits the bytes that previewKeepLast examines, so that it answers before the client gives up.
const previewBudget = 256 << 20

// previewKeepLast counts the messages that a KeepLast policy deletes, by reading all messages that the policy matches.
// trimSeq is the trim point that the policy's age and size limits produce. If previewKeepLast can't read
// all messages, it assumes that the policy deletes the unread ones.
func (e *Expirer) previewKeepLast(ctx context.Context, policy retention.Rule, trimSeq uint64) (d Deletion, err error) {
	// The counter reads up to c.position. It sums the messages that would go, and c.due gets each topic's new trim point.
	c := newCounter(e.Source, policy)
	end := e.History.End()
	c.before = trimSeq
	d.Examined, err = c.count(ctx, end, previewBudget)
	for _, seq := range c.due {
		d.Before = max(d.Before, seq)
	}

	var rest Deletion
	if err == nil && c.position < end {
		d.Before = end
		rest, err = e.count(ctx, topic.NewSelection(e.Topics, c.filters), e.byTopic(e.State.TrimPoints(), c.position+1),
			end+1)
	}
	if errors.Is(err, segments.ErrNotHere) || errors.Is(err, segments.ErrCorrupt) {
		most := atMost(e.History.Manifest(), end)
		most.Examined = d.Examined
		return most, nil
	}

	d.Messages = segments.Amount{
		Low: c.messages, Estimate: c.messages + rest.Messages.Estimate, High: c.messages + rest.Messages.High,
	}
	d.Bytes = segments.Amount{Low: c.bytes, Estimate: c.bytes + rest.Bytes.Estimate, High: c.bytes + rest.Bytes.High}
	return d, err
}

// atMost estimates a deletion without reading files. It counts all messages before the given seq, and adds up the
// sizes of their files.
func atMost(m segments.Manifest, before uint64) Deletion {
	messages, bytes := m.Jumps.Count(m.Oldest()-1, before-1), uint64(0)
	for _, f := range m.Files {
		if f.First < before {
			bytes += uint64(f.Bytes)
		}
	}
	return Deletion{
		Before:   before,
		Messages: segments.Amount{Estimate: messages, High: messages},
		Bytes:    segments.Amount{Estimate: bytes, High: bytes},
	}
}

// count estimates the number and size of the selected, unexpired messages before a seq.
func (e *Expirer) count(
	ctx context.Context, sel *topic.Selection, p segments.TrimPoints, before uint64,
) (left Deletion, err error) {
	err = e.History.Explain(sel, p, e.History.Oldest()-1, before-1, func(p segments.Plan) error {
		left.Messages, left.Bytes = left.Messages.Plus(p.Messages), left.Bytes.Plus(p.Bytes)
		return ctx.Err()
	})
	return left, err
}
