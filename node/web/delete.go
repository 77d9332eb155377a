package web

import (
	"cmp"

	"chorale/api"
	"chorale/node/service"
)

// This file serves /v1/deletions, /v1/erasures and /v1/removals. A deletion makes topics unreadable, and an erasure
// also removes their bytes from the disks. A preview changes nothing, and can list the impacts on groups and backups.

func (x *exchange) previewDeletion() error {
	filter, filterErr := x.onlyFilter()
	impacts, impactsErr := x.flag("impacts")
	erase, eraseErr := x.flag("erase")
	if err := cmp.Or(filterErr, impactsErr, eraseErr); err != nil {
		return err
	}

	q := &api.PreviewDeletionRequest{Filter: filter, Impacts: impacts, Erase: erase}
	return x.replyObject(unary(x, service.PreviewDeletion, q))
}

// previewRemoval lists the impacts of deleting a group, or of removing a backup's pin.
func (x *exchange) previewRemoval() error {
	q := &api.PreviewRemovalRequest{Group: x.query.Get("group"), Pin: x.query.Get("pin")}
	return x.replyObject(unary(x, service.PreviewRemoval, q))
}

// delete deletes topics. A client makes that safe to repeat by passing the seq of a preview as unless_deleted_since.
// The call then does nothing if the topics that existed at that seq are already deleted.
func (x *exchange) delete() error {
	filter, filterErr := x.onlyFilter()
	since, sinceErr := x.number("unless_deleted_since", 0, unlimited)
	erase, eraseErr := x.flag("erase")
	forgotten, forgottenErr := x.flag("forgotten")
	if err := cmp.Or(filterErr, sinceErr, eraseErr, forgottenErr); err != nil {
		return err
	}

	q := &api.DeleteRequest{Filter: filter, Erase: erase, Forgotten: forgotten}
	if x.query.Has("unless_deleted_since") {
		q.UnlessDeletedSince = &since
	}
	return x.replyObject(unary(x, service.Delete, q))
}

func (x *exchange) erasures() error {
	number, err := x.number("number", 1, unlimited)
	if err != nil {
		return err
	}
	return x.replyObject(unary(x, service.ListErasures, &api.ListErasuresRequest{Number: number}))
}

// beginErasures starts the waiting erasures now. The leader otherwise collects them, so that they share a rewrite.
func (x *exchange) beginErasures() error {
	return x.replyObject(unary(x, service.BeginErasures, &api.BeginErasuresRequest{}))
}
