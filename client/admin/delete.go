package admin

import (
	"context"

	"chorale/api"
)

// PreviewDeletion returns what Delete would delete now.
func (a *Admin) PreviewDeletion(ctx context.Context, filter string) (*api.PreviewDeletionResponse, error) {
	return a.stub.PreviewDeletion(ctx, &api.PreviewDeletionRequest{Filter: filter, Impacts: true})
}

// PreviewErasure is like PreviewDeletion, for Erase.
func (a *Admin) PreviewErasure(ctx context.Context, filter string) (*api.PreviewDeletionResponse, error) {
	return a.stub.PreviewDeletion(ctx, &api.PreviewDeletionRequest{Filter: filter, Impacts: true, Erase: true})
}

// Delete deletes the topics that match a filter, with all messages that they have now. They cannot be restored. The
// names can be used again at once. Subscriptions continue, and get an event; see
// SubscribeOptions.OnDeleted. A wildcard on the first level doesn't match names that begin with "_". A filter that
// matches nothing is no error: check the response's Warning.
//
// The error is ErrDenied unless the client's token administers the filter. An attempt that arrives late doesn't delete
// what was published after the deletion. If the answer to a first attempt was lost, the response can count 0 topics.
func (a *Admin) Delete(ctx context.Context, filter string) (*api.DeleteResponse, error) {
	return a.delete(ctx, &api.DeleteRequest{Filter: filter})
}

// Erase is like Delete, but also removes the bytes and the names of the topics from all nodes and from the object
// store. That includes messages of matching topics that were deleted or have expired earlier.
//
// The cluster does that in the background, in batches; see Settings.EraseInterval. Call Erasure to see how far it is.
// The error is ErrRefused if the cluster remembers no matching topic, and nothing is deleted then. It is ErrThrottled
// if too many erasures are waiting. Each Unicode spelling of the filter is its own erasure, so the topics of some
// spellings may be deleted already. Call Erase again later for the rest.
func (a *Admin) Erase(ctx context.Context, filter string) (*api.DeleteResponse, error) {
	return a.delete(ctx, &api.DeleteRequest{Filter: filter, Erase: true})
}

// EraseForgotten is like Erase, but also erases if the cluster remembers no matching topic. Use it for topics that were
// deleted or expired long ago, or that may never have existed. It can't tell you that the filter is mistyped.
func (a *Admin) EraseForgotten(ctx context.Context, filter string) (*api.DeleteResponse, error) {
	return a.delete(ctx, &api.DeleteRequest{Filter: filter, Erase: true, Forgotten: true})
}

// delete first learns the current seq, and sends it as a condition. That makes the call safe to retry: a second attempt
// can't delete what was published after the first.
func (a *Admin) delete(ctx context.Context, q *api.DeleteRequest) (*api.DeleteResponse, error) {
	now, err := a.stub.PreviewDeletion(ctx, &api.PreviewDeletionRequest{Filter: q.Filter})
	if err != nil {
		return nil, err
	}
	q.UnlessDeletedSince = &now.Seq
	return a.stub.Delete(ctx, q)
}
