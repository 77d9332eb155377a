package client

import (
	"context"
	"math"

	"chorale/api"
)

// NoLimit is the value with which Admin.SetQuota removes one limit of a Quota.
const NoLimit uint64 = math.MaxUint64

// Quota limits a token with its descendants, or a subtree. Topics and StoredBytes apply to the cluster, and the other
// limits to each node. A limit of 0 isn't set.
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

	// StoredBytesUsed is how much of StoredBytes is used. It is rounded up to MiB, unless the client may read all that
	// it counts. SetQuota ignores it.
	StoredBytesUsed uint64
}

// SetQuota changes the limits that aren't 0 in q. The other limits stay. If all limits are 0, it removes the quota. The
// error is ErrDenied if the change would loosen a quota that a wider administrator has set.
func (a *Admin) SetQuota(ctx context.Context, q Quota) error {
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
	_, err := administer(ctx, a, api.AdminClient.SetQuota, change)
	return err
}

// Quotas returns the quotas that apply to the client's token, and those that it can change.
func (a *Admin) Quotas(ctx context.Context) ([]Quota, error) {
	r, err := administer(ctx, a, api.AdminClient.ListQuotas, &api.ListQuotasRequest{})
	var out []Quota
	for _, q := range r.GetQuotas() {
		out = append(out, Quota{
			Token:              q.Token,
			Subtree:            q.Subtree,
			Default:            q.Default,
			MessagesPerSecond:  q.MessagesPerSecond,
			BytesPerSecond:     q.BytesPerSecond,
			ReadBytesPerSecond: q.ReadBytesPerSecond,
			Subscriptions:      q.Subscriptions,
			Topics:             q.Topics,
			StoredBytes:        q.StoredBytes,
			StoredBytesUsed:    q.StoredBytesUsed,
		})
	}
	return out, err
}
