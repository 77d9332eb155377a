package client

import (
	"context"
	"fmt"
	"iter"
	"time"

	"chorale/api"
	"chorale/internal/topic"

	"google.golang.org/grpc"
)

// MirrorState is what the target stores about a mirror. It doesn't say whether an instance runs.
type MirrorState struct {
	Name string
	// Position says how far the source was copied. It also has the ID of the source, and the mirror's filters.
	Position Position
	Prefix   string
	// Messages counts the copies since the mirror was created.
	Messages uint64
	// Moved is when the position last changed.
	Moved time.Time
	// Owner has the host name and the process ID of the newest instance.
	Owner string
}

func newMirrorState(m *api.Mirror) (MirrorState, error) {
	p, err := groupPosition(m.Position, m.Filters)
	return MirrorState{
		Name: m.Name, Position: p, Prefix: m.Prefix, Messages: m.Messages, Moved: m.Moved.AsTime(), Owner: m.Owner,
	}, err
}

func checkMirrorName(name string) error {
	if err := topic.Validate(name); err != nil {
		return invalid{fmt.Errorf("a mirror's name has the form of a topic, such as eu/mirror: %w", err)}
	}
	return nil
}

// Mirrors ranges over the mirrors that copy into this cluster and that the token may see, sorted by name. It stops
// after yielding an error.
func (c *Client) Mirrors(ctx context.Context) iter.Seq2[MirrorState, error] {
	return func(yield func(MirrorState, error) bool) {
		err := stream(ctx, c, c.stall,
			func(ctx context.Context, n *node) (grpc.ServerStreamingClient[api.Mirror], error) {
				return n.mirrors.ListMirrors(ctx, &api.ListMirrorsRequest{})
			}, func(m *api.Mirror) bool {
				state, err := newMirrorState(m)
				return yield(state, err) && err == nil
			})
		if err != nil {
			yield(MirrorState{}, err)
		}
	}
}

// DeleteMirror deletes a mirror that copies into this cluster, and returns its final state. A running instance ends
// with ErrNoMirror. No message is deleted. The error is ErrNoMirror if there is no such mirror, and ErrUncertain if no
// answer comes.
func (c *Client) DeleteMirror(ctx context.Context, name string) (MirrorState, error) {
	if err := checkMirrorName(name); err != nil {
		return MirrorState{}, err
	}
	var r *api.DeleteMirrorResponse
	err := c.ask(ctx, func(ctx context.Context, n *node) (err error) {
		r, err = n.mirrors.DeleteMirror(ctx, &api.DeleteMirrorRequest{Name: name})
		return err
	})
	switch {
	case err != nil:
		return MirrorState{}, err
	case r.Deleted == nil:
		return MirrorState{}, fmt.Errorf("%w: %s", ErrNoMirror, name)
	}
	return newMirrorState(r.Deleted)
}
