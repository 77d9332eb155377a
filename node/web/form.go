package web

import (
	"net/http"
	"strings"
	"time"

	"chorale/internal/message"
	"chorale/node/admission/budget"
)

// formPath is the route for a read whose filters don't fit into a URL. Its body is the query of GET /v1/messages.
const formPath = "/v1/read"

const (
	// maxFormBytes has room for 1 MiB of filters with each byte escaped, and for a position.
	maxFormBytes = 4 << 20

	// maxURLBytes is what a URL can have. It limits each parameter of a form, so no parser gets more than from a URL.
	// It also limits all filters of an end user. Their form can have twice as much, so that a read that has opened also
	// has room for its position.
	maxURLBytes = 64 << 10
)

// parseForm sets x.query from the body. It must not be called before the caller is authenticated.
func (x *exchange) parseForm() error {
	ofUser := budget.OfRequest(x.r).OfUser()
	limit := maxFormBytes
	if ofUser {
		limit = 2 * maxURLBytes
	}
	body, err := x.body(limit)
	if err != nil {
		return err
	}
	http.NewResponseController(x.w).SetReadDeadline(time.Time{}) // the response can last longer than readLimit
	budget.OfRequest(x.r).Turn().End()

	form := string(body)
	filterBytes := 0
	for pair := range strings.SplitSeq(form, "&") {
		key := keyOf(pair)
		if len(pair) > maxURLBytes {
			return invalid("parameter %.16q is too long: at most %s are allowed", key, message.Size(maxURLBytes))
		}
		if key == "filter" || key == "add_filter" {
			filterBytes += len(pair)
		}
	}
	if ofUser && filterBytes > maxURLBytes {
		return invalid("with a user token, the encoded filters can have at most %s: use fewer filters",
			message.Size(maxURLBytes))
	}

	x.operation = operations()["GET /v1/messages"]
	return x.parseQuery(form, x.operation.parameters)
}
