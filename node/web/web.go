// Package web is the HTTP adapter of a node. It translates each request under /v1 into a call of package service, which
// checks rights and quotas. docs/reference/http.md and openapi.json describe the API. It also serves health checks and
// metrics.
package web

import (
	"cmp"
	"context"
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
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/admission/budget"
	"chorale/node/admission/quota"
	"chorale/node/service"
	"chorale/node/service/openid"

	"google.golang.org/protobuf/proto"
)

const (
	readLimit  = time.Minute      // for the body of a request
	writeLimit = time.Minute      // for a response, or one batch of a subscription
	callLimit  = 30 * time.Second // for a unary call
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

// route is one operation of the API. Its path can end with a {name}, which matches the rest of a request's path.
// openapi.json declares its parameters.
type route struct {
	method, path string
	// call decides who may use the route. Its handler may make other calls too, and the service checks each of them.
	call  service.Call
	serve func(*exchange) error
}

// public is the call of a route that needs no credentials. Its handler has no caller, so the service refuses its calls
// unless it authenticates one itself.
var public service.Call

var routes = []route{
	{"POST", "/v1/messages/{topic}", service.Send, (*exchange).publish},
	{"GET", "/v1/messages/{topic}", service.Get, (*exchange).get},
	{"POST", "/v1/messages", service.Send, (*exchange).publishBatch},
	{"GET", "/v1/messages", service.Read, (*exchange).subscribe},
	{"POST", formPath, service.Read, (*exchange).subscribe},
	{"GET", "/v1/load/{topic}", service.Load, (*exchange).load},
	{"POST", "/v1/handled/{id}", service.ReportHandled, (*exchange).reportHandled},
	{"GET", "/v1/producers/{name}", service.GetProducer, (*exchange).producer},
	{"POST", "/v1/producers/{name}", service.OpenProducer, (*exchange).openProducer},
	{"GET", "/v1/groups", service.ListGroups, (*exchange).groups},
	{"GET", "/v1/groups/{group}", service.GetGroup, (*exchange).group},
	{"POST", "/v1/groups/{group}", service.CreateGroup, (*exchange).createGroup},
	{"DELETE", "/v1/groups/{group}", service.DeleteGroup, (*exchange).deleteGroup},
	{"GET", "/v1/seek/{group}", service.PreviewSeek, (*exchange).previewSeek},
	{"POST", "/v1/seek/{group}", service.SeekGroup, (*exchange).seekGroup},
	{"GET", "/v1/skip/{group}", service.PreviewSkip, (*exchange).previewSkip},
	{"POST", "/v1/skip/{group}", service.SkipInGroup, (*exchange).skip},
	{"POST", "/v1/join/{group}", service.JoinGroup, (*exchange).join},
	{"POST", "/v1/commit/{group}", service.Commit, (*exchange).commit},
	{"GET", "/v1/dead-letters/{group}", service.ListDeadLetters, (*exchange).deadLetters},
	{"DELETE", "/v1/dead-letters/{group}", service.DropDeadLetters, (*exchange).dropDeadLetters},
	{"POST", "/v1/retry/{group}", service.RetryDeadLetters, (*exchange).retryDeadLetters},
	{"GET", "/v1/topics", service.ListTopics, (*exchange).topics},
	{"GET", "/v1/explain", service.Explain, (*exchange).explain},
	{"GET", "/v1/status", service.GetStatus, (*exchange).status},
	{"GET", "/v1/cluster", service.GetOverview, (*exchange).overview},
	{"GET", "/v1/subscriptions", service.ListSubscriptions, (*exchange).subscriptions},
	{"GET", "/v1/tenants", service.ListTenants, (*exchange).tenants},
	{"GET", "/v1/group-summaries", service.ListGroups, (*exchange).groupSummaries},
	{"GET", "/v1/tree", service.BrowseTopics, (*exchange).tree},
	{"GET", "/v1/layout", service.GetLayout, (*exchange).layout},
	{"GET", "/v1/members", service.ListMembers, (*exchange).members},
	{"POST", "/v1/members/{id}", service.ChangeMember, (*exchange).changeMember},
	{"GET", "/v1/retention", service.GetRetention, (*exchange).retention},
	{"GET", "/v1/retention/preview", service.PreviewRetention, (*exchange).previewRetention},
	{"POST", "/v1/retention", service.SetRetention, (*exchange).setRetention},
	{"DELETE", "/v1/retention", service.SetRetention, (*exchange).deleteRetention},
	{"GET", "/v1/deletions/preview", service.PreviewDeletion, (*exchange).previewDeletion},
	{"POST", "/v1/deletions", service.Delete, (*exchange).delete},
	{"GET", "/v1/erasures", service.ListErasures, (*exchange).erasures},
	{"POST", "/v1/erasures/begin", service.BeginErasures, (*exchange).beginErasures},
	{"GET", "/v1/removals/preview", service.PreviewRemoval, (*exchange).previewRemoval},
	{"GET", "/v1/quotas", service.ListQuotas, (*exchange).quotas},
	{"POST", "/v1/quotas", service.SetQuota, (*exchange).setQuota},
	{"DELETE", "/v1/quotas", service.SetQuota, (*exchange).deleteQuota},
	{"GET", "/v1/tokens", service.ListTokens, (*exchange).tokens},
	{"POST", "/v1/tokens/{name}", service.CreateToken, (*exchange).createToken},
	{"DELETE", "/v1/tokens/{name}", service.RevokeToken, (*exchange).revokeToken},
	{"POST", "/v1/rotate/{name}", service.RotateToken, (*exchange).rotateToken},
	{"POST", "/v1/user-tokens", service.IssueUserToken, (*exchange).issueUserToken},
	{"GET", "/v1/certificates", service.ListCertificates, (*exchange).certificates},
	{"POST", "/v1/revocations", service.RevokeCertificates, (*exchange).revokeCertificates},
	{"DELETE", "/v1/revocations/{fingerprint}", service.ReinstateCertificate, (*exchange).reinstateCertificate},
	{"GET", "/v1/settings", service.GetStatus, (*exchange).settings},
	{"POST", "/v1/settings", service.ChangeSettings, (*exchange).changeSettings},
	{"GET", "/v1/parse", service.GetCaller, (*exchange).parse},
	{"GET", "/v1/session", service.GetCaller, (*exchange).whoami},
	{"POST", "/v1/session", public, (*exchange).signIn},
	{"DELETE", "/v1/session", public, (*exchange).signOut},
	{"GET", "/v1/login", public, (*exchange).describeLogin},
	{"POST", "/v1/login", public, (*exchange).login},
	{"GET", "/v1/openapi.json", public, func(x *exchange) error { return x.reply(http.StatusOK, jsonType, openAPI) }},
}

// withBody lists the paths whose POST has a body.
var withBody = []string{
	"/v1/messages/{topic}", "/v1/messages", formPath, "/v1/commit/{group}", "/v1/session", "/v1/login",
}

func (r route) readsBody() bool { return r.method == "POST" && slices.Contains(withBody, r.path) }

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

	caller *service.Caller // nil for a public route
	full   error           // set once the request has exceeded the memory budget; see kept
}

// ServeHTTP implements http.Handler. It doesn't use http.ServeMux, which would redirect the topic
// a/../b to the topic b.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	x := &exchange{Handler: h, w: w, r: r, connected: r.Context()}
	if r.ContentLength != 0 { // on a request without a body, a read deadline would cancel the context
		http.NewResponseController(w).SetReadDeadline(time.Now().Add(readLimit))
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

// refuseCaller returns the error of an authentication, or sends it as an event. An EventSource gives up on any status
// but 200, so it would never return to a node that isn't ready yet.
func (x *exchange) refuseCaller(r route, err error) error {
	streams := r.call == service.Read || r.call == service.JoinGroup
	if !streams || x.streamType() != sseType || !toProblem(err).Retry {
		return err
	}

	w := &eventWriter{x: x, format: sseType, id: x.r.Header.Get("Last-Event-ID")}
	return w.finish(err)
}

// hasBody consumes the start of the body, and reports whether it says anything. Many clients send {} for nothing.
func (x *exchange) hasBody() bool {
	if x.r.ContentLength == 0 {
		return false
	}
	start, err := io.ReadAll(io.LimitReader(x.r.Body, 3))
	return err != nil || (len(start) > 0 && string(start) != "{}")
}

// parseTarget sets x.name and x.query. If the path leaves its placeholder empty, a parameter can fill it. Browsers need
// that for the names . and .., which they remove from a path even if they are escaped: /v1/load/?topic=.. is unchanged.
func (x *exchange) parseTarget(placeholder, name string) error {
	if x.r.URL.ForceQuery {
		return errMalformedQuery
	}
	if placeholder == "" || name != "" {
		x.name = strings.Clone(name)
		return x.parseQuery(x.r.URL.RawQuery, x.operation.parameters)
	}

	err := x.parseQuery(x.r.URL.RawQuery, slices.Concat(x.operation.parameters, []string{placeholder}))
	x.name = x.query.Get(placeholder)
	x.query.Del(placeholder)
	return err
}

// maxParameters limits a query, including the repetitions of a parameter. It leaves room for a read's options.
const maxParameters = topic.MaxFilters + 100

var errMalformedQuery = invalid(
	"the query is malformed: percent-encode the characters %%, ?, & and ; in topics and values")

// parseQuery sets x.query. Unlike url.ParseQuery, it stops at the first parameter that the route doesn't accept.
func (x *exchange) parseQuery(query string, known []string) error {
	onlySeparators := query != "" && strings.Trim(query, "&") == ""
	if onlySeparators || strings.Contains(query, ";") {
		return errMalformedQuery
	}
	if strings.Count(query, "&") >= maxParameters {
		return invalid("the query has more than %d parameters: send fewer, and at most 10,000 filters", maxParameters)
	}

	x.query = url.Values{}
	for pair := range strings.SplitSeq(query, "&") {
		key, value, _ := strings.Cut(pair, "=")
		key, keyErr := url.QueryUnescape(key)
		value, valueErr := url.QueryUnescape(value)

		switch {
		case keyErr != nil || valueErr != nil:
			return errMalformedQuery
		case pair == "", key == "_": // jQuery and others add _ to get past caches
			continue
		case slices.Contains(polyfillParameters, key) && slices.Contains(known, "lastEventId"):
		case len(known) == 0:
			return invalid("unknown parameter %.16q: this path has no parameters", key)
		case !slices.Contains(known, key):
			return invalid("unknown parameter %.16q: use %s", key, strings.Join(known, ", "))
		case x.query.Has(key) && !x.repeatable(key):
			return invalid("parameter %s is repeated: give it once", key)
		}
		x.query.Add(key, strings.Clone(value))
	}
	return checkPluses(query)
}

// keyOf returns the decoded key of a pair in a query, or "" if it is malformed. A check that compared the encoded key
// would miss %66ilter, which parseQuery accepts as filter.
func keyOf(pair string) string {
	key, _, _ := strings.Cut(pair, "=")
	key, _ = url.QueryUnescape(key)
	return key
}

// withSpaces lists the parameters in which a + can't make a request miss its target: texts, and times.
var withSpaces = []string{"search", "where", "reason", "member", "from", "until", "at", "diff", "time"}

// formEncoded matches what the encoders of forms write. They escape all other characters, including slashes.
var formEncoded = regexp.MustCompile(`^[\w*.~%+-]*$`)

// checkPluses refuses a + that is probably meant as itself, as in filter=sms/+49. In a query it stands for a space, so
// the request would concern another name. It is accepted in a value that an encoder has written.
func checkPluses(query string) error {
	for pair := range strings.SplitSeq(query, "&") {
		_, value, _ := strings.Cut(pair, "=")
		if !strings.Contains(value, "+") || formEncoded.MatchString(value) {
			continue
		}
		if key := keyOf(pair); !slices.Contains(withSpaces, key) {
			return invalid("%.16s has a +, which stands for a space in a query: write %%2B for a plus, or %%20 for a space", key)
		}
	}
	return nil
}

// repeatable reports whether a parameter is a list.
func (x *exchange) repeatable(key string) bool {
	return slices.Contains([]string{"filter", "add_filter", "header", "unchanged", "fingerprint"}, key) ||
		slices.Contains(rightParameters, key) || (key == "name" && x.r.URL.Path == "/v1/groups")
}

// text returns a parameter as valid UTF-8. The call may be forwarded to another node, and protobuf can't encode invalid
// strings.
func (x *exchange) text(key string) string { return strings.ToValidUTF8(x.query.Get(key), "\uFFFD") }

// flag returns a parameter that must be true or false. It is false if it's missing.
func (x *exchange) flag(key string) (bool, error) {
	if !x.query.Has(key) {
		return false, nil
	}
	value, err := strconv.ParseBool(x.query.Get(key))
	if err != nil {
		return false, invalid("%s = %.40q: want true or false", key, x.query.Get(key))
	}
	return value, nil
}

// credentialsOf returns what a request says about its caller. It never sets the fields for calls between nodes.
func credentialsOf(r *http.Request) service.Credentials {
	authorization := slices.DeleteFunc(slices.Clone(r.Header.Values("Authorization")), forProxy)
	c := service.Credentials{
		Authorization: strings.Join(authorization, ","), Address: r.RemoteAddr, Protocol: "http",
		Clusters: r.Header.Values(api.ClusterKey), Budget: budget.OfRequest(r),
	}

	// A browser adds its cookie and its client certificate for any page. If they counted, a script in an application's
	// page would have the rights of an operator who uses the console in another tab.
	if fromOtherOrigin(r) {
		return c
	}
	c.TLS = r.TLS
	if cookie, err := r.Cookie(cookieName); err == nil && len(authorization) == 0 {
		c.Authorization = "Bearer " + cookie.Value
	}
	return c
}

// authenticate sets x.caller, if the request's credentials allow the call.
func (x *exchange) authenticate(call service.Call) (err error) {
	x.caller, err = x.Service.Authenticate(x.r.Context(), credentialsOf(x.r), call)
	if err != nil {
		return err
	}

	if id := x.Service.Cluster(); id != "" { // a client that sends it back notices a restore
		x.w.Header().Set(api.ClusterKey, id)
	}
	return nil
}

// context returns the context for a call.
func (x *exchange) context() context.Context {
	if slices.ContainsFunc(x.r.Header.Values("Prefer"), noWait.MatchString) {
		return quota.WithShortWait(x.r.Context())
	}
	return x.r.Context()
}

// noWait matches a Prefer header (RFC 7240) of a client that waits for quotas on its own side.
var noWait = regexp.MustCompile(`(?i)(^|,)\s*wait\s*=\s*0\s*($|[,;])`)

// unary makes a call that has one response.
func unary[Q, R any](x *exchange, call *service.Unary[Q, R], q *Q) (*R, error) {
	ctx, cancel := context.WithTimeout(x.context(), callLimit)
	defer cancel()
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
