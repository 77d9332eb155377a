// Package checkpoint reads the messages with which a mirror or an import records its progress in a cluster.
//
// Such a program publishes each checkpoint atomically with what it has copied. The checkpoint has the header
// message.CheckpointHeader, and the condition that its topic still ends at Last.Seq. The cluster keeps a copy of the
// last one, which no retention policy deletes.
//
// It serves the command and package mirror, and is no part of the public API.
package checkpoint

import (
	"context"
	"errors"
	"fmt"

	"chorale/api"
	"chorale/client"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Last is the end of a topic with checkpoints.
type Last struct {
	// Message is the topic's last message, or the zero value if it has none.
	Message client.Delivery
	// Kept is the cluster's copy of the last checkpoint. Its seq is 0 if there is none. A checkpoint that was stored
	// before feature level 2 has no copy, so it is only in Message.
	Kept *api.GetCheckpointResponse
	// Cluster is the cluster's ID.
	Cluster string
}

// Seq returns the last seq that the next checkpoint must expect. It is 0 if the topic is unused.
func (l Last) Seq() uint64 { return max(l.Message.Seq, l.Kept.GetSeq()) }

// EndsWithKept reports whether there is a copy, and no message is newer.
func (l Last) EndsWithKept() bool { return l.Kept.GetSeq() >= max(l.Message.Seq, 1) }

// Read returns the end of a topic. It needs the right to subscribe to it, and waits while the cluster is down.
func Read(ctx context.Context, c *client.Client, name string, onWait func(client.Wait)) (Last, error) {
	for {
		// The message comes first. Then Kept has every checkpoint up to that message, even if another program is writing.
		last, err := readMessage(ctx, c, name, onWait)
		if err != nil {
			return last, err
		}

		// Unlike the subscription, this call gives up after a while.
		last.Kept, err = api.NewStreamClient(c.Conn()).GetCheckpoint(ctx, &api.GetCheckpointRequest{Topic: name})
		if status.Code(err) == codes.Unimplemented { // it is an ErrUnavailable, but waiting wouldn't help
			return last, fmt.Errorf("%w: the checkpoint of a mirror or an import needs feature level 2: "+
				"upgrade all nodes first", client.ErrRefused)
		}
		if !errors.Is(err, client.ErrUnavailable) {
			return last, err
		}
	}
}

func readMessage(ctx context.Context, c *client.Client, name string, onWait func(client.Wait)) (last Last, err error) {
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{name}, From: client.Latest(), Until: client.AtTip(),
		OnWait: onWait, OnExpired: func(client.Gap) {},
	})
	if err != nil {
		return last, err
	}
	defer sub.Close()

	for d, err := range sub.Messages(ctx) {
		if err != nil {
			return last, err
		}
		last.Message = d
	}
	last.Cluster = sub.Position().Cluster()
	return last, nil
}
