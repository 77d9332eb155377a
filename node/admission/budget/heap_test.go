//go:build !race

package budget_test

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/service"
	"chorale/node/service/servicetest"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// The tests of this file show that a node holds at most twice the memory that it charges; see rig.check. The race
// detector makes them very slow, and crashes in them, so make test-all runs them without it.

// heavyBytes is the least that a heavy request must cost. Otherwise it hasn't done its work.
const heavyBytes = 128 << 10

// heavy returns the requests of a call that take much memory, or nil. All fields of the first one are also enlarged.
func (r *rig) heavy(call string) (requests []proto.Message) {
	output := &api.Message{Topic: "a/out", Headers: []*api.Header{{Key: "k"}}}
	for _, shape := range shapes {
		filters := []string{"a/" + shape + "/**"}
		switch call {
		case "Subscribe":
			requests = append(requests, &api.SubscribeRequest{Filters: filters, MaxBatchBytes: math.MaxUint32},
				&api.SubscribeRequest{Filters: filters, Start: &api.SubscribeRequest_FromLatest{FromLatest: true}},
				&api.SubscribeRequest{Filters: filters, Where: "size(payload) >= 0"})
		case "Read":
			requests = append(requests, &api.SubscribeRequest{Filters: filters},
				&api.SubscribeRequest{Filters: filters, Backward: true})
		case "JoinGroup":
			for _, slots := range []uint32{2, topic.MaxSlots} {
				group := &api.GroupConfig{Name: fmt.Sprint("a/", r.State().Registers().Version()), Filters: filters, Slots: slots}
				requests = append(requests, &api.JoinGroupRequest{Group: group, Deliver: true})
			}
		}
	}
	switch call {
	case "Publish":
		return []proto.Message{
			&api.PublishRequest{Batch: servicetest.Batch(strings.Repeat("x", 900<<10), "a/out")},
			&api.PublishRequest{Batch: servicetest.Batch("", slices.Repeat([]string{"a/out"}, 60_000)...)},
		}
	case "Send":
		return []proto.Message{&api.SendRequest{Messages: []*api.Message{output}}}
	case "Commit":
		return []proto.Message{r.commit(output)}
	case "Get":
		return []proto.Message{&api.GetRequest{Topic: "a/large/0"}, &api.GetRequest{Topic: "a/headers/0"}}
	case "Load":
		return []proto.Message{&api.LoadRequest{Topic: "a/large/0"}, &api.LoadRequest{Topic: "a/headers/0"}}
	case "ListTopics":
		return []proto.Message{&api.ListTopicsRequest{Filters: []string{"a/**"}}}
	case "ListGroups":
		return []proto.Message{&api.ListGroupsRequest{}}
	case "ListDeadLetters":
		return []proto.Message{&api.ListDeadLettersRequest{Group: "a/owned"}}
	}
	return requests
}

// commit returns the next commit for the member of rig.keepMember.
func (r *rig) commit(messages ...*api.Message) *api.CommitRequest {
	slot := do(r, service.GetGroup, &api.GetGroupRequest{Name: "a/owned"}).Slots[0]
	return &api.CommitRequest{
		Group: "a/owned", Lease: slot.Lease, AfterSeq: &slot.Seq, Messages: messages, DeadLetter: "dead",
		Position: must.Get(verify.ParsePosition(slot.Position)).At(r.State().End()).String(),
	}
}

// TestCallsChargeWhatTheyHold takes its calls from the server, so it covers a new call without a change. It begins with
// the request in servicetest.Rights. Add a call to rig.heavy if that request doesn't make it work hard.
func TestCallsChargeWhatTheyHold(t *testing.T) {
	var audited []protoreflect.MethodDescriptor
	run(t, func(r *rig) {
		r.fill()
		for _, m := range r.methods() {
			if servicetest.Rights[string(m.Name())].Audited {
				audited = append(audited, m)
			} else {
				r.checkMethod(m)
			}
		}
	})
	for _, m := range audited { // it may change the cluster for good
		run(t, func(r *rig) { r.checkMethod(m) })
	}
}

func (r *rig) methods() (all []protoreflect.MethodDescriptor) {
	for _, name := range slices.Sorted(maps.Keys(r.server.GetServiceInfo())) {
		d := must.Get(protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name)))
		methods := d.(protoreflect.ServiceDescriptor).Methods()
		for i := range methods.Len() {
			if strings.HasPrefix(name, "chorale.") {
				all = append(all, methods.Get(i))
			}
		}
	}
	return all
}

// checkMethod enlarges one field at a time, as far as the node accepts.
func (r *rig) checkMethod(m protoreflect.MethodDescriptor) {
	name := string(m.Name())
	first := func() protoreflect.Message {
		if requests := r.heavy(name); requests != nil {
			return requests[0].ProtoReflect()
		}
		q := must.Get(protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName())).New()
		if err := protojson.Unmarshal([]byte(cmp.Or(servicetest.Rights[name].Request, "{}")), q.Interface()); err != nil {
			r.t.Fatal(err)
		}
		return q
	}
	most, _ := r.call(m, name, first().Interface())
	for _, path := range fieldPaths(m.Input(), nil) {
		for _, attempts := range enlargements(path[len(path)-1]) {
			for i, enlarge := range attempts {
				q := first()
				enlarge(parentOf(q, path))
				what := fmt.Sprintf("%s with %s, size %d", name, path[len(path)-1].FullName(), i)
				charged, refusal := r.call(m, what, q.Interface())
				if most = max(most, charged); refusal == "" {
					break
				}
			}
		}
	}
	for i := range r.heavy(name) {
		charged, refusal := r.call(m, fmt.Sprint(name, ", heavy request ", i), r.heavy(name)[i])
		if refusal != "" || max(most, charged) < heavyBytes {
			r.t.Errorf("%s: heavy request %d has cost only %d bytes: %s", name, i, charged, refusal)
		}
	}
}

type field = protoreflect.FieldDescriptor

// fieldPaths returns the way to each field of a message, and of the messages in it.
func fieldPaths(d protoreflect.MessageDescriptor, above []field) (paths [][]field) {
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		path := append(slices.Clip(above), f)
		paths = append(paths, path)
		if f.Message() != nil && !f.IsMap() && !slices.Contains(above, f) {
			paths = append(paths, fieldPaths(f.Message(), path)...)
		}
	}
	return paths
}

// parentOf returns the message that has the last field of a path. In a list, it follows the first entry.
func parentOf(m protoreflect.Message, path []field) protoreflect.Message {
	for _, f := range path[:len(path)-1] {
		switch v := m.Mutable(f); {
		case !f.IsList():
			m = v.Message()
		case v.List().Len() == 0:
			m = v.List().AppendMutable().Message()
		default:
			m = v.List().Get(0).Message()
		}
	}
	return m
}

type edit func(protoreflect.Message)

// enlargements returns the ways to make a field large. Each has attempts of falling sizes, which follow the limits of
// the API.
func enlargements(f field) [][]edit {
	attempts := func(set func(m protoreflect.Message, size int), sizes ...int) (all []edit) {
		for _, size := range sizes {
			all = append(all, func(m protoreflect.Message) { set(m, size) })
		}
		return all
	}
	extend := func(bytes int) func(protoreflect.Message, int) {
		return func(m protoreflect.Message, n int) {
			for list := m.Mutable(f).List(); list.Len() < n; {
				switch {
				case f.Message() == nil:
					list.Append(scalar(f, list.Len()%128, bytes, list.Len()))
				case list.Len() == 0:
					list.AppendMutable()
				default:
					list.Append(list.Get(0))
				}
			}
		}
	}
	set := func(m protoreflect.Message, size int) { m.Set(f, scalar(f, size, size, 0)) }
	switch text := f.Kind() == protoreflect.StringKind || f.Kind() == protoreflect.BytesKind; {
	case f.IsMap():
		return [][]edit{attempts(func(m protoreflect.Message, n int) {
			for entries := m.Mutable(f).Map(); entries.Len() < n; {
				entries.Set(scalar(f.MapKey(), entries.Len(), 0, entries.Len()).MapKey(), entries.NewValue())
			}
		}, 100_000, 256)}
	case f.IsList() && text:
		return [][]edit{attempts(extend(0), 100_000, topic.MaxFilters, 1000, 50), attempts(extend(topic.MaxBytes), 5000, 15)}
	case f.IsList():
		return [][]edit{attempts(extend(0), 400_000, 60_000, 20_000, 1000)}
	case text:
		return [][]edit{attempts(set, 4<<20, 900<<10, 60<<10, topic.MaxBytes, 200)}
	case f.Message() != nil:
		return nil
	}
	return [][]edit{attempts(set, math.MaxInt32, topic.MaxSlots)}
}

// scalar returns a value for a field: a number, or a topic of about that many bytes. The ID makes the topic unique.
func scalar(f field, number, bytes, id int) protoreflect.Value {
	name := func() string {
		name := fmt.Sprint("a/", id)
		if bytes > 0 {
			name += strings.Repeat("/x", topic.MaxLevels-2)
		}
		return name + strings.Repeat("x", max(bytes-len(name), 0))
	}
	switch f.Kind() {
	case protoreflect.StringKind:
		return protoreflect.ValueOf(name())
	case protoreflect.BytesKind:
		return protoreflect.ValueOf([]byte(name()))
	case protoreflect.BoolKind:
		return protoreflect.ValueOf(true)
	case protoreflect.EnumKind:
		return protoreflect.ValueOf(protoreflect.EnumNumber(number))
	case protoreflect.Int32Kind:
		return protoreflect.ValueOf(int32(number))
	case protoreflect.Uint32Kind:
		return protoreflect.ValueOf(uint32(number))
	case protoreflect.Int64Kind:
		return protoreflect.ValueOf(int64(number))
	case protoreflect.DoubleKind:
		return protoreflect.ValueOf(float64(number))
	}
	return protoreflect.ValueOf(uint64(number))
}

// call checks a request over gRPC, from a client whose window is 0. The refusal is "" if the node has an answer.
func (r *rig) call(m protoreflect.MethodDescriptor, name string, q proto.Message) (charged int64, refusal string) {
	r.t.Helper()
	headers := []string{
		":path", fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name()),
		":method", "POST", ":scheme", "http", ":authority", "test", "content-type", "application/grpc",
	}
	if servicetest.Rights[string(m.Name())].Allowed != "n" { // without TLS, a caller without a token counts as a node
		headers = append(headers, api.AuthorizationKey, "Bearer "+r.secret)
	}
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for pair := range slices.Chunk(headers, 2) {
		encoder.WriteField(hpack.HeaderField{Name: pair[0], Value: pair[1]})
	}
	request := bytes.NewBufferString(http2.ClientPreface)
	out := http2.NewFramer(request, nil)
	out.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
	out.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true})
	body := must.Get(proto.Marshal(q))
	out.WriteData(1, false, binary.BigEndian.AppendUint32([]byte{0}, uint32(len(body))))
	for part := range slices.Chunk(body, 16<<10) {
		out.WriteData(1, false, part)
	}
	out.WriteData(1, true, nil)
	refusal = "no answer"
	charged = r.check(visit{name: name, port: r.grpc, request: request.Bytes(), read: func(conn net.Conn) {
		in := http2.NewFramer(nil, conn)
		in.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
		for f, err := in.ReadFrame(); err == nil; f, err = in.ReadFrame() {
			if h, ok := f.(*http2.MetaHeadersFrame); ok {
				succeeded := slices.Contains(h.Fields, hpack.HeaderField{Name: "grpc-status", Value: "0"})
				if refusal = ""; h.StreamEnded() && !succeeded {
					refusal = fmt.Sprintf("%.200v", h.Fields)
				}
				break
			}
		}
		io.Copy(io.Discard, conn)
	}})
	return charged, refusal
}

// reading returns a client that reads some bytes, and then no more.
func reading(bytes int64) func(net.Conn) {
	return func(conn net.Conn) { io.CopyN(io.Discard, conn, bytes) }
}

// TestHTTPChargesWhatItHolds has the requests for which JSON adds much to the call.
func TestHTTPChargesWhatItHolds(t *testing.T) {
	run(t, func(r *rig) {
		r.fill()
		bodies := map[string]string{
			"POST /v1/messages": strings.Repeat(`{"topic":"a"}`, 60_000),
			"POST /v1/messages?atomic=true": strings.Repeat(
				`{"topic":"a","headers":[`+strings.Repeat(`{"key":"k"},`, 20_000)+`{"key":"k"}]}`, 12),
			"POST /v1/messages/a?" + strings.Repeat("header=k=&", 9000): "",
			"POST /v1/read": strings.Repeat("&filter=a/"+strings.Repeat("%78", 100), topic.MaxFilters),
		}
		for _, path := range []string{
			"groups", "topics?limit=10000&depth=3", "dead-letters/a/owned", "messages/a/headers/0", "load/a/headers/0",
		} {
			bodies["GET /v1/"+path] = ""
		}
		for _, shape := range shapes {
			bodies["GET /v1/messages?filter=a/"+shape+"/**"] = ""
			bodies["POST /v1/join/a/"+shape+"?slots=128&filter=a/"+shape+"/**"] = ""
		}
		for _, line := range slices.Sorted(maps.Keys(bodies)) {
			request := fmt.Appendf(nil, "%s HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %s\r\n"+
				"Content-Length: %d\r\n\r\n%s", line, r.secret, len(bodies[line]), bodies[line])
			name := fmt.Sprintf("%.60s", line)
			charged := r.check(visit{name: name, port: r.http, request: request, read: reading(32 << 10)})
			if charged < heavyBytes {
				t.Errorf("%s has cost only %d bytes", name, charged)
			}
		}
	})
}
