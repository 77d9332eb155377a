package client

import (
	"context"
	"errors"

	"chorale/api"

	"google.golang.org/grpc"
	health "google.golang.org/grpc/health/grpc_health_v1"
)

// This file limits the memory in which the messages of a member wait for its handler. Each slot is a subscription, for
// which gRPC would buffer a flow-control window of 8 MiB. The first member that starts after an outage gets all slots
// and the largest backlog, so 256 slots would need 2 GiB.
//
// So the slots of a large group divide memberBytes among them. gRPC has one size of window for all streams of a
// connection, so these slots use a connection of their own, and other subscriptions keep their speed.

const (
	memberBytes = 64 << 20
	// Up to wideSlots slots have the buffers of an ordinary subscription, and use its connection.
	wideSlots = 8
	// framesHeld is how many frames a subscription keeps outside of gRPC. It waits to pass on one, and one is in use.
	framesHeld = framesAhead + 2
	// defaultBatchBytes is the node's default.
	defaultBatchBytes = 256 << 10
)

// slotBuffers returns the sizes of a slot's batches and flow-control window, in bytes. They are 0 for the defaults. The
// slot may be nil.
func slotBuffers(slot *api.Slot) (batch, window int) {
	if slot.GetCount() <= wideSlots {
		return 0, 0
	}

	share := memberBytes / int(slot.Count)
	batch = min(share/2/framesHeld, defaultBatchBytes)
	return batch, share - framesHeld*batch
}

// windowOption asks a link for a stream with a smaller flow-control window. A size of 0 asks for nothing.
type windowOption struct {
	grpc.EmptyCallOption
	bytes int
}

func slotWindow(slot *api.Slot) grpc.CallOption {
	_, window := slotBuffers(slot)
	return windowOption{bytes: window}
}

// useFor returns the channel that a stream with these options must use, and counts the stream until ctx ends.
func (l *link) useFor(ctx context.Context, options []grpc.CallOption) (*channel, error) {
	used := l
	for _, option := range options {
		if o, ok := option.(windowOption); ok && o.bytes != 0 {
			used = l.withWindow(o.bytes)
		}
	}

	context.AfterFunc(ctx, used.use())
	if used != l {
		used.closeWhenIdle()
		if err := l.pingBefore(ctx, used); err != nil {
			return nil, err
		}
	}
	return used.await(ctx)
}

// pingBefore makes sure that the node isn't silent, if its narrow link has yet to connect. The client has chosen the
// node because l is connected, and only a call on l can correct that. An attempt to connect would just hang.
func (l *link) pingBefore(ctx context.Context, narrow *link) error {
	l.nodes.mu.Lock()
	connected := narrow.connected()
	l.nodes.mu.Unlock()
	if connected {
		return nil
	}

	_, err := health.NewHealthClient(l).Check(ctx, &health.HealthCheckRequest{})
	if errors.Is(err, errStalled) || (err != nil && ctx.Err() != nil) {
		return err
	}
	return nil // even a refusal is a sign of life
}

// withWindow returns the link to the same node whose streams have a window of the given size.
func (l *link) withWindow(bytes int) *link {
	l.nodes.mu.Lock()
	defer l.nodes.mu.Unlock()

	if l.narrow[bytes] == nil {
		if l.narrow == nil {
			l.narrow = map[int]*link{}
		}
		l.narrow[bytes] = &link{nodes: l.nodes, node: l.node, window: bytes, closed: l.closed}
	}
	l.narrow[bytes].direct.Store(l.direct.Load())
	return l.narrow[bytes]
}
