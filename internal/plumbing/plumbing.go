// Package plumbing reaches the parts of package client that only this module needs, so that they stay out of its API.
package plumbing

import (
	"context"
	"time"

	"chorale/client"

	"google.golang.org/grpc"
)

// Conn is the result of client.Client.Conn, with all its methods.
type Conn interface {
	grpc.ClientConnInterface
	// LiveSeq returns where the stream ended when a subscription with OnLive was opened.
	LiveSeq(*client.Subscription) uint64
	// StallAfter returns Options.StallAfter.
	StallAfter() time.Duration
	// Insistent returns a function that waits for the cluster as a publisher does, and reports that to onWait. It makes
	// an attempt on one node after the other, until that succeeds or a node refuses it for good. So the attempt must be
	// safe to repeat.
	Insistent(onWait func(client.Wait)) func(context.Context, Attempt) error
}

// Attempt works with one node, and returns the errors of gRPC as they are. It calls served after each good answer, with
// the ID of the node's cluster or "". The result of served is an error if that isn't the client's cluster.
type Attempt = func(ctx context.Context, node grpc.ClientConnInterface, served func(cluster string) error) error

// Of returns the connection of a client.
func Of(c *client.Client) Conn { return c.Conn().(Conn) }
