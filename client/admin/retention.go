package admin

import (
	"context"
	"crypto/rand"
	"time"

	"chorale/api"
	"chorale/client"
)

// RetentionPolicy deletes the oldest messages that exceed one of its limits. 0 means no limit.
type RetentionPolicy struct {
	// Filter is ** for the whole stream, a/b/** for a subtree, or a/b for a topic. A policy for the whole stream deletes
	// only entire files.
	Filter string
	MaxAge time.Duration
	// MaxBytes limits the size of the files for the whole stream, and the size of the records for other filters.
	MaxBytes uint64
	// KeepLast is how many of its newest messages each topic keeps, at most 10,000. It isn't allowed for **.
	KeepLast uint64
}

func (p RetentionPolicy) encode() *api.RetentionPolicy {
	return &api.RetentionPolicy{
		Filter: p.Filter, MaxAge: api.Duration(p.MaxAge), MaxBytes: p.MaxBytes, KeepLast: p.KeepLast,
	}
}

// Retention describes what a cluster keeps. It has only the policies and trim points that concern the client's token.
type Retention struct {
	// Policies begins with the policy of the whole stream, if there is one. The others are sorted by filter.
	Policies []RetentionPolicy
	// TrimPoints says what the policies of subtrees and topics have deleted. A trim point outlives its policy.
	TrimPoints []TrimPoint
	// OldestSeq is where the stream begins. OldestTime is the time of that message, or zero until it is in a file.
	OldestSeq  uint64
	OldestTime time.Time
	// Bytes is the size of all files.
	Bytes uint64
}

// TrimPoint says that retention has deleted the messages before Seq that match Filter.
type TrimPoint struct {
	Filter string
	Seq    uint64
	// Partial means that a policy with KeepLast has deleted only some of these messages.
	Partial bool
}

// Retention returns the retention policies and what they have deleted.
func (a *Admin) Retention(ctx context.Context) (Retention, error) {
	r, err := a.stub.GetRetention(ctx, &api.GetRetentionRequest{})
	if err != nil {
		return Retention{}, err
	}
	out := Retention{OldestSeq: r.OldestSeq, OldestTime: api.Time(r.OldestTime), Bytes: r.Bytes}
	for _, p := range r.Policies {
		out.Policies = append(out.Policies, RetentionPolicy{
			Filter: p.Filter, MaxAge: p.MaxAge.AsDuration(), MaxBytes: p.MaxBytes, KeepLast: p.KeepLast,
		})
	}
	for _, t := range r.TrimPoints {
		out.TrimPoints = append(out.TrimPoints, TrimPoint{Filter: t.Filter, Seq: t.Seq, Partial: t.Version != 0})
	}
	return out, nil
}

// SetRetention replaces the policy with the same filter. A policy without limits removes it. The policies of other
// filters stay. The error is ErrDenied if the change would loosen a policy that a wider administrator has set.
//
// Messages beyond the limits are deleted at once and cannot be restored. If the call ends without an answer, the change
// can still take effect, but never after a newer change of the same filter.
//
// A warning says that the call has probably missed its target: no topic matches, or there was no policy to remove.
func (a *Admin) SetRetention(ctx context.Context, p RetentionPolicy) (warning string, err error) {
	q := &api.SetRetentionRequest{Policy: p.encode(), ChangeId: rand.Text()}
	for {
		now, err := a.stub.GetRetention(ctx, &api.GetRetentionRequest{})
		if err != nil {
			return "", err
		}
		q.Version = now.Version
		// If another change came in between, this one is the newer one: its caller is still waiting.
		if r, err := a.stub.SetRetention(ctx, q); api.Reason(err) != api.ReasonPolicyChanged {
			return r.GetWarning(), err
		}
	}
}

// RetentionPreview says what a policy would delete.
type RetentionPreview struct {
	// BeforeSeq is the seq before which the policy would delete the matching messages. With KeepLast, it would delete
	// only some of them. BeforeSeq is 0 if the policy would delete nothing.
	BeforeSeq uint64
	Messages  client.Amount
	Bytes     client.Amount // of the encoded records, including headers
	Harms     []Harm
	// Warning, unless it is empty, says that the policy would probably miss its target: no topic matches its filter.
	Warning string
}

func newAmount(a *api.Amount) client.Amount {
	return client.Amount{Estimate: a.GetEstimate(), Low: a.GetLow(), High: a.GetHigh()}
}

// PreviewRetention returns what a policy would delete right after it is set.
func (a *Admin) PreviewRetention(ctx context.Context, p RetentionPolicy) (RetentionPreview, error) {
	r, err := a.stub.PreviewRetention(ctx, &api.PreviewRetentionRequest{Policy: p.encode()})
	if err != nil {
		return RetentionPreview{}, err
	}
	return RetentionPreview{
		BeforeSeq: r.BeforeSeq, Messages: newAmount(r.Messages), Bytes: newAmount(r.Bytes),
		Harms: newHarms(r.Harms), Warning: r.GetWarning(),
	}, nil
}
