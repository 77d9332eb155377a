package client

import (
	"context"
	"strings"
	"time"

	"chorale/api"

	"google.golang.org/grpc"
)

// Failure says why a slot is blocked.
type Failure struct {
	// Seq is that of the message, or of the deletion's event. For a gap, it is the seq after the position at which the
	// subscription has stopped.
	Seq uint64
	// Topic and Reason are shown only to tokens that may subscribe to the group's filters. The cluster keeps the first
	// 300 bytes of Reason. If Reason quotes the message, set Topic: only then does an erasure of the message remove it.
	Topic, Reason string
	Gap           bool
	// Part is empty, or "batch" if a call of ConsumeBatches hangs. The bad message is then unknown, so a Skip with that
	// part skips nothing. It makes the handler get the messages one by one.
	Part string
	// Since is when it was first reported. Lease.Fail ignores it.
	Since time.Time
}

func newFailure(f *api.Failure) *Failure {
	if f == nil {
		return nil
	}
	return &Failure{Seq: f.Seq, Topic: f.Topic, Reason: f.Reason, Gap: f.Gap, Part: f.Part, Since: f.Since.AsTime()}
}

// Fail tells operators that the slot is blocked. Then keep trying, or wait for the end of the lease, which a skip
// causes. The report outlasts the lease. It ends when a commit moves the position to its seq or beyond, with a skip or
// a seek, or when you pass the zero Failure. Fail has the errors of Commit, and can be called concurrently with it.
func (c *Lease) Fail(ctx context.Context, f Failure) error {
	reason := strings.ToValidUTF8(f.Reason[:min(len(f.Reason), api.MaxReasonBytes)], "?")
	return c.call(ctx, &api.CommitRequest{
		Failure: &api.Failure{Seq: f.Seq, Topic: f.Topic, Reason: reason, Gap: f.Gap, Part: f.Part},
	})
}

// Skip is a message, a deletion's event or a gap that a group passes without handling it. An operator skips it to
// unblock a slot. Lease.Subscribe leaves it out. Experimental.
type Skip struct {
	// Seq and Part are as in Failure.
	Seq  uint64
	Part string
	// GapThrough is 0 unless this is a gap. The group then accepts all gaps whose Gap.Last is at most this seq.
	GapThrough uint64
	// End is where the stream ended at the time of the skip.
	End uint64
	// DeadLetter makes Client.Skip keep the message in the group's dead-letter topic, so that it can be retried.
	DeadLetter bool
}

func newSkip(s *api.Skip) Skip {
	return Skip{Seq: s.GetSeq(), Part: s.GetPart(), GapThrough: s.GetGapThrough(), End: s.GetEndSeq()}
}

// Skipped describes what a skip passes. Experimental.
type Skipped struct {
	Skip
	// Slots are those that it holds up. A message is in one slot, but a gap can be in several.
	Slots []int
	// Topic and Reason can be empty. See Failure.
	Topic, Reason string
	// Duplicate means that an earlier call has skipped it.
	Duplicate bool
	// DeadLetterTopic is where a skip has kept the message, or after a preview where it could. It can be empty.
	DeadLetterTopic string
}

// PreviewSkip says what skipping a seq would do, and changes nothing. If seq is 0, it finds the oldest thing that holds
// up a slot. If there is nothing to skip, the error is ErrRefused. Experimental.
func (c *Client) PreviewSkip(ctx context.Context, group string, seq uint64) (Skipped, error) {
	return c.askSkip(ctx, api.GroupsClient.PreviewSkip, &api.SkipRequest{Name: group, Seq: seq})
}

// Skip lets a group continue without one message or gap. Pass the Skip of a preview, or one with only a
// Seq. It ends the leases of the affected slots, and leaves the others alone. It is safe to repeat. Experimental.
func (c *Client) Skip(ctx context.Context, group string, s Skip) (Skipped, error) {
	// Find out first which failure is meant. Otherwise a retry could skip the next one at the same seq, such as the first
	// message of a batch that the first attempt has only split up.
	if keep := s.DeadLetter; s == (Skip{Seq: s.Seq, DeadLetter: keep}) && s.Seq != 0 {
		preview, err := c.PreviewSkip(ctx, group, s.Seq)
		if err != nil {
			return Skipped{}, err
		}
		s = preview.Skip
		s.DeadLetter = keep
	}

	q := &api.SkipRequest{Name: group, Seq: s.Seq, Gap: s.GapThrough != 0, Part: &s.Part, DeadLetter: s.DeadLetter}
	return c.askSkip(ctx, api.GroupsClient.SkipInGroup, q)
}

func (c *Client) askSkip(
	ctx context.Context,
	method func(api.GroupsClient, context.Context, *api.SkipRequest, ...grpc.CallOption) (*api.SkipResponse, error),
	q *api.SkipRequest,
) (Skipped, error) {
	if err := checkGroupName(q.Name); err != nil {
		return Skipped{}, err
	}
	r, err := method(c.groups(), ctx, q)
	if err != nil {
		return Skipped{}, err
	}

	out := Skipped{Skip: newSkip(r.Skip), Topic: r.Topic, Reason: r.Reason, Duplicate: r.Duplicate}
	out.DeadLetterTopic = r.DeadLetterTopic
	for _, number := range r.Slots {
		out.Slots = append(out.Slots, int(number))
	}
	return out, nil
}
