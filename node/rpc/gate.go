package rpc

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// The limits in this file keep a small request from using a large amount of the node's memory.

const (
	// maxMetadataBytes limits the headers of a call. HTTP/2 compresses them, so one byte can expand to a 4 KiB header.
	maxMetadataBytes = 16 << 10
	// maxListEntries limits the total number of entries in all repeated fields of a request. An entry of two bytes needs over
	// 100 bytes when it is decoded.
	maxListEntries = 1 << 19
	// maxPublicCalls limits the number of open public calls per connection. A public call is one that needs no credentials.
	maxPublicCalls = 16
)

// gate is a grpc.ServiceRegistrar that checks the caller of a unary method before gRPC reads the request. An interceptor runs
// too late for that. The interceptor must still authenticate, because the token can be revoked before the request arrives.
type gate struct{ *Server }

func (g gate) RegisterService(service *grpc.ServiceDesc, impl any) {
	gated := *service
	gated.Methods = slices.Clone(service.Methods)
	for i, m := range service.Methods {
		name := "/" + service.ServiceName + "/" + m.MethodName
		gated.Methods[i].Handler = func(srv any, ctx context.Context, decode func(any) error, next grpc.UnaryServerInterceptor) (answer any, err error) {
			defer g.recoverPanic(name, &err)
			if methods[name].audience == everyone {
				err = g.public.run(ctx, func() (err error) { answer, err = m.Handler(srv, ctx, decode, next); return err })
				return answer, err
			}
			if _, err := g.authenticate(ctx, name); err != nil {
				g.metrics.countRefusal(err)
				return nil, err
			}
			return m.Handler(srv, ctx, decode, next)
		}
	}
	g.grpc.RegisterService(&gated, impl)
}

// publicCalls applies maxPublicCalls. gRPC's own limit on streams is unsuitable: it would also count subscriptions, and a
// client can have thousands of those.
type publicCalls struct {
	mu   sync.Mutex
	open map[string]int // by the caller's host:port
}

func (p *publicCalls) run(ctx context.Context, call func() error) error {
	from, _ := peer.FromContext(ctx)
	defer p.add(from.Addr.String(), -1)
	if p.add(from.Addr.String(), 1) > maxPublicCalls {
		return status.Errorf(codes.ResourceExhausted, "this connection has %d open health checks: end one of them", maxPublicCalls)
	}
	return call()
}

// add changes the count of a connection, and returns the new count.
func (p *publicCalls) add(address string, n int) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.open[address] += n; p.open[address] == 0 {
		delete(p.open, address)
	}
	return p.open[address]
}

// boundedCodec applies maxListEntries before it decodes a request.
type boundedCodec struct{ encoding.CodecV2 }

func (c boundedCodec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(proto.Message)
	if !ok || data.Len() <= maxListEntries {
		return c.CodecV2.Unmarshal(data, v)
	}
	b := data.Materialize()
	if n := listEntries(b, m.ProtoReflect().Descriptor()); n > maxListEntries {
		return fmt.Errorf("the request has %d messages, headers or other list entries: send at most %d at a time", n, maxListEntries)
	}
	return proto.Unmarshal(b, m)
}

// listEntries counts the entries of all repeated fields in an encoded message. Like decoding, it stops at a malformed field.
func listEntries(b []byte, d protoreflect.MessageDescriptor) (count int) {
	for {
		number, wire, size := protowire.ConsumeField(b)
		if size < 0 {
			return count
		}
		f := d.Fields().ByNumber(number)
		if f != nil && f.Cardinality() == protoreflect.Repeated {
			count++
		}
		if f != nil && f.Message() != nil && wire == protowire.BytesType {
			_, _, tag := protowire.ConsumeTag(b)
			inner, _ := protowire.ConsumeBytes(b[tag:])
			count += listEntries(inner, f.Message())
		}
		b = b[size:]
	}
}
