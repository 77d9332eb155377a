package admin

import (
	"context"
	"math"

	"chorale/api"
)

// NoLimit is the value with which Admin.SetQuota removes one limit of a Quota.
// 0 can't say that, because it leaves a limit unchanged.
const NoLimit uint64 = math.MaxUint64

// Quota limits a token with its descendants, or a subtree. Topics and StoredBytes apply to the cluster,
// and the other limits to each node. A limit of 0 isn't set.
type Quota struct {
	// Set one of these three. Token is the name of a token, and Subtree is a filter such as a/b/**. Default is the
	// quota that a token begins with if an operator creates it, unless it administers **.
	Token   string
	Subtree string
	Default bool

	MessagesPerSecond  uint64
	BytesPerSecond     uint64
	ReadBytesPerSecond uint64 // includes what a node reads from its files but doesn't send
	Subscriptions      uint64
	Topics             uint64 // for subtrees only
	// StoredBytes limits the size of the records that retention hasn't deleted. For a token, it counts all topics that
	// the token may publish to.
	StoredBytes uint64
}

// SetQuota changes the limits that aren't 0 in q. The other limits stay. If all limits are 0, it removes the quota. The
// error is ErrDenied if the change would loosen a quota that a wider administrator has set.
// So a tenant can't lift what an operator has imposed.
//
// A warning says that the call has probably missed its target: no topic matches, or there was no quota to remove.
func (a *Admin) SetQuota(ctx context.Context, q Quota) (warning string, err error) {
	change := &api.Quota{Token: q.Token, Subtree: q.Subtree, Default: q.Default}
	limit := func(field string, value uint64) uint64 {
		if value == NoLimit {
			change.Remove = append(change.Remove, field)
			return 0
		}
		return value
	}

	change.MessagesPerSecond = limit("messages_per_second", q.MessagesPerSecond)
	change.BytesPerSecond = limit("bytes_per_second", q.BytesPerSecond)
	change.ReadBytesPerSecond = limit("read_bytes_per_second", q.ReadBytesPerSecond)
	change.Subscriptions = limit("subscriptions", q.Subscriptions)
	change.Topics = limit("topics", q.Topics)
	change.StoredBytes = limit("stored_bytes", q.StoredBytes)

	r, err := a.stub.SetQuota(ctx, change)
	return r.GetWarning(), err
}

// Quotas returns the quotas that apply to the client's token, and those that it can change.
func (a *Admin) Quotas(ctx context.Context) (*api.ListQuotasResponse, error) {
	return a.stub.ListQuotas(ctx, &api.ListQuotasRequest{})
}
