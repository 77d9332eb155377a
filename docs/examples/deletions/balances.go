// Package deletions has the code of "Programs with a state" in docs/how-to/deleting.md. Its test runs that code, in Go
// and in Python.
package deletions

import (
	"context"
	"errors"
	"maps"

	"chorale/client"
)

var errUnknownDeletion = errors.New("unknown accounts were deleted: rebuild the state")

// catchUp applies the messages and deletions after a position to the balances, and returns the new position. The
// balances were last rebuilt at the seq rebuiltAt, so they have nothing that was deleted up to then.
func catchUp(
	ctx context.Context, c *client.Client, balances map[string]string, from client.Position, rebuiltAt uint64,
) (client.Position, error) {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	onDeleted := func(d client.Deletion) {
		if d.Exact {
			maps.DeleteFunc(balances, func(topic, _ string) bool { return d.Matches(topic) })
		} else if d.Seq > rebuiltAt {
			stop(errUnknownDeletion)
		}
	}
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{
		From: client.Resume(from), Until: client.AtTip(), OnDeleted: onDeleted,
	})
	if err != nil {
		return client.Position{}, err
	}
	defer sub.Close()

	for m, err := range sub.Messages(ctx) {
		if err != nil {
			return client.Position{}, errors.Join(context.Cause(ctx), err)
		}
		balances[m.Topic] = string(m.Payload)
	}
	return sub.Position(), context.Cause(ctx)
}
