// Package web is the HTTP adapter of a node. It translates each request under /v1 into a call of package service, which
// checks rights and quotas. docs/reference/http.md and openapi.json describe the API. It also serves health checks and
// metrics.
package web

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/wait"
	"chorale/node/admission/budget"
	"chorale/node/admission/quota"
	"chorale/node/service"
	"chorale/node/service/openid"

	"google.golang.org/protobuf/proto"
)

const (
	readLimit  = time.Minute      // for the body of a request, or for each part of one that has its turn
	writeLimit = time.Minute      // for a response, or one batch of a subscription
	callLimit  = 30 * time.Second // for a unary call
	// turnLimit is for the wait of a body that hasn't been sent; see awaitTurn. The client libraries wait for 36 s.
	turnLimit = 20 * time.Second
	// halfCloseLimit is how long a request continues after the client has closed its side of the connection.
	halfCloseLimit = 5 * time.Second
	halfClosePoll  = 20 * time.Millisecond
)

// Authenticator identifies callers. It is a *service.Service, except in tests.
type Authenticator interface {
	Authenticate(context.Context, service.Credentials, service.Call) (*service.Caller, error)
	Cluster() string
}

// Handler serves the HTTP API.
type Handler struct {
	Service Authenticator
	// Next serves all paths outside /v1.
	Next http.Handler
	Site
	// Provider logs users in. It is nil if the node has no OpenID Connect provider.
	Provider *openid.Provider
	// Address is the advertised host:port of the listener.
	Address string
	// Now returns the cluster's time, with which messages are stamped.
	Now func() time.Time
}

// exchange is a request and its response.
type exchange struct {
	*Handler
	w http.ResponseWriter
	r *http.Request
	// connected ends as soon as the client closes its side of the connection. The context of r can last longer.
	connected context.Context

	// The name and the values of the query are copies. A cache that kept a substring would keep the whole URL.
	name      string // the part of the path that matches the route's {name}
	operation operation
	query     url.Values
	agesFrom  time.Time // see parseTime

	caller  *service.Caller // nil for a public route
	full    error           // set once the request has exceeded the memory budget; see kept
	hasTurn bool            // see awaitTurn
}

// ServeHTTP implements http.Handler. It doesn't use http.ServeMux, which would redirect the topic
// a/../b to the topic b.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	x := &exchange{Handler: h, w: w, r: r, connected: r.Context()}
	if r.ContentLength != 0 { // on a request without a body, a read deadline would cancel the context
		x.limitRead()
	}
	defer x.limitWrite() // the server writes the end of the response after ServeHTTP returns

	if x.stripPrefix() {
		return
	}
	r = x.r
	inAPI := strings.HasPrefix(r.URL.Path, "/v1/") || strings.HasPrefix(path.Clean(r.URL.EscapedPath())+"/", "/v1/")
	probe := r.URL.Path == "/healthz" || r.URL.Path == "/readyz" // load balancers send any Host header
	if !inAPI && (probe || !x.foreignHost()) {                   // dispatch refuses a foreign host
		h.Next.ServeHTTP(w, r)
		return
	}

	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	if r.ProtoMajor == 1 {
		ctx, cancel := outlastHalfClose(r)
		defer cancel()
		x.r = r.WithContext(ctx)
	}
	if err := x.dispatch(); err != nil {
		x.fail(err)
	}
}

// endless reports whether a response lasts until the client leaves.
func (x *exchange) endless(r route) bool {
	if r.call != service.Read {
		return r.call == service.JoinGroup
	}
	backward, _ := strconv.ParseBool(x.query.Get("backward")) // setFields refuses other values
	return !x.query.Has("until") && !x.query.Has("diff") && !backward
}

// outlastHalfClose returns a context that ends halfCloseLimit after that of a request. A client of HTTP/1 may close its
// sending side and still wait for the answer. The server can't tell it from one that has left, and cancels the request.
// If the node has closed the connection to free its memory, the context ends at once.
func outlastHalfClose(r *http.Request) (context.Context, context.CancelFunc) {
	request := r.Context()
	ctx, cancel := context.WithCancel(context.WithoutCancel(request))
	stop := context.AfterFunc(request, func() {
		defer cancel()
		limited, end := context.WithTimeout(ctx, halfCloseLimit)
		defer end()
		wait.Until(limited, halfClosePoll, func() bool { return budget.OfRequest(r).ChargeMemory(0) != nil })
	})
	return ctx, func() {
		stop()
		cancel()
	}
}

func (x *exchange) dispatch() error {
	if answered, err := x.guard(); answered || err != nil {
		return err
	}

	var allowed []string
	for _, r := range routes {
		prefix, placeholder, named := strings.Cut(r.path, "{")
		rest, ok := strings.CutPrefix(x.r.URL.Path, prefix)
		if !ok || (!named && rest != "") {
			continue
		}
		if r.method != x.r.Method {
			allowed = append(allowed, r.method)
			continue
		}
		return x.serve(r, strings.TrimSuffix(placeholder, "}"), rest)
	}

	if allowed == nil {
		return refuse(http.StatusNotFound, "UNKNOWN_PATH", "unknown path: /v1/openapi.json lists all paths")
	}
	x.w.Header().Set("Allow", strings.Join(allowed, ", "))
	return refuse(http.StatusMethodNotAllowed, "WRONG_METHOD", "wrong method for this path: use %s",
		strings.Join(allowed, " or "))
}

// serve is the only way to a handler. It authenticates the caller before anything looks at the query, the body or a
// position. A request then costs the node little unless its caller may use the route, whatever the handler does.
func (x *exchange) serve(r route, placeholder, name string) error {
	if r.call != public {
		if err := x.checkSession(); err != nil {
			return err
		}
		if err := x.authenticate(r.call); err != nil {
			return x.refuseCaller(r, err)
		}
	}

	x.operation = r.operation()
	if err := x.parseTarget(placeholder, name); err != nil {
		return err
	}
	if !r.readsBody() && x.hasBody() { // erase=true or ttl=1h in it would be ignored
		return invalid("this request must have no body: put the parameters into the URL")
	}
	if r.path == formPath {
		if err := x.parseForm(); err != nil {
			return err
		}
	}

	if x.endless(r) {
		x.r = x.r.WithContext(x.connected)
	}
	return r.serve(x)
}

// hasBody consumes the start of the body, and reports whether it says anything. Many clients send {} for nothing.
func (x *exchange) hasBody() bool {
	if x.r.ContentLength == 0 {
		return false
	}
	start, err := io.ReadAll(io.LimitReader(x.r.Body, 3))
	return err != nil || (len(start) > 0 && string(start) != "{}")
}

// context returns the context for a call.
func (x *exchange) context() context.Context {
	if x.waitsItself() {
		return quota.WithShortWait(x.r.Context())
	}
	return x.r.Context()
}

// awaitTurn waits until the node has memory for the body. That time doesn't count toward readLimit.
//
// A client would take a very long wait for an outage. So it is told to ask again, if it is prepared for that, and if
// it holds back its body, so that nothing is sent twice.
func (x *exchange) awaitTurn(turn func(context.Context) error) error {
	http.NewResponseController(x.w).SetReadDeadline(time.Time{})
	defer x.limitRead()
	x.hasTurn = true

	if x.r.Header.Get("Expect") == "" || !x.waitsItself() {
		return turn(x.r.Context())
	}

	limited := wait.WithDeadline(x.r.Context(), time.Now().Add(turnLimit))
	defer limited.Stop()
	if err := turn(limited); !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return errNoTurn
}

func (x *exchange) limitRead() {
	http.NewResponseController(x.w).SetReadDeadline(time.Now().Add(readLimit))
}

// patientBody lets a body that has its turn take any time, as long as it keeps arriving. Otherwise a client with a slow
// link could never send a large batch.
type patientBody struct {
	io.Reader
	x *exchange
}

func (b patientBody) Read(p []byte) (int, error) {
	if b.x.hasTurn {
		b.x.limitRead()
	}
	return b.Reader.Read(p)
}

var errNoTurn = &problem{
	status: http.StatusTooManyRequests, Code: api.ReasonQuota, Retry: true, RetryAfter: quota.ShortWait.Seconds(),
	Message: "this node is busy with other large requests, and hasn't read this one: send it again",
}

// waitsItself reports whether the client prefers a refusal with a time to retry to a long wait.
func (x *exchange) waitsItself() bool {
	return slices.ContainsFunc(x.r.Header.Values("Prefer"), noWait.MatchString)
}

// noWait matches a Prefer header (RFC 7240) of a client that waits for quotas on its own side.
var noWait = regexp.MustCompile(`(?i)(^|,)\s*wait\s*=\s*0\s*($|[,;])`)

// unary makes a call that has one response.
func unary[Q, R any](x *exchange, call *service.Unary[Q, R], q *Q) (*R, error) {
	ctx := wait.WithDeadline(x.context(), time.Now().Add(callLimit))
	defer ctx.Stop()
	return call.Do(ctx, x.caller, q)
}

// kept charges a value to the node's memory budget until the request ends, and returns it. If the budget then closes
// the connection, the next response of a stream fails.
func kept[T any](x *exchange, v T) T {
	x.full = cmp.Or(x.full, budget.OfRequest(x.r).ChargeMemory(budget.Size(v)))
	return v
}

// keptObject is like kept, for a message that the response will have. Its JSON form needs more memory than the message.
func keptObject[M proto.Message](x *exchange, m M) M {
	kept(x, api.Object(m))
	return kept(x, m)
}

// stream makes a call and passes each response to take, until take returns false.
func stream[Q, R any](x *exchange, call *service.Streaming[Q, R], q *Q, take func(*R) bool) error {
	ctx := x.context()
	more := true
	err := call.Do(ctx, x.caller, q, func(response *R) error {
		if err := cmp.Or(x.full, ctx.Err()); err != nil {
			return err
		}
		more = take(response)
		if !more {
			return context.Canceled
		}
		return nil
	})
	if !more {
		return nil
	}
	return err
}

func (x *exchange) limitWrite() {
	http.NewResponseController(x.w).SetWriteDeadline(time.Now().Add(writeLimit))
}

// reply sends a whole response. It always returns nil, because a failed write can't be reported to the client.
func (x *exchange) reply(status int, contentType string, body []byte) error {
	x.limitWrite()
	x.w.Header().Set("Content-Type", contentType)
	// Without the length, an HTTP/1.0 proxy can't detect a truncated body.
	x.w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	x.w.WriteHeader(status)
	x.w.Write(body)
	return nil
}

func (x *exchange) replyJSON(status int, v any) error {
	return x.reply(status, jsonType, appendJSON(nil, v))
}
