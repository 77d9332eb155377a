package web

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/service"
	"chorale/node/service/servicetest"

	"github.com/google/jsonschema-go/jsonschema"
	"github.com/hashicorp/go-hclog"
)

const friend = "https://friend.example"

// newNode starts a cluster of one node in memory.
func newNode(t testing.TB) *service.Service { return serviceOf(servicetest.Solo(t, true)) }

func serviceOf(n *servicetest.Node) *service.Service {
	return service.New(service.Options{
		Replica: n.Replica, Log: hclog.NewNullLogger(), ElectionTimeout: time.Second, Plaintext: true,
		Members: func() []*api.MemberStatus { return []*api.MemberStatus{{NodeId: "solo"}} },
	})
}

// site is an HTTP server with a client that checks each response against openapi.json.
type site struct {
	*httptest.Server
	t *testing.T
}

func newSite(t *testing.T, a Authenticator, secure bool) site {
	s := httptest.NewUnstartedServer(&Handler{
		Service: a, Next: http.NewServeMux(), Site: Site{Origins: []string{friend}}, Address: "n1:7071", Now: time.Now,
	})
	s.EnableHTTP2 = secure
	if secure {
		s.StartTLS()
	} else {
		s.Start()
	}
	t.Cleanup(s.Close)
	return site{s, t}
}

// open sends a request such as "POST /v1/messages/a BODY", with headers such as "Accept: text/event-stream".
func (s site) open(request string, headers ...string) *http.Response {
	s.t.Helper()
	method, rest, _ := strings.Cut(request, " ")
	target, body, _ := strings.Cut(rest, " ")
	q, err := http.NewRequestWithContext(s.t.Context(), method, s.URL+target, strings.NewReader(body))
	must.OK(s.t, err)
	for _, h := range headers {
		key, value, _ := strings.Cut(h, ": ")
		q.Header.Add(key, value)
	}
	q.Host = q.Header.Get("Host")
	r, err := s.Client().Transport.RoundTrip(q)
	must.OK(s.t, err)
	return r
}

// want sends a request and returns the body. The pattern lists parts of the status, headers and
// body, separated by "...".
func (s site) want(request, pattern string, headers ...string) string {
	s.t.Helper()
	return s.finish(s.open(request, headers...), pattern)
}

func (s site) finish(r *http.Response, pattern string) string {
	s.t.Helper()
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	must.OK(s.t, err)
	got := fmt.Sprintf("status %d %v\n%s", r.StatusCode, r.Header, body)
	rest, ok := got, true
	for part := range strings.SplitSeq("status "+pattern, "...") {
		if _, rest, ok = strings.Cut(rest, part); !ok {
			s.t.Errorf("%s %s: want %s, got %.2000s", r.Request.Method, r.Request.URL, pattern, got)
			break
		}
	}
	conform(s.t, r.Request, r, string(body))
	return string(body)
}

// spec returns the parsed OpenAPI file.
var spec = sync.OnceValue(func() (out map[string]any) {
	if err := json.Unmarshal(openAPI, &out); err != nil {
		panic(err)
	}
	return out
})

// at returns the object at a path of keys, or nil. It follows references.
func at(v any, keys ...string) map[string]any {
	m, _ := v.(map[string]any)
	if ref, ok := m["$ref"].(string); ok {
		m = at(spec(), strings.Split(ref, "/")[1:]...)
	}
	if len(keys) == 0 {
		return m
	}
	return at(m[keys[0]], keys[1:]...)
}

// conform checks that openapi.json describes the status, the content type and each field of a response.
func conform(t testing.TB, q *http.Request, r *http.Response, body string) {
	t.Helper()
	if r.Header.Get("X-Content-Type-Options") != "nosniff" {
		t.Errorf("%s: nosniff is missing", q.URL)
	}
	for path, item := range at(spec(), "paths") {
		prefix, _, named := strings.Cut(path, "{")
		operation := at(item, strings.ToLower(q.Method))
		if operation == nil || q.URL.Path != path && !(named && strings.HasPrefix(q.URL.Path, prefix)) {
			continue
		}
		response := at(operation, "responses", fmt.Sprint(r.StatusCode))
		kind := r.Header.Get("Content-Type")
		schema := at(response, "content", kind, "schema")
		if response == nil || body != "" && schema == nil {
			t.Fatalf("%s %s: openapi.json lacks status %d with %q: %s", q.Method, q.URL, r.StatusCode, kind, body)
		}
		if kind == jsonType {
			body = strings.ReplaceAll(body, "\n", "")
		}
		for line := range strings.Lines(body) {
			if line, ok := strings.CutPrefix(line, "data: "); ok || kind != sseType {
				validate(t, schema, line)
			}
		}
	}
}

var validators sync.Map // by the text of the schema

// validate checks JSON against a schema. Unlike openapi.json, it allows no additional fields.
func validate(t testing.TB, schema map[string]any, text string) {
	t.Helper()
	validator, ok := validators.Load(fmt.Sprint(schema))
	if !ok {
		b := appendJSON(nil, map[string]any{"allOf": []any{schema}, "$defs": at(spec(), "components", "schemas")})
		b = bytes.ReplaceAll(b, []byte("#/components/schemas/"), []byte("#/$defs/"))
		b = bytes.ReplaceAll(b, []byte(`"properties":`), []byte(`"additionalProperties":false,"properties":`))
		var s jsonschema.Schema
		must.OK(t, json.Unmarshal(b, &s))
		resolved, err := s.Resolve(nil)
		must.OK(t, err)
		validator, _ = validators.LoadOrStore(fmt.Sprint(schema), resolved)
	}
	var v any
	must.OK(t, json.Unmarshal([]byte(text), &v))
	if err := validator.(*jsonschema.Resolved).Validate(v); err != nil {
		t.Errorf("openapi.json doesn't describe %.500s: %v", text, err)
	}
}
