package rpc

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/node/monitor/traces"
	"chorale/node/replica"
	"chorale/node/service/quota"
	"chorale/segments"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// token creates a child of the token in ctx, and returns a context with the new token.
func (r *rig) token(ctx context.Context, name string, rights *api.Rights) context.Context {
	return r.with(must(r.access.CreateToken(ctx, &api.CreateTokenRequest{Name: name, Rights: rights})))
}

func (r *rig) with(s *api.TokenSecret) context.Context {
	ctx, cancel := context.WithTimeout(r.t.Context(), timeout)
	r.t.Cleanup(cancel)
	return metadata.AppendToOutgoingContext(ctx, api.AuthorizationKey, "Bearer "+s.Secret)
}

func adminOf(filter string) *api.Rights { return &api.Rights{Admin: []string{filter}} }

// outcomes publishes a batch, and returns the kind of its error or of its outcomes.
func (r *rig) outcomes(ctx context.Context, batch []byte) string {
	stream := must(r.client.Publish(ctx))
	defer stream.CloseSend()
	_ = stream.Send(&api.PublishRequest{Batch: batch}) // Recv returns the error
	got := must(stream.Recv())
	if got.Error != nil {
		return got.Error.Kind.String()
	}
	var kinds []string
	for _, o := range got.Outcomes {
		kinds = append(kinds, o.Kind.String())
	}
	return strings.Join(kinds, " ")
}

// finalError reads a stream to its end.
func finalError[T any](stream interface{ Recv() (T, error) }) error {
	for {
		if _, err := stream.Recv(); err != nil {
			return err
		}
	}
}

func TestPublishRights(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	root := t.Context()
	a, b, ops := r.token(root, "a", adminOf("a/**")), r.token(root, "b", adminOf("b/**")), r.token(root, "ops", adminOf("**"))
	must(r.access.SetQuota(root, &api.Quota{Subtree: "a/few/**", Topics: 2}))
	numbered := func(topic string) []byte {
		var b message.Builder
		b.Add(1, message.Entry{Topic: topic})
		return b.Encode(nil, message.ProducerID{1})
	}
	asNode := func(ctx context.Context) context.Context {
		return metadata.AppendToOutgoingContext(ctx, api.ForwardedKey, "1", onBehalfKey, "0")
	}
	for _, step := range []struct {
		what  string
		ctx   context.Context
		batch []byte
		want  string
	}{
		{"own topics", a, batch("x", "a", "a/b"), "STORED"},
		{"one foreign topic", a, batch("x", "a/b", "ab"), "DENIED"},
		{"posing as a node", asNode(a), batch("x", "b"), "DENIED"},
		{"a forged audit record", asNode(ops), batch("x", "a", access.AuditTopic), "INVALID"},
		{"garbage", a, []byte("garbage"), "INVALID"},
		{"the producer of another team", b, numbered("b"), "STORED"},
		{"that team's message", a, numbered("a"), "STORED"},
		{"its retry", a, numbered("a"), "DUPLICATE"},
		{"too many topics", ops, batch("x", "a/few", "a/few/1", "a/few/2", "a/few/1", "a/fewer"), "STORED TOO_MANY_TOPICS STORED"},
	} {
		if got := r.outcomes(step.ctx, step.batch); got != step.want {
			t.Errorf("%s: got %s, want %s", step.what, got, step.want)
		}
	}
	id := message.ProducerID{1}
	for ctx, want := range map[context.Context]uint64{a: 1, ops: 0} {
		if got := must(r.client.GetProducer(ctx, &api.GetProducerRequest{ProducerId: id[:]})); got.LastNumber != want {
			t.Errorf("the producer's last number is %d, want %d", got.LastNumber, want)
		}
	}
}

// TestSpansNeedRights sees spans by making their queue overflow.
func TestSpansNeedRights(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.server.Traces = traces.New("http://unused", "solo", "test", r.server.Log)
	parent := message.Header{Key: "traceparent", Value: []byte("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")}
	var b message.Builder
	for range 5000 {
		b.Add(0, message.Entry{Topic: "a", Draft: message.Draft{Headers: []message.Header{parent}}})
	}
	for _, c := range []struct{ team, want string }{{"b", "DENIED false"}, {"a", "STORED true"}} {
		outcome := r.outcomes(r.token(t.Context(), c.team, adminOf(c.team)), b.Encode(nil, message.ProducerID{}))
		if got := fmt.Sprint(outcome, " ", r.server.Traces.Dropped() > 0); got != c.want {
			t.Errorf("team %s: got %s, want %s", c.team, got, c.want)
		}
	}
}

// TestStreamsEndWithTheirToken checks idle streams, which no message wakes.
func TestStreamsEndWithTheirToken(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	root := t.Context()
	parent := r.token(root, "parent", adminOf("a/**"))
	for _, c := range []struct {
		name string
		ttl  time.Duration
		end  func()
	}{
		{"expired", time.Second, func() {}},
		{"revoked", 0, func() { must(r.access.RevokeToken(root, &api.TokenName{Name: "revoked"})) }},
		{"rotated", 0, func() { must(r.access.RotateToken(root, &api.TokenName{Name: "rotated"})) }},
		{"orphan", 0, func() { must(r.access.RevokeToken(root, &api.TokenName{Name: "parent"})) }},
	} {
		ctx := r.with(must(r.access.CreateToken(parent, &api.CreateTokenRequest{Name: c.name, Rights: adminOf("a/**"), TtlNanos: int64(c.ttl)})))
		publish, subscribe := must(r.client.Publish(ctx)), must(r.client.Subscribe(ctx, &api.SubscribeRequest{Filters: []string{"a/**"}}))
		must(publish.Header())
		must(subscribe.Header())
		c.end()
		_, late := r.client.GetStatus(ctx, &api.GetStatusRequest{})
		for _, err := range []error{finalError(publish), finalError(subscribe)} {
			if status.Code(err) != codes.Unauthenticated || c.ttl == 0 && status.Code(late) != codes.Unauthenticated {
				t.Errorf("%s: a stream ended with %v, and a later call with %v", c.name, err, late)
			}
		}
	}
}

// TestQuotas uses rates that are so low that a debt outlasts the test.
func TestQuotas(t *testing.T) {
	t.Parallel()
	for name, q := range map[string]*api.Quota{
		"token":   {Token: "team", MessagesPerSecond: 1},
		"subtree": {Subtree: "a/**", BytesPerSecond: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, true)
			root := t.Context()
			noisy := r.token(r.token(root, "team", adminOf("a/**")), "noisy", adminOf("a/**"))
			quiet := r.token(root, "quiet", adminOf("b/**"))
			q.ReadBytesPerSecond, q.Subscriptions = 1, 1
			must(r.access.SetQuota(root, q))

			many := batch("x", slices.Repeat([]string{"a/x"}, 1000)...)
			var b message.Builder
			b.Add(0, slices.Repeat([]message.Entry{{Topic: "a/x"}}, 1000)...)
			atomic := b.Encode(nil, message.ProducerID{}) // can't be split, so it passes and leaves a debt
			got := fmt.Sprintln(r.outcomes(noisy, many), r.outcomes(noisy, atomic), r.outcomes(noisy, atomic), r.outcomes(quiet, batch("x", "b")))
			if got != "THROTTLED STORED THROTTLED STORED\n" {
				t.Errorf("publishing: %s", got)
			}
			request := &api.SubscribeRequest{Filters: []string{"a/x"}, UntilTip: true, MaxBatchBytes: minBatchBytes}
			stream := must(r.client.Subscribe(noisy, request))
			for i, want := range []bool{false, true, false} { // opened, messages, and a sign of life
				if got := must(stream.Recv()); len(got.Records) > 0 != want || strings.Contains(got.Throttled, "bytes read") != (i == 2) {
					t.Fatalf("response %d has %d bytes of messages, and says %q", i, len(got.Records), got.Throttled)
				}
			}
			if err := finalError(must(r.client.Subscribe(noisy, request))); status.Code(err) != codes.ResourceExhausted {
				t.Errorf("a second subscription: %v", err)
			}
			if err := finalError(must(r.client.Subscribe(root, &api.SubscribeRequest{Filters: []string{"**"}, UntilTip: true}))); err != io.EOF {
				t.Errorf("a reader of everything: %v", err)
			}
			q.Subscriptions = 9
			must(r.access.SetQuota(root, q))
			listing := finalError(must(r.client.ListTopics(noisy, &api.ListTopicsRequest{Filters: []string{"a/**"}})))
			lookup := r.server.Call(incoming(noisy), api.Messages_GetLatest_FullMethodName, &api.GetLatestRequest{Topic: "a/x"}, nil)
			if api.RetryAfter(listing) == 0 || api.RetryAfter(lookup) == 0 {
				t.Errorf("a listing got %v, and a lookup %v; want the time to wait", listing, lookup)
			}
			q.ReadBytesPerSecond, q.Subscriptions, q.Remove = 0, 1, []string{"read_bytes_per_second"}
			must(r.access.SetQuota(root, q))
			if open, next := finalError(stream), finalError(must(r.client.Subscribe(noisy, request))); open != io.EOF || next != io.EOF {
				t.Errorf("without the limit on reads: %v, then %v", open, next)
			}
		})
	}
}

// TestReadQuotaCountsUnsentBytes reads a few small messages that lie between many others.
func TestReadQuotaCountsUnsentBytes(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	for range 40 { // more than the tip holds
		r.publish(strings.Repeat("x", 1000), slices.Repeat([]string{"a/b/large"}, 64)...)
		r.publish("x", "a/b/small")
	}
	sub := must(r.replica.Subscribe(t.Context(), replica.SubscribeRequest{Filters: []string{"a/b/small"}, UntilTip: true}))
	defer sub.Close()
	var sent []byte
	for err := error(nil); err == nil; {
		sent, _, err = sub.Next(t.Context(), sent, defaultBatchBytes)
	}
	if len(sent) == 0 || sub.BytesExamined() <= int64(len(sent)) {
		t.Errorf("%d bytes were sent, and %d counted", len(sent), sub.BytesExamined())
	}
}

// TestReadQuotaComesFirst checks the reads that search before they send anything. Their work must wait for the quota, and
// count. Otherwise a client could repeat them at any rate, and cancel each one afterwards.
func TestReadQuotaComesFirst(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	for range 40 { // a file has several times
		r.publish(strings.Repeat("x", 1000), slices.Repeat([]string{"a/x"}, 8)...)
	}
	last := r.replica.End()
	r.until("there are files", func() bool { return len(r.replica.Files()) > 1 })
	limited := func(name string) (context.Context, func() bool) {
		ctx := r.token(t.Context(), name, adminOf("a/**"))
		must(r.access.SetQuota(t.Context(), &api.Quota{Token: name, ReadBytesPerSecond: 1}))
		limit := access.Limit{Scope: access.Scope{Token: name}, Quota: access.Quota{ReadBytes: 1}}
		return ctx, func() bool {
			return r.server.meter.Take(ctx, 0, []quota.Cost{{Limit: limit, Rate: quota.ReadBytes}}) != nil
		}
	}

	ctx, _ := limited("explain")
	q := &api.SubscribeRequest{Filters: []string{"a/x"}, Start: &api.SubscribeRequest_AfterSeq{AfterSeq: last - 1}}
	for i, want := range []int{1, 0} {
		if got := must(must(r.client.Explain(ctx, q)).Recv()); len(got.Parts) != want {
			t.Errorf("explanation %d begins with %d parts, want %d", i, len(got.Parts), want)
		}
	}

	ctx, inDebt := limited("time")
	q = &api.SubscribeRequest{Filters: []string{"a/none"}, Start: &api.SubscribeRequest_FromTime{FromTime: r.replica.Files()[0].LastTime}}
	allowed := must(r.server.admitRead(must(r.server.authorize(incoming(ctx), api.Stream_Subscribe_FullMethodName)), q.Filters))
	defer allowed.release()
	must(r.server.subscribe(ctx, q, allowed, segments.Owner{})).Close()
	if !inDebt() {
		t.Error("the search for a time was free")
	}
}

// incoming returns what a server gets for a client's context.
func incoming(ctx context.Context) context.Context {
	md, _ := metadata.FromOutgoingContext(ctx)
	return metadata.NewIncomingContext(ctx, md)
}

func TestDelegatedRetention(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	root := t.Context()
	team := r.token(root, "team", adminOf("a/b/**"))
	set := func(ctx context.Context, filter string, bytes uint64) codes.Code {
		_, err := r.access.SetRetention(ctx, &api.SetRetentionRequest{Policy: &api.RetentionPolicy{Filter: filter, MaxBytes: bytes}})
		return status.Code(err)
	}
	var all sync.WaitGroup // concurrent changes of different filters don't conflict
	for ctx, filters := range map[context.Context][]string{root: {"a/**", "a/b/**", "secret/**"}, team: {"a/b/c", "a/b/d"}} {
		for _, f := range filters {
			all.Go(func() {
				if got := set(ctx, f, 1<<30); got != codes.OK {
					t.Errorf("setting %s: %v", f, got)
				}
			})
		}
	}
	all.Wait()
	for i, c := range []struct {
		filter string
		want   codes.Code
	}{
		{"a/b/d", codes.OK},
		{"a/b/d", codes.OK}, // a retry after a lost answer
		{"a/b/**", codes.PermissionDenied},
		{"secret/**", codes.PermissionDenied},
		{"secret/none", codes.PermissionDenied},
		{"**", codes.PermissionDenied},
		{"", codes.InvalidArgument},
	} {
		if got := set(team, c.filter, 0); got != c.want {
			t.Errorf("removal %d, of %s: got %v, want %v", i, c.filter, got, c.want)
		}
	}
	for ctx, want := range map[context.Context]string{team: "[a/** a/b/** a/b/c]", root: "[a/** a/b/** a/b/c secret/**]"} {
		var got []string
		for _, rule := range must(r.access.GetRetention(ctx, &api.GetRetentionRequest{})).Policies {
			got = append(got, rule.Filter)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("got rules %v, want %s", got, want)
		}
	}
}

// FuzzCalls sends any request to any method with a token for a/**. Nothing may panic, or reveal or change the other subtree.
func FuzzCalls(f *testing.F) {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(methods)), func(name string) bool { return !strings.HasPrefix(name, "/chorale") })
	for i := range names {
		for _, q := range []proto.Message{
			&api.SubscribeRequest{Filters: []string{"*/**"}, UntilTip: true}, &api.PublishRequest{Batch: batch("x", "a", "b/x")},
			&api.SendRequest{Messages: []*api.Message{{Topic: "b/x"}}}, &api.TokenName{Name: "b/x"}, &api.Quota{},
		} {
			f.Add(uint8(i), must(proto.Marshal(q)))
		}
	}
	r, secret := newRig(f, true), "b/"+rand.Text()
	r.publish(secret, "b/x", secret)
	token := must(r.access.CreateToken(f.Context(), &api.CreateTokenRequest{Name: rand.Text(), Rights: adminOf("a/**")}))
	f.Fuzz(func(t *testing.T, method uint8, request []byte) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second) // a subscription may never end
		defer cancel()
		ctx = metadata.AppendToOutgoingContext(ctx, api.AuthorizationKey, "Bearer "+token.Secret)
		var raw api.GetStatusRequest // has no fields, so it keeps any bytes
		raw.ProtoReflect().SetUnknown(request)
		stream, err := r.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, names[int(method)%len(names)])
		if err == nil {
			err = stream.SendMsg(&raw)
		}
		for err == nil {
			err = stream.RecvMsg(&raw)
			if got := fmt.Sprintf("%s %v", raw.ProtoReflect().GetUnknown(), err); strings.Contains(got, secret) || strings.Contains(got, "bug in this node") {
				t.Fatalf("response %q", got)
			}
		}
		if topics := must(r.replica.Topics("b/**")); len(topics) != 2 || topics[0].Messages+topics[1].Messages != 2 {
			t.Fatalf("the other subtree has changed: %v", topics)
		}
	})
}

func TestSpacing(t *testing.T) {
	for quota, want := range map[uint64]time.Duration{0: 0, 1: maxSpacing, 100_000_000: time.Millisecond, math.MaxUint64: 0} {
		if got := spacing(200_000, quota); got != want {
			t.Errorf("200 kB with a quota of %d: got %v, want %v", quota, got, want)
		}
	}
}
