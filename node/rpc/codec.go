package rpc

import (
	"sync"

	"chorale/api"
	"chorale/node/admission/budget"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// Requests with more than manyEntries in their lists are decoded one at a time. The budget frees memory by closing
// connections, but that can't stop a decoder. So 40 requests of 2 MB, which each fit into the budget, would close each
// other's connections and still take 3 GB together.
const manyEntries = 1 << 13

var decodingMany sync.Mutex

// boundedCodec applies the limits in limits.go before it decodes a request, and reports the memory of messages to their
// calls. gRPC doesn't tell a codec the call, so the server wraps each message in a *counted, which has the call's share
// of the connections' memory budget. Decoding fails if the budget has closed the connection.
type boundedCodec struct{ encoding.CodecV2 }

func (c boundedCodec) Unmarshal(data mem.BufferSlice, v any) error {
	in := v.(*counted)
	if data.Len() > maxUserRequestBytes && in.call.OfUser() {
		return in.refuse(errUserRequestTooLarge)
	}

	whole := data.MaterializeToBuffer(api.Buffers)
	defer whole.Free()

	// Each request is a protobuf message, except for the *api.BatchFrame of Publish, which only refers to the buffer.
	m, copies := in.message.(proto.Message)
	if !copies {
		m = (*api.PublishRequest)(nil)
	}

	var entries listEntries
	if err := entries.check(whole.ReadOnlyData(), m.ProtoReflect().Descriptor()); err != nil {
		return in.refuse(err)
	}
	if entries.total() > manyEntries {
		decodingMany.Lock()
		defer decodingMany.Unlock()
	}

	decodedBytes := 0
	if copies {
		decodedBytes = whole.Len() + entries.total()*budget.ListEntryBytes
	}
	if err := in.call.Decoding(int64(decodedBytes)); err != nil {
		return err
	}
	return c.CodecV2.Unmarshal(mem.BufferSlice{whole}, in.message)
}

// refuse drops a request without decoding it. It fails only if the connection is closed.
func (c *counted) refuse(why error) error {
	c.refusal = api.Error(codes.InvalidArgument, "INVALID", "invalid: "+why.Error(), nil)
	return c.call.Decoding(0)
}

func (c boundedCodec) Marshal(v any) (mem.BufferSlice, error) {
	out := v.(*counted)
	data, err := c.CodecV2.Marshal(out.message)
	if err != nil {
		return nil, err
	}

	bytes := budget.ListEntryBytes
	for _, b := range data {
		bytes += cap(b.ReadOnlyData())
	}
	if _, ok := out.message.(proto.Message); ok { // the handler still has the message, and what it was made from
		bytes += 2 * data.Len()
	}
	out.call.Sending(int64(bytes))
	return data, nil
}
