package admin

import (
	"context"
	"math"

	"chorale/api"
)

// NoLimit is the value with which Admin.SetQuota removes one limit of a Quota.
const NoLimit uint64 = math.MaxUint64

// Quota limits a token with its descendants, or a subtree. Topics, StoredBytes and StateBytes apply to the cluster,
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
	// StateBytes limits a team's part of the replicated state; see TeamUsage. Without it, a default applies.
	StateBytes uint64
}

// SetQuota changes the limits that aren't 0 in q. The other limits stay. If all limits are 0, it removes the quota. The
// error is ErrDenied if the change would loosen a quota that a wider administrator has set.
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
	change.StateBytes = limit("state_bytes", q.StateBytes)
	r, err := a.stub.SetQuota(ctx, change)
	return r.GetWarning(), err
}

// Quotas returns the quotas that apply to the client's token, and those that it can change.
func (a *Admin) Quotas(ctx context.Context) (*api.ListQuotasResponse, error) {
	return a.stub.ListQuotas(ctx, &api.ListQuotasRequest{})
}

// TeamUsage says what a team uses. Sizes are rounded up to MiB, unless the client has the team's top token or may read
// all messages.
type TeamUsage struct {
	// Team is the name of the team's top token, or "(operators)", or "(revoked)" for what all revoked teams have left.
	Team string

	// StateBytes is the sum of the next four sizes. For operators, only RegisterBytes count.
	StateBytes    uint64
	TopicBytes    uint64 // the names of the topics that the team has created
	RetainedBytes uint64 // retained MQTT messages
	RegisterBytes uint64 // sessions, groups, mirrors and holds
	TokenBytes    uint64

	// StateLimitBytes is the limit for StateBytes. It also applies to the audit log, and a quarter of it to producers.
	StateLimitBytes uint64
	ProducerBytes   uint64 // at the limit, a new producer replaces the team's longest idle one
	AuditBytes      uint64 // beyond the limit, the team's audited calls slow down

	// Node is the ID of the node that has answered. The remaining fields describe only that node.
	Node        string
	MemoryBytes uint64 // the team's connections, with their calls, requests and responses
	// ProcessorPercent is the time that its calls have worked in about the last 10 s, in percent of one processor.
	// Publishing and the delivery of new messages don't count.
	ProcessorPercent uint64
	Waiting          uint64 // calls and batches that wait for their turn, or for the team's share of the node
}

// Usage returns what the client's team uses. A token that operates the cluster gets all teams, the largest first.
func (a *Admin) Usage(ctx context.Context) ([]TeamUsage, error) {
	r, err := a.stub.ListUsage(ctx, &api.ListUsageRequest{})
	var out []TeamUsage
	for _, u := range r.GetTeams() {
		out = append(out, TeamUsage{
			Team:            u.Team,
			StateBytes:      u.StateBytes,
			TopicBytes:      u.TopicBytes,
			RetainedBytes:   u.RetainedBytes,
			RegisterBytes:   u.RegisterBytes,
			TokenBytes:      u.TokenBytes,
			StateLimitBytes: u.StateLimitBytes,
			ProducerBytes:   u.ProducerBytes,
			AuditBytes:      u.AuditBytes,

			Node:             u.NodeId,
			MemoryBytes:      u.MemoryBytes,
			ProcessorPercent: u.ProcessorPercent,
			Waiting:          u.Waiting,
		})
	}
	return out, err
}
