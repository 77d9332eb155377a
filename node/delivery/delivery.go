// Package delivery sends stored messages to clients: as frames, or verified and decoded. It keeps idle clients
// informed, applies their quotas, and makes tenants take turns at old messages and at the processors.
//
// It decides no rights, and knows no protocol. Package service passes in a Client, which answers what may be read.
package delivery

import (
	"context"
	"sync/atomic"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/admission"
	"chorale/node/admission/budget"
	"chorale/node/admission/quota"
	"chorale/node/monitor"
	"chorale/node/monitor/traces"
	"chorale/node/replica"
)

// Node is what all reads of a node share. Set its fields before the first read. It is then safe for concurrent use.
type Node struct {
	Replica *replica.Replica
	Metrics *monitor.Metrics
	// Traces is nil if tracing is off.
	Traces *traces.Exporter
	// Subscriptions has the progress of all open subscriptions.
	Subscriptions *monitor.Subscriptions
	// Meter has the quotas.
	Meter *quota.Meter
	// Admission has the permits for all reads.
	Admission *admission.Queue
	// Life ends when the node stops. All reads then end.
	Life context.Context
	// Readable returns an error if a reader must go to another node.
	Readable func(allowStale bool) error
	// Cluster returns the ID of the cluster.
	Cluster func() string

	topicReads  atomic.Int64 // the calls of Load and Get that are in progress
	withBatches atomic.Int64 // the subscriptions that are catching up, and have begun to read; see crowdBytes
}

// Client is the party for which a read is made.
type Client interface {
	// Token returns the token whose quotas apply.
	Token() *access.Token
	// Name returns how a list of subscriptions shows the client.
	Name() (who, address string)
	// Usage returns the counter for the bytes that the client's reads examine and deliver.
	Usage() *monitor.UsageCounter
	// Budget returns the call to which the client's reads charge their memory. If it is nil, nothing is counted.
	Budget() *budget.Call
	// CheckFilters returns an error unless the filters are valid, and the client may read what they match.
	CheckFilters(filters []string) error
	// CheckValid returns an error if the client's credentials are no longer valid.
	CheckValid() error
	// Watermarks returns the watermarks of a slot's group, for the first frame. The slot may be nil.
	Watermarks(context.Context, *api.Slot) (*api.Watermarks, error)
	// SlotCommitted returns the committed seq of a slot of a group, as far as this node knows it.
	SlotCommitted(*api.Slot) uint64
	// SlotWaits records that a slot of a group is waiting for this node, which has sent it the messages up to seq.
	SlotWaits(ctx context.Context, slot *api.Slot, seq uint64)
	// ReportHandled tells the list of subscriptions how far the client has got. Read calls it in the client's place for
	// messages before the start time, which the client never sees.
	ReportHandled(context.Context, *api.ReportHandledRequest)
}

// policy returns the cluster's current tokens and quotas.
func (n *Node) policy() *access.Policy {
	p, _ := n.Replica.State().Access()
	return p
}
