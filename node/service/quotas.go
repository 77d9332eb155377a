package service

import (
	"context"
	"fmt"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/replica"
)

// This file sets and lists quotas, on the leader. A quota limits a token or a subtree, or is the default.

func (s *Caller) setQuota(ctx context.Context, q *api.Quota) (*api.SetQuotaResponse, error) {
	c := access.Change{Limit: &access.Limit{
		Scope: access.Scope{Token: q.Token, Subtree: q.Subtree, Default: q.Default},
		Quota: access.Quota{
			Messages: q.MessagesPerSecond, Bytes: q.BytesPerSecond, ReadBytes: q.ReadBytesPerSecond,
			Subscriptions: q.Subscriptions, Topics: q.Topics, StoredBytes: q.StoredBytes,
		},
	}}

	// c.Remove is a mask: a field that isn't 0 removes that limit.
	r := &c.Remove
	limits := map[string]*uint64{
		"messages_per_second": &r.Messages, "bytes_per_second": &r.Bytes, "read_bytes_per_second": &r.ReadBytes,
		"subscriptions": &r.Subscriptions, "topics": &r.Topics, "stored_bytes": &r.StoredBytes,
	}
	for _, name := range q.Remove {
		if limits[name] == nil {
			return nil, fmt.Errorf("%w: can't remove the limit %.40q: want the name of a field, such as stored_bytes",
				replica.ErrInvalid, name)
		}
		*limits[name] = 1
	}

	if err := s.checkQuotaSpelling(*c.Limit); err != nil {
		return nil, err
	}

	// The warning says that the request has probably missed its target. It depends on the quotas before the change.
	warning := s.quotaWarning(c)
	if err := s.changeAccess(ctx, c); err != nil {
		return nil, err
	}
	return &api.SetQuotaResponse{Warning: warning}, nil
}

func (s *Caller) listQuotas(ctx context.Context, _ *api.ListQuotasRequest) (*api.ListQuotasResponse, error) {
	// This fails on a follower, which then forwards the call. So the list has all acknowledged changes.
	if err := s.replica.Raft().ConfirmRead(ctx); err != nil {
		return nil, err
	}
	return &api.ListQuotasResponse{Quotas: s.quotas()}, nil
}

// quotas returns the quotas that the caller may see.
func (s *Caller) quotas() (out []*api.Quota) {
	p := s.policy()
	used := map[access.Scope]uint64{}
	for _, u := range s.replica.State().Usage() {
		used[u.Scope] = u.Bytes
	}

	for _, l := range p.Limits(s.token) {
		q := &api.Quota{
			Token: l.Token, Subtree: l.Subtree, Default: l.Default, MessagesPerSecond: l.Messages, BytesPerSecond: l.Bytes,
			ReadBytesPerSecond: l.ReadBytes, Subscriptions: l.Subscriptions, Topics: l.Topics,
			StoredBytes: l.StoredBytes, StoredBytesUsed: used[l.Scope],
		}
		out = append(out, q)
	}
	return out
}
