package rpc

import (
	"fmt"

	"chorale/api"
	"chorale/node/admission/budget"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// The limits in this file keep a small request from using a large amount of the node's memory.

const (
	// maxMetadataBytes limits the headers of a call. HTTP/2 compresses them, so one byte can expand to a 4 KiB header.
	maxMetadataBytes = 16 << 10
	// maxListEntries limits the total number of entries in all repeated fields of a request. An entry of two bytes needs
	// over 100 bytes when it is decoded.
	maxListEntries = 1 << 19
	// Entries are counted only in requests of more than smallRequestBytes.
	smallRequestBytes = 128
)

// boundedCodec applies maxListEntries before it decodes a request, and reports the memory of messages to their calls.
// gRPC doesn't tell a codec the call, so the server wraps each message in a *counted, which has the call's share of the
// connections' memory budget. Decoding fails if the budget has closed the connection.
type boundedCodec struct{ encoding.CodecV2 }

func (c boundedCodec) Unmarshal(data mem.BufferSlice, v any) error {
	in := v.(*counted)
	m, ok := in.message.(proto.Message)
	if !ok || data.Len() <= smallRequestBytes {
		if err := in.call.Decoding(0); err != nil {
			return err
		}
		return c.CodecV2.Unmarshal(data, in.message)
	}

	whole := data.MaterializeToBuffer(api.Buffers)
	defer whole.Free()
	b := whole.ReadOnlyData()
	n := listEntries(b, m.ProtoReflect().Descriptor())
	if n > maxListEntries {
		return fmt.Errorf("the request has %d messages, headers or other list entries: send at most %d at a time",
			n, maxListEntries)
	}

	if err := in.call.Decoding(int64(data.Len()) + int64(n)*budget.ListEntryBytes); err != nil {
		return err
	}
	return proto.Unmarshal(b, m)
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

// listEntries counts the entries of all repeated fields in an encoded message. Like decoding, it stops
// at a malformed field.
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
		if f != nil && wire == protowire.BytesType {
			_, _, tag := protowire.ConsumeTag(b)
			inner, _ := protowire.ConsumeBytes(b[tag:])
			if f.Message() != nil {
				count += listEntries(inner, f.Message())
			} else if f.IsPacked() { // each byte can be a number
				count += len(inner)
			}
		}

		b = b[size:]
	}
}
