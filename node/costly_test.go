//go:build !race

package node_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/internal/wait"
	"chorale/node/delivery/where"
	"chorale/node/rpc"
	"chorale/node/service"
	"chorale/node/service/servicetest"
	"chorale/node/web"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"
)

// These tests send costly input to each route and call, and bound what the node allocates for it. They start from the
// valid requests in the tables of rights, and replace one parameter, header, body or field at a time. Those come from
// openapi.json and the protobuf descriptors, so a new one is covered without a change here.
//
// The tests measure the whole process, so they must not be parallel. With -v, they list the costliest requests.

const (
	// textBytes is about the longest text that fits into the head of an HTTP request, and into a position.
	textBytes = 60 << 10
	// bulkBytes is enough for the longest lists that a request may have.
	bulkBytes = 3 << 20
)

// These match the names of the inputs that may cost more per byte. All have a limit on their elements.
var (
	filterSets = regexp.MustCompile(`(filters?|names?): (many|deep) names$|: filters$`)
	longLists  = regexp.MustCompile(`: (\d+ small|messages|headers|empty lists|pins|starts|spans|(many|deep) names)$`)
)

// allowance returns how many bytes a node may allocate for an input of some size. That includes garbage.
func allowance(name string, hasToken bool, received int) int {
	const perRefusal, perCall = 128 << 10, 2 << 20

	switch {
	case !hasToken && strings.HasSuffix(name, ": cookies"): // net/http parses up to 3,000
		return perRefusal + 32*received
	case !hasToken:
		return perRefusal + 8*received
	case strings.Contains(name, "where: "): // CEL's parser is costly, which is why a condition is so short
		return perCall + 1500*min(received, where.MaxBytes) + 16*received
	case filterSets.MatchString(name) && !strings.Contains(name, "body: "): // a read builds up to five tries
		return perCall + 320*received
	case longLists.MatchString(name), strings.HasPrefix(name, "GET /metrics, Accept: "): // Prometheus sorts the types
		return perCall + 128*received
	}
	return perCall + 24*received
}

// costRig is a node in memory that demands tokens.
type costRig struct {
	t       *testing.T
	service *service.Service
	tokens  map[string]string // by the kind of caller
	texts   map[string]map[string]string
}

func newCostRig(t *testing.T) *costRig {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}

	n := servicetest.Solo(t, true)
	n.Publish("", "a/x")
	options := service.Options{
		Replica: n.Replica, Log: hclog.NewNullLogger(), ElectionTimeout: time.Second,
		Members: func() []*api.MemberStatus { return []*api.MemberStatus{{NodeId: "solo"}} },
	}
	r := &costRig{t: t, service: service.New(options)}
	r.texts = costlyTexts(r.service.Cluster())

	ctx := t.Context()
	options.Plaintext = true
	root := must.Get(service.New(options).Authenticate(ctx, service.Credentials{}, service.CreateToken))
	secret := must.Get(service.CreateToken.Do(ctx, root, servicetest.Tokens()['o'])).Secret

	credentials := service.Credentials{Authorization: "Bearer " + secret}
	backend := must.Get(r.service.Authenticate(ctx, credentials, service.IssueUserToken))
	user := must.Get(service.IssueUserToken.Do(ctx, backend,
		&api.IssueUserTokenRequest{User: "eve", Subscribe: []string{"a/**"}, Ttl: api.Duration(time.Hour)}))

	r.tokens = map[string]string{"no token": "", "end user": user.Token, "backend": secret}
	return r
}

// check sends a request of some size as each kind of caller. The function send returns the start of the answer.
func (r *costRig) check(name string, size int, send func(token string) string) {
	// The replica allocates in the background, and pools and caches must fill first.
	const attempts = 8

	for caller, token := range r.tokens {
		allowed := allowance(name, token != "", size)
		for attempt := 1; ; attempt++ {
			var answer string
			allocated := r.measure(func() { answer = send(token) })
			if allocated > allowed && attempt < attempts {
				continue
			}

			report := fmt.Sprintf("%s (%s): %d KiB for %d bytes, %d per byte: %.100q",
				name, caller, allocated>>10, size, allocated/size, answer)
			if allocated > allowed || strings.Contains(answer, "bug in this node") {
				r.t.Error("too costly:", report)
			} else if allocated > allowed*3/4 {
				r.t.Log(report)
			}
			break
		}
	}
}

// measure returns the bytes that a request allocates. A handler can outlast its first response, so measure waits for
// the goroutines that the request has started. It gives up on those that stay.
func (r *costRig) measure(request func()) int {
	var before, after runtime.MemStats
	goroutines := runtime.NumGoroutine()
	runtime.ReadMemStats(&before)
	request()

	ctx, cancel := context.WithTimeout(r.t.Context(), time.Second)
	defer cancel()
	wait.Until(ctx, time.Millisecond, func() bool { return runtime.NumGoroutine() <= goroutines })

	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}

// fill repeats a text up to some bytes. It replaces # with the number of the repetition.
func fill(text string, size int) string {
	if !strings.Contains(text, "#") {
		return strings.Repeat(text, size/len(text))
	}

	var b strings.Builder
	for i := 0; ; i++ {
		next := strings.ReplaceAll(text, "#", fmt.Sprint(i))
		if b.Len()+len(next) > size {
			return b.String()
		}
		b.WriteString(next)
	}
}

// deepName stands for names with the most levels, which share only the first one.
var deepName = "a/#" + strings.Repeat("/x", topic.MaxLevels-2)

// costlyTexts returns named values for the parameters, headers and fields that have a syntax of their own. Those with
// the key "" are for all.
func costlyTexts(cluster string) map[string]map[string]string {
	position := func(fields string) string {
		text := verify.PositionPrefix + "cluster=" + cluster + "&filter=a/**&seq=0&history=9" + fields
		return fmt.Sprintf("%s&sum=%08x", text, crc32.Checksum([]byte(text), crc32.MakeTable(crc32.Castagnoli)))
	}
	positions := map[string]string{
		"unknown fields": position(fill("&#=", textBytes/2)),
		"deep pin":       position("&pinned=1+" + fill("/", textBytes)),
		"pins":           position("&unread=**" + fill("&pinned=1+a/#", textBytes)),
		"starts":         position(fill("&unread=a/#", textBytes)),
		"spans":          position(fill("&deleted=0-0-1-9+a/#", textBytes)),
		"filters":        position(fill("&filter="+deepName, textBytes)),
	}

	const conditionBytes = where.MaxBytes - 20
	jwtPart := base64.RawURLEncoding.EncodeToString([]byte(`{"a":[` + fill("{},", 360) + `0]}`))
	return map[string]map[string]string{
		"": {
			"control characters": fill("\x01", textBytes),
			"levels":             fill("a/", textBytes) + "a",
			"commas":             fill(",", textBytes),
		},
		"position":      positions,
		"lastEventId":   positions,
		"Last-Event-ID": positions,
		"leases":        {"pairs": fill("#:1,", textBytes)},
		"Accept":        {"types": fill("a/b;q=1,", textBytes)},
		"Cookie":        {"cookies": fill("chorale_token=a;", textBytes/2)},
		"Authorization": {"JWT": "Bearer " + jwtPart + "." + fill("a", textBytes) + ".a"},
		"where": {
			"folded ranges": `payload.matches("(?i)[` + fill("B-\U0001e942", 500) + `]")`,
			"classes":       `payload.matches(r"(?i)[` + fill(`\pL`, 500) + `]")`,
			"comparisons":   fill("json==json||", 2900) + "true",
			"operands":      fill("1||", conditionBytes) + "1",
			"constants":     "seq in [" + fill("1,", conditionBytes) + "1]",
			"signs":         fill("-", conditionBytes) + "1",
			"fields":        "json" + fill(".a", conditionBytes),
			"parentheses":   fill("(", conditionBytes),
			"errors":        fill("$", conditionBytes),
		},
	}
}

// textsFor returns the named values for a parameter, header or field.
func (r *costRig) textsFor(key string) map[string]string {
	all := maps.Clone(r.texts[""])
	maps.Copy(all, r.texts[key])
	return all
}

// costlyBodies returns named bodies. Their conditions fail, so that the node doesn't write files in the background.
func costlyBodies() map[string]string {
	const start = `{"topic":"a/x","expect":0`
	list := func(field, element string, n int) string {
		return start + `,"` + field + `":[` + strings.Repeat(element+",", n) + element + "]}"
	}
	return map[string]string{
		"empty messages":    strings.Repeat("{}", message.MaxBatchMessages),
		"messages":          strings.Repeat(start+"}", message.MaxBatchMessages),
		"empty lists":       strings.Repeat(start+`,"headers":[]}`, 10_000),
		"empty headers":     list("headers", "{}", 340_000),
		"numbers as header": list("headers", "0", 500_000),
		"headers":           fill(list("headers", `{"key":"k"}`, 21_000), bulkBytes),
		"filters":           list("unchanged", "0", 1_000_000),
		"unknown fields":    start + fill(`,"":0`, bulkBytes) + "}",
		"long name":         `{"` + fill("\x7f", bulkBytes) + `":0}`,
		"long topic":        `{"topic":"` + fill("\x7f", bulkBytes) + `"}`,
		"long number":       `{"expect":` + fill("1", bulkBytes) + "}",
		"nesting":           fill("[", 10_000),
		"many names":        "until=tip" + fill("&filter=a/#", 130_000),
	}
}

// describedRoute is an operation in openapi.json.
type describedRoute struct {
	Parameters []struct {
		Name string
		Ref  string `json:"$ref"`
	}
}

// validTarget returns the shortest target that httpRights has for a route, or else the route's path.
func validTarget(method, pattern string) *url.URL {
	prefix, _, named := strings.Cut(pattern, "{")
	var targets []string
	for request := range httpRights {
		rest, ok := strings.CutPrefix(request, method+" "+prefix)
		if ok && (named || !strings.HasPrefix(rest, "/")) {
			targets = append(targets, strings.Fields(request)[1])
		}
	}
	if targets == nil {
		return &url.URL{Path: prefix}
	}

	slices.Sort(targets)
	return must.Get(url.Parse(slices.MinFunc(targets, func(a, b string) int { return len(a) - len(b) })))
}

func TestCostlyHTTPRequests(t *testing.T) {
	r := newCostRig(t)
	var described struct {
		Paths      map[string]map[string]describedRoute
		Components struct {
			Parameters map[string]struct{ Name string }
		}
	}
	must.OK(t, json.Unmarshal(must.Get(os.ReadFile("web/openapi.json")), &described))
	for _, page := range []string{"/metrics", "/healthz", "/readyz"} {
		described.Paths[page] = map[string]describedRoute{"get": {}}
	}

	bodies := costlyBodies()
	for pattern, operations := range described.Paths {
		for method, route := range operations {
			method = strings.ToUpper(method)
			valid := httpInput{name: method + " " + pattern, method: method, target: *validTarget(method, pattern)}

			r.varyHeaders(valid)
			r.varyParameter(valid, "_")
			r.varyParameter(valid, "#") // unknown ones
			for _, p := range route.Parameters {
				r.varyParameter(valid, cmp.Or(p.Name, described.Components.Parameters[path.Base(p.Ref)].Name))
			}

			if prefix, _, named := strings.Cut(pattern, "{"); named {
				for name, text := range r.textsFor("") {
					in := valid
					in.target.Path = prefix + text
					r.checkHTTP(in, "path: "+name)
				}
			}

			for name, body := range bodies {
				in := valid
				in.body = body
				if pattern == "/v1/messages/{topic}" {
					in.target.RawQuery = "expect=0"
				}
				r.checkHTTP(in, "body: "+name)
			}
		}
	}
}

type httpInput struct {
	name, method string
	target       url.URL
	header, text string
	body         string
}

func (r *costRig) varyHeaders(in httpInput) {
	for _, in.header = range []string{
		"Accept", "Accept-Encoding", "Authorization", "Cookie", "Last-Event-ID", "Origin", "Prefer", "Forwarded",
		"Chorale-Cluster", "Chorale-Producer", "Chorale-Number",
	} {
		for name, text := range r.textsFor(in.header) {
			in.text = strings.ReplaceAll(text, "\x01", "\xff") // the server refuses control characters in headers
			r.checkHTTP(in, in.header+": "+name)
		}
	}
}

func (r *costRig) varyParameter(in httpInput, key string) {
	others := in.target.Query()
	others.Del(key)

	queries := map[string]string{
		"repeated":   fill("&"+key, textBytes/4),
		"many names": fill("&"+key+"=a/#", textBytes),
		"deep names": fill("&"+key+"="+deepName, textBytes),
	}
	escape := strings.NewReplacer("&", "%26", "+", "%2B", "\x01", "%01")
	for name, text := range r.textsFor(key) {
		queries[name] = "&" + key + "=" + escape.Replace(text)
	}

	for name, query := range queries {
		in.target.RawQuery = others.Encode() + query
		r.checkHTTP(in, key+": "+name)
	}
}

func (r *costRig) checkHTTP(in httpInput, variant string) {
	handler := &web.Handler{Service: r.service, Next: web.Monitoring(r.service, false), Now: time.Now}
	size := len(in.target.RequestURI()) + len(in.text) + len(in.body)

	r.check(in.name+", "+variant, size, func(token string) string {
		q := httptest.NewRequestWithContext(r.t.Context(), in.method, "/", strings.NewReader(in.body))
		q.URL = &in.target
		if token != "" {
			q.Header.Set("Authorization", "Bearer "+token)
		}
		if in.header != "" {
			q.Header.Set(in.header, in.text)
		}

		w := &firstWrite{ResponseWriter: httptest.NewRecorder()}
		handler.ServeHTTP(w, q)
		return w.start
	})
}

// firstWrite is the response to a client that leaves after the first bytes. That ends a stream.
type firstWrite struct {
	http.ResponseWriter
	start string
}

func (w *firstWrite) Write(b []byte) (int, error) {
	w.start = cmp.Or(w.start, string(b[:min(len(b), 200)]))
	return 0, io.ErrClosedPipe
}

func TestCostlyGRPCRequests(t *testing.T) {
	r := newCostRig(t)
	server := rpc.New(rpc.Options{Service: r.service})
	listener := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	go server.Serve(listener)
	defer server.Stop()

	conn := must.Get(grpc.NewClient(listener.Addr().String(), grpc.WithNoProxy(),
		grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer conn.Close()

	for name, m := range eachMethod {
		valid := dynamicpb.NewMessage(m.Input())
		text := strings.ReplaceAll(servicetest.Rights[name].Request, `["a/**"]`, `["a/x"]`) // it would cover the others
		must.OK(t, protojson.Unmarshal([]byte(cmp.Or(text, "{}")), valid))
		method := fmt.Sprintf("/%s/%s", m.Parent().FullName(), name)

		r.varyFields(m.Input(), name, func(variant string, fields []byte) {
			request := append(must.Get(proto.Marshal(valid)), fields...) // the later value of a field wins
			r.check(variant, len(request), func(token string) string {
				ctx, cancel := context.WithCancel(visitor{token: token}.context(t))
				defer cancel()

				stream := must.Get(conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method,
					grpc.ForceCodecV2(rawCodec{})))
				_ = stream.SendMsg(request) // RecvMsg returns the error
				return fmt.Sprintf("%.200v", stream.RecvMsg(nil))
			})
		})
	}
}

// rawCodec sends bytes, and drops responses. So the client allocates next to nothing.
type rawCodec struct{}

func (rawCodec) Name() string                         { return "proto" }
func (rawCodec) Unmarshal(mem.BufferSlice, any) error { return nil }
func (rawCodec) Marshal(v any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(v.([]byte))}, nil
}

func encodeField(number protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), value)
}

// smallestEntries has valid entries for lists of messages. The condition fails, as in costlyBodies.
var smallestEntries = map[protoreflect.Name]proto.Message{
	"messages": &api.Message{Topic: "a/x", ExpectedLastSeq: new(uint64)},
	"headers":  &api.Header{Key: "k"},
}

// varyFields calls try with costly encodings of each field of a message, and of the messages in it.
func (r *costRig) varyFields(d protoreflect.MessageDescriptor, name string, try func(variant string, fields []byte)) {
	const unknown = 1000
	try(name+": unknown fields", bytes.Repeat(encodeField(unknown, nil), textBytes))

	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		name := name + "." + string(f.Name())
		isText := f.Kind() == protoreflect.StringKind || f.Kind() == protoreflect.BytesKind
		smallest := must.Get(proto.Marshal(smallestEntries[f.Name()]))

		counts := []int{100_000} // protobuf lets any field occur many times
		if f.Cardinality() == protoreflect.Repeated {
			counts = []int{topic.MaxFilters - 1, 21_000, api.MaxCommitMessages, 500_000}
		}
		for _, n := range counts {
			try(fmt.Sprintf("%s: %d empty", name, n), bytes.Repeat(encodeField(f.Number(), nil), n))
			if len(smallest) > 0 {
				try(fmt.Sprintf("%s: %d small", name, n), bytes.Repeat(encodeField(f.Number(), smallest), n))
			}
		}

		if isText {
			for variant, text := range r.textsFor(string(f.Name())) {
				try(name+": "+variant, encodeField(f.Number(), []byte(text)))
			}
			try(name+": 1 MiB", encodeField(f.Number(), bytes.Repeat([]byte{1}, 1<<20)))
		}

		if isText && f.IsList() {
			lists := map[string]string{"many names": fill("a/# ", 68_000), "deep names": fill(deepName+" ", 200_000)}
			for variant, names := range lists {
				var fields []byte
				for text := range strings.FieldsSeq(names) {
					fields = append(fields, encodeField(f.Number(), []byte(text))...)
				}
				try(name+": "+variant, fields)
			}
		}

		if f.Message() != nil {
			r.varyFields(f.Message(), name, func(variant string, inner []byte) {
				try(variant, encodeField(f.Number(), slices.Concat(smallest, inner)))
			})
		}
	}
}
