package admin

import (
	"context"
	"crypto/rand"
	"time"

	"chorale/api"
)

// RetentionPolicy deletes the oldest messages that exceed one of its limits. 0 means no limit.
type RetentionPolicy struct {
	// Filter is ** for the whole stream, a/b/** for a subtree, or a/b for a topic. A size limit for ** deletes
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

// Retention returns the retention policies that concern the client's token, and what they have deleted.
func (a *Admin) Retention(ctx context.Context) (*api.GetRetentionResponse, error) {
	return a.stub.GetRetention(ctx, &api.GetRetentionRequest{})
}

// PolicyOf returns the policy of a filter in an answer of Retention. It has no limits if there is none.
func PolicyOf(all *api.GetRetentionResponse, filter string) RetentionPolicy {
	for _, p := range all.GetPolicies() {
		if p.Filter == filter {
			return RetentionPolicy{Filter: filter, MaxAge: p.MaxAge.AsDuration(), MaxBytes: p.MaxBytes, KeepLast: p.KeepLast}
		}
	}
	return RetentionPolicy{Filter: filter}
}

// SetRetention replaces the policy with the same filter. A policy without limits removes it. The policies of other
// filters stay. The error is ErrDenied if the change would loosen a policy that a wider administrator has set.
//
// Messages beyond the limits are deleted at once and cannot be restored. If the call ends without an answer, the change
// can still take effect, but never after a newer change of the same filter.
//
// A policy is refused with ErrInvalid if a wider one would delete what it keeps, or if it would do that to a narrower
// one. A warning says that the call has probably missed its target: no topic matches, or there was no policy to remove.
func (a *Admin) SetRetention(ctx context.Context, p RetentionPolicy) (warning string, err error) {
	return a.UpdateRetention(ctx, p.Filter, func(old *RetentionPolicy) { *old = p })
}

// UpdateRetention is like SetRetention, but lets change edit the filter's current policy, which has no limits if there
// is none. If somebody else changes the policy meanwhile, it calls change again with their policy.
func (a *Admin) UpdateRetention(
	ctx context.Context, filter string, change func(*RetentionPolicy),
) (warning string, err error) {
	// A timed-out attempt can still arrive, and must not undo a newer change. With the ID, the cluster makes the
	// change only once. With the version, it refuses the request if the filter's policy has changed since.
	id := rand.Text()
	for {
		now, err := a.Retention(ctx)
		if err != nil {
			return "", err
		}
		p := PolicyOf(now, filter)
		change(&p)
		q := &api.SetRetentionRequest{Policy: p.encode(), ChangeId: id, Version: now.Version}

		// If another change came in between, this one is the newer one: its caller is still waiting.
		if r, err := a.stub.SetRetention(ctx, q); api.Reason(err) != api.ReasonPolicyChanged {
			return r.GetWarning(), err
		}
	}
}

// PreviewRetention returns what a policy would delete right after it is set.
func (a *Admin) PreviewRetention(ctx context.Context, p RetentionPolicy) (*api.PreviewRetentionResponse, error) {
	return a.stub.PreviewRetention(ctx, &api.PreviewRetentionRequest{Policy: p.encode()})
}
