package expiry

import (
	"context"
	"errors"
	"maps"
	"slices"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/segments"
)

// This file answers dry runs of retention policies, and changes nothing. It counts from the indexes of the files where
// it can, so each amount is an estimate with a lower and an upper bound.

// Preview describes what a policy would delete: the matching messages with seq < Before. A policy with KeepLast deletes
// only some of these messages. Before is 0 if nothing is deleted.
type Preview struct {
	Before          uint64
	Messages, Bytes segments.Amount
	// Examined is how many bytes of messages the preview has read.
	Examined int64

	// These are the trim points that the policy would set, for PreviewRelief. Both are unset if they are unknown.
	trimPoint   uint64 // of the limits on age and size; an estimate if it is below Before, and KeepLast is 0
	topicPoints []retention.TopicPoint
}

// Preview returns what a policy for a subtree or the whole stream would delete now.
func (e *Expirer) Preview(ctx context.Context, policy retention.Rule) (d Preview, err error) {
	m := e.History.Manifest()
	p := e.State.TrimPoints()
	if d, err = e.previewTrimPoint(ctx, policy, m); err != nil {
		return Preview{}, err
	}

	if policy.KeepLast > 0 {
		return e.previewKeepLast(ctx, policy, d)
	}
	nothing := Preview{Examined: d.Examined}
	if d.Before <= max(m.Oldest(), p.Of(policy.Filter), 1) {
		return nothing, nil
	}

	f, err := topic.ParseFilters(policy.Filter)
	if err != nil {
		return nothing, err
	}
	if policy.Filter == retention.WholeStream {
		f = topic.EveryTopic()
	}
	most, err := e.count(ctx, topic.NewSelection(e.Topics, f), e.byTopic(p, 0), d.Before)
	if errors.Is(err, segments.ErrNotHere) || errors.Is(err, segments.ErrCorrupt) {
		return atMost(m, d.Before), nil // don't fail: the operator may need this policy to get rid of a lost file
	}
	if err != nil || most.Messages.High == 0 {
		return nothing, err
	}
	d.Messages, d.Bytes = most.Messages, most.Bytes

	if isEstimate := d.trimPoint < d.Before; isEstimate {
		likely, err := e.count(ctx, topic.NewSelection(e.Topics, f), e.byTopic(p, 0), d.trimPoint)
		d.Messages.Low, d.Messages.Estimate = 0, likely.Messages.Estimate
		d.Bytes.Low, d.Bytes.Estimate = 0, likely.Bytes.Estimate
		return d, err
	}
	return d, nil
}

// previewTrimPoint finds the trim point of a policy's limits on age and size. If the size limit needs more reading than
// previewBudget allows, Preview.Before is the highest trim point that is possible.
func (e *Expirer) previewTrimPoint(
	ctx context.Context, policy retention.Rule, m segments.Manifest,
) (d Preview, err error) {
	if policy.Filter == retention.WholeStream {
		d.Before = e.oldest(raftfsm.Retention{Age: policy.Age, Bytes: policy.Bytes}, m, e.Uptime())
		d.trimPoint = d.Before
		return d, nil
	}

	if policy.Bytes > 0 && policy.KeepLast == 0 { // otherwise previewKeepLast applies the size to what is left
		t := newTally(e, policy)
		if err = t.begin(ctx, e.History.End()); err == nil {
			d.Examined, err = t.refine(ctx, previewBudget)
		}
		d.trimPoint, d.Before = t.likelyTrimPoint()
	}
	if policy.Age > 0 {
		byAge := e.State.Before(e.Uptime()-policy.Age) + 1
		d.trimPoint, d.Before = max(d.trimPoint, byAge), max(d.Before, byAge)
	}
	return d, err
}

// previewBudget limits the bytes that a preview examines for one limit, so that it answers before the client gives up.
const previewBudget = 256 << 20

// previewKeepLast counts the messages that a KeepLast policy deletes, by reading all messages that the policy matches.
// d is the result of previewTrimPoint. If previewKeepLast can't read all messages, it assumes that the policy deletes
// the unread ones.
func (e *Expirer) previewKeepLast(ctx context.Context, policy retention.Rule, d Preview) (Preview, error) {
	// The counter reads up to c.position. It sums the messages that would go, and c.due gets each topic's new trim point.
	c := newCounter(e.Source, policy)
	end := e.History.End()
	c.before, d.Before = d.Before, 0
	examined, err := c.count(ctx, end, previewBudget)
	d.Examined += examined
	if policy.Bytes > 0 {
		c.limitBytes(uint64(policy.Bytes))
	}
	for _, id := range slices.Sorted(maps.Keys(c.due)) {
		d.Before = max(d.Before, c.due[id])
		d.topicPoints = append(d.topicPoints, retention.TopicPoint{ID: id, Seq: c.due[id]})
	}

	var rest Preview
	if err == nil && c.position < end {
		d.Before, d.topicPoints, d.trimPoint = end, nil, 0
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
func atMost(m segments.Manifest, before uint64) Preview {
	messages, bytes := m.Jumps.Count(m.Oldest()-1, before-1), uint64(0)
	for _, f := range m.Files {
		if f.First < before {
			bytes += uint64(f.Bytes)
		}
	}
	return Preview{
		Before:   before,
		Messages: segments.Amount{Estimate: messages, High: messages},
		Bytes:    segments.Amount{Estimate: bytes, High: bytes},
	}
}

// count estimates the number and size of the selected, unexpired messages before a seq.
func (e *Expirer) count(
	ctx context.Context, sel *topic.Selection, p segments.TrimPoints, before uint64,
) (left Preview, err error) {
	err = e.History.Explain(sel, p, e.History.Oldest()-1, before-1, func(p segments.Plan) error {
		left.Messages, left.Bytes = left.Messages.Plus(p.Messages), left.Bytes.Plus(p.Bytes)
		return ctx.Err()
	})
	return left, err
}
