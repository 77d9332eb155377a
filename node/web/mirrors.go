package web

import (
	"cmp"
	"net/http"

	"chorale/api"
	"chorale/node/budget"
	"chorale/node/service"

	"google.golang.org/protobuf/proto"
)

// mirrorObjectFactor is about how much more memory a mirror takes as JSON than in its wire format.
const mirrorObjectFactor = 16

func (x *exchange) mirrors() error {
	mirrors := []map[string]any{}
	var full error
	err := stream(x, service.ListMirrors, &api.ListMirrorsRequest{}, func(m *api.Mirror) bool {
		full = budget.From(x.r.Context()).Hold(int64(mirrorObjectFactor * proto.Size(m)))
		mirrors = append(mirrors, api.Object(m))
		return full == nil
	})
	if err := cmp.Or(full, err); err != nil {
		return err
	}
	return x.replyJSON(http.StatusOK, map[string]any{"mirrors": mirrors})
}

func (x *exchange) deleteMirror() error {
	return x.replyObject(unary(x, service.DeleteMirror, &api.DeleteMirrorRequest{Name: x.name}))
}
