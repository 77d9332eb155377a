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

func (x *exchange) previewRemoval() error {
	q := &api.PreviewRemovalRequest{Group: x.query.Get("group"), Pin: x.query.Get("pin")}
	return x.replyObject(unary(x, service.PreviewRemoval, q))
}

func (x *exchange) delete() error {
	filter, filterErr := x.onlyFilter()
	since, sinceErr := x.number("unless_deleted_since", 0, unlimited)
	erase, eraseErr := x.flag("erase")
	if err := cmp.Or(filterErr, sinceErr, eraseErr); err != nil {
		return err
	}

	q := &api.DeleteRequest{Filter: filter, Erase: erase}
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

func (x *exchange) beginErasures() error {
	return x.replyObject(unary(x, service.BeginErasures, &api.BeginErasuresRequest{}))
}
