package web

import (
	"cmp"
	"net/http"

	"chorale/api"
	"chorale/node/budget"
	"chorale/node/service"

	"google.golang.org/protobuf/proto"
)

func (x *exchange) holds() error {
	holds := []map[string]any{}
	var full error
	err := stream(x, service.ListHolds, &api.ListHoldsRequest{}, func(h *api.Hold) bool {
		full = budget.From(x.r.Context()).Hold(int64(mirrorObjectFactor * proto.Size(h)))
		holds = append(holds, api.Object(h))
		return full == nil
	})
	if err := cmp.Or(full, err); err != nil {
		return err
	}
	return x.replyJSON(http.StatusOK, map[string]any{"holds": holds})
}

func (x *exchange) deleteHold() error {
	return x.replyObject(unary(x, service.DeleteHold, &api.DeleteHoldRequest{Name: x.name}))
}
