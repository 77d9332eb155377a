package web

import (
	"cmp"

	"chorale/api"
	"chorale/node/service"
)

func (x *exchange) previewDeletion() error {
	filter, filterErr := x.onlyFilter()
	groups, groupsErr := x.flag("groups")
	if err := cmp.Or(filterErr, groupsErr); err != nil {
		return err
	}
	return x.replyObject(unary(x, service.PreviewDeletion, &api.PreviewDeletionRequest{Filter: filter, Groups: groups}))
}

func (x *exchange) delete() error {
	filter, filterErr := x.onlyFilter()
	asOf, asOfErr := x.number("as_of", 0, unlimited)
	if err := cmp.Or(filterErr, asOfErr); err != nil {
		return err
	}
	q := &api.DeleteRequest{Filter: filter}
	if x.query.Has("as_of") {
		q.AsOf = &asOf
	}
	return x.replyObject(unary(x, service.Delete, q))
}
