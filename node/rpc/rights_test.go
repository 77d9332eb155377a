package rpc

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/node/service/servicetest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// token creates a child of the token in ctx, and returns a context with the new token.
func (r *rig) token(ctx context.Context, name string, rights *api.Rights) context.Context {
	return r.with(must.Get(r.access.CreateToken(ctx, &api.CreateTokenRequest{Name: name, Rights: rights})))
}

func (r *rig) with(s *api.TokenSecret) context.Context {
	ctx, cancel := context.WithTimeout(r.t.Context(), timeout)
	r.t.Cleanup(cancel)
	return metadata.AppendToOutgoingContext(ctx, api.AuthorizationKey, "Bearer "+s.Secret)
}

func adminOf(filter string) *api.Rights { return &api.Rights{Admin: []string{filter}} }

// outcomes publishes a batch, and returns the kind of its error or of its outcomes.
func (r *rig) outcomes(ctx context.Context, batch []byte) string {
	stream := must.Get(r.client.Publish(ctx))
	defer stream.CloseSend()
	_ = stream.Send(&api.PublishRequest{Batch: batch}) // Recv returns the error
	got := must.Get(stream.Recv())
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
	a := r.token(root, "a", adminOf("a/**"))
	b := r.token(root, "b", adminOf("b/**"))
	ops := r.token(root, "ops", adminOf("**"))
	must.Get(r.access.SetQuota(root, &api.Quota{Subtree: "a/few/**", Topics: 2}))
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
		{"own topics", a, servicetest.Batch("x", "a", "a/b"), "STORED"},
		{"one foreign topic", a, servicetest.Batch("x", "a/b", "ab"), "DENIED"},
		{"posing as a node", asNode(a), servicetest.Batch("x", "b"), "DENIED"},
		{"a forged audit record", asNode(ops), servicetest.Batch("x", "a", access.AuditTopic), "DENIED"},
		{"garbage", a, []byte("garbage"), "INVALID"},
		{"the producer of another tenant", b, numbered("b"), "STORED"},
		{"that tenant's message", a, numbered("a"), "STORED"},
		{"its retry", a, numbered("a"), "DUPLICATE"},
		{
			"too many topics", ops, servicetest.Batch("x", "a/few", "a/few/1", "a/few/2", "a/few/1", "a/fewer"),
			"STORED TOO_MANY_TOPICS STORED",
		},
	} {
		if got := r.outcomes(step.ctx, step.batch); got != step.want {
			t.Errorf("%s: got %s, want %s", step.what, got, step.want)
		}
	}
	id := message.ProducerID{1}
	for ctx, want := range map[context.Context]uint64{a: 1, ops: 0} {
		if got := must.Get(r.client.GetProducer(ctx, &api.GetProducerRequest{ProducerId: id[:]})); got.LastNumber != want {
			t.Errorf("the producer's last number is %d, want %d", got.LastNumber, want)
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
		{"revoked", 0, func() { must.Get(r.access.RevokeToken(root, &api.TokenName{Name: "revoked"})) }},
		{"rotated", 0, func() { must.Get(r.access.RotateToken(root, &api.TokenName{Name: "rotated"})) }},
		{"orphan", 0, func() { must.Get(r.access.RevokeToken(root, &api.TokenName{Name: "parent"})) }},
	} {
		ctx := r.with(must.Get(r.access.CreateToken(parent, &api.CreateTokenRequest{
			Name: c.name, Rights: adminOf("a/**"), Ttl: api.Duration(c.ttl),
		})))
		publish := must.Get(r.client.Publish(ctx))
		subscribe := must.Get(r.client.Subscribe(ctx, &api.SubscribeRequest{Filters: []string{"a/**"}}))
		must.Get(publish.Header())
		must.Get(subscribe.Header())
		c.end()
		_, late := r.client.GetStatus(ctx, &api.GetStatusRequest{})
		for _, err := range []error{finalError(publish), finalError(subscribe)} {
			if status.Code(err) != codes.Unauthenticated || c.ttl == 0 && status.Code(late) != codes.Unauthenticated {
				t.Errorf("%s: a stream ended with %v, and a later call with %v", c.name, err, late)
			}
		}
	}
}

// FuzzCalls sends any request to any method with a token for a/**. Nothing may panic, or reveal or
// change the other subtree.
func FuzzCalls(f *testing.F) {
	var names []string
	for _, generated := range services {
		for _, m := range generated.Methods {
			names = append(names, fullName(generated, m.MethodName))
		}
		for _, m := range generated.Streams {
			names = append(names, fullName(generated, m.StreamName))
		}
	}
	for i := range names {
		for _, q := range []proto.Message{
			&api.SubscribeRequest{Filters: []string{"*/**"}, UntilTip: true},
			&api.PublishRequest{Batch: servicetest.Batch("x", "a", "b/x")},
			&api.SendRequest{Messages: []*api.Message{{Topic: "b/x"}}}, &api.TokenName{Name: "b/x"}, &api.Quota{},
		} {
			f.Add(uint8(i), must.Get(proto.Marshal(q)))
		}
	}
	r, secret := newRig(f, true), "b/"+rand.Text()
	r.Publish(secret, "b/x", secret)
	token := must.Get(r.access.CreateToken(f.Context(),
		&api.CreateTokenRequest{Name: rand.Text(), Rights: adminOf("a/**")}))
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
			if got := fmt.Sprintf("%s %v", raw.ProtoReflect().GetUnknown(), err); strings.Contains(got, secret) ||
				strings.Contains(got, "bug in this node") {
				t.Fatalf("response %q", got)
			}
		}
		if topics := must.Get(r.Catalog().Topics("b/**")); len(topics) != 2 || topics[0].Messages+topics[1].Messages != 2 {
			t.Fatalf("the other subtree has changed: %v", topics)
		}
	})
}
