package admin

import (
	"context"

	"chorale/api"
	"chorale/client"
)

// DeletionPreview says what Delete would delete.
type DeletionPreview struct {
	Topics   uint64
	Messages client.Amount
	Bytes    client.Amount // of the encoded records, including headers
	// Examples has the names of the first five topics.
	Examples []string
	Harms    []Harm
	Warning  string // see DeleteResult
}

// PreviewDeletion returns what Delete would delete now.
func (a *Admin) PreviewDeletion(ctx context.Context, filter string) (DeletionPreview, error) {
	return a.previewDeletion(ctx, &api.PreviewDeletionRequest{Filter: filter, Harms: true})
}

// PreviewErasure is like PreviewDeletion, for Erase.
func (a *Admin) PreviewErasure(ctx context.Context, filter string) (DeletionPreview, error) {
	return a.previewDeletion(ctx, &api.PreviewDeletionRequest{Filter: filter, Harms: true, Erase: true})
}

func (a *Admin) previewDeletion(ctx context.Context, q *api.PreviewDeletionRequest) (DeletionPreview, error) {
	r, err := a.stub.PreviewDeletion(ctx, q)
	if err != nil {
		return DeletionPreview{}, err
	}
	return DeletionPreview{
		Topics: r.Topics, Messages: newAmount(r.Messages), Bytes: newAmount(r.Bytes), Examples: r.Examples,
		Harms: newHarms(r.Harms), Warning: r.GetWarning(),
	}, nil
}

// DeleteResult says what Delete has done.
type DeleteResult struct {
	// Topics is how many topics were deleted. It can be 0 if the answer to a first attempt was lost.
	Topics uint64
	// Seq is the seq of the deletion. If the call has changed nothing, it is the last seq of the stream.
	Seq uint64
	// Erasure is the number for Admin.Erasure. Only Erase sets it.
	Erasure uint64
	// Warning, unless it is empty, says that the call has probably missed its target: no topic matches the filter, and
	// the cluster remembers none that did. It is empty if the topics were deleted before, or by a first attempt.
	// It also says if the filter leaves out topics below it.
	Warning string
}

// Delete deletes the topics that match a filter, with all messages that they have now. They cannot be restored. The
// names can be used again at once. Subscriptions continue, and get an event; see
// SubscribeOptions.OnDeleted. A wildcard on the first level doesn't match names that begin with "_". A filter that
// matches nothing is no error: check DeleteResult.Warning.
//
// The error is ErrDenied unless the client's token administers the filter. An attempt that arrives late doesn't delete
// what was published after the deletion.
func (a *Admin) Delete(ctx context.Context, filter string) (DeleteResult, error) {
	return a.delete(ctx, filter, false)
}

// Erase is like Delete, but also removes the bytes and the names of the topics from all nodes and from the object
// store. That includes messages of matching topics that were deleted or have expired earlier.
//
// The cluster does that in the background, in batches; see Settings.EraseInterval. Call Erasure to see how far it is.
// The error is ErrThrottled if too many erasures are waiting. Nothing is deleted then.
func (a *Admin) Erase(ctx context.Context, filter string) (DeleteResult, error) {
	return a.delete(ctx, filter, true)
}

func (a *Admin) delete(ctx context.Context, filter string, erase bool) (DeleteResult, error) {
	now, err := a.stub.PreviewDeletion(ctx, &api.PreviewDeletionRequest{Filter: filter})
	if err != nil {
		return DeleteResult{}, err
	}
	r, err := a.stub.Delete(ctx, &api.DeleteRequest{Filter: filter, AsOf: &now.Seq, Erase: erase})
	if err != nil {
		return DeleteResult{}, err
	}
	return DeleteResult{Topics: r.Topics, Seq: r.Seq, Erasure: r.Erasure, Warning: r.GetWarning()}, nil
}
