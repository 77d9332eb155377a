// Package admin administers a Chorale cluster, or a subtree of it: retention, deletion, tokens, quotas, members,
// settings and backups. It also has the reports that diagnose a cluster. The chorale command is built on it.
//
//	warning, err := admin.New(c).SetRetention(ctx, admin.RetentionPolicy{Filter: "app/debug/**", MaxAge: time.Hour})
//
// Results are the messages of package api, which documents their fields. The HTTP API and --json show the same
// messages. A message is nil after an error, and the errors are those of package client.
//
// Experimental: this package is less proven, and more likely to change.
package admin

import (
	"context"
	"fmt"
	"time"

	"chorale/api"
	"chorale/client"

	"google.golang.org/grpc"
)

// Admin administers a subtree or the whole cluster, as far as the client's token allows. A call without the right fails
// with ErrDenied. An Admin is safe for concurrent use, and works until its client is closed.
//
// Each call tries the nodes in turn until one answers. A few changes must not be made twice, and their comments say
// that they are never repeated. If the answer to such a change is lost, the error is ErrUncertain. If ctx ends first,
// any change may have been made, too.
type Admin struct {
	client *client.Client
	conn   conn
	stub   api.AdminClient
	stream api.StreamClient
}

// conn is the result of client.Client.Conn. It has three methods for this package, which applications don't need.
type conn interface {
	grpc.ClientConnInterface
	SlowAnswer(time.Duration) grpc.CallOption
	Waiter() func(failure error)
	Nodes() []string
	Request(client.SubscribeOptions) (*api.SubscribeRequest, error)
}

// New returns an Admin that uses the connections and the credentials of a client.
func New(c *client.Client) *Admin {
	conn := c.Conn().(conn)
	return &Admin{client: c, conn: conn, stub: api.NewAdminClient(conn), stream: api.NewStreamClient(conn)}
}

// Settings is a change of the settings that all nodes of a cluster share.
type Settings struct {
	PayloadLimit uint64 // the largest payload of a message, in bytes
	SegmentSize  uint64 // the size of the messages in a segment, before compression
	TopicLimit   uint64 // the largest number of topics
	// EraseInterval is the shortest time between two batches of erasures; see Admin.Erase.
	EraseInterval time.Duration
	// EraseWait is how long an erasure waits for the groups that handle deletions.
	EraseWait time.Duration
	// RecordPublisher says whether the cluster adds the caller to each new message; see client.Delivery.Publisher.
	// Only an administrator of ** may turn it off.
	RecordPublisher Switch
}

// Switch is a setting that is On or Off. In a change, "" leaves the setting as it is.
type Switch string

// The values of a Switch.
const On, Off Switch = "on", "off"

// Settings returns the settings of the cluster. The error is ErrRefused if the node that answers has no cluster yet.
func (a *Admin) Settings(ctx context.Context) (*api.ClusterSettings, error) {
	status, err := a.stream.GetStatus(ctx, &api.GetStatusRequest{Current: true})
	if err != nil {
		return nil, err
	}
	if status.Settings == nil {
		const text = "node %s doesn't belong to a cluster yet: chorale status shows what it is waiting for"
		return nil, refusal(fmt.Sprintf(text, status.NodeId))
	}
	return status.Settings, nil
}

// refusal is an ErrRefused whose text needs no prefix.
type refusal string

// Error returns the text.
func (r refusal) Error() string { return string(r) }

// Unwrap returns the kind.
func (refusal) Unwrap() error { return client.ErrRefused }

// ChangeSettings changes the settings that aren't 0 in its argument, and returns all settings.
func (a *Admin) ChangeSettings(ctx context.Context, change Settings) (*api.ClusterSettings, error) {
	var record *bool
	switch change.RecordPublisher {
	case "":
	case On, Off:
		record = new(change.RecordPublisher == On)
	default:
		return nil, fmt.Errorf("%w: RecordPublisher is %q: want On or Off", client.ErrInvalid, change.RecordPublisher)
	}

	return a.stub.ChangeSettings(ctx, &api.ChangeSettingsRequest{
		PayloadLimit:    change.PayloadLimit,
		SegmentSize:     change.SegmentSize,
		TopicLimit:      change.TopicLimit,
		EraseInterval:   api.Duration(change.EraseInterval),
		EraseWait:       api.Duration(change.EraseWait),
		RecordPublisher: record,
	})
}
