package api

import (
	"bytes"
	"errors"
	"fmt"
	"unicode/utf8"

	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// Generated protobuf code copies each bytes field, which costs as much as the rest of gRPC for a large response. So the
// two messages with bulk data are encoded by hand: a Frame is a SubscribeResponse, and a BatchFrame is a
// PublishRequest. A new field of these messages must be added here, too.

// Codec returns the codec of nodes and clients. It encodes *Frame and *BatchFrame without copying their data, and
// everything else with the standard protobuf codec. The encoding is standard protobuf in both cases.
func Codec() encoding.CodecV2 { return codec{encoding.GetCodecV2(grpcproto.Name)} }

type codec struct{ plain encoding.CodecV2 }

// Name returns the name of the standard codec, because the encoding is the same.
func (codec) Name() string { return grpcproto.Name }

// Marshal implements encoding.CodecV2. The result has its own reference to the buffers of a frame.
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	switch m := v.(type) {
	case *Frame:
		return m.marshal()
	case *BatchFrame:
		return m.marshal(), nil
	default:
		return c.plain.Marshal(v)
	}
}

// Unmarshal implements encoding.CodecV2. If v is a frame that still holds a buffer, Unmarshal
// releases that buffer first.
func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	switch m := v.(type) {
	case *Frame:
		m.Release()
		*m = Frame{}
		return unmarshal(data, m)
	case *BatchFrame:
		m.Release()
		*m = BatchFrame{}
		return unmarshal(data, m)
	default:
		return c.plain.Unmarshal(data, v)
	}
}

// The field numbers of SubscribeResponse and PublishRequest.
const (
	fieldOpened       = 1
	fieldTopics       = 2
	fieldRecords      = 3
	fieldScanned      = 4
	fieldTip          = 5
	fieldTrimPoints   = 6
	fieldDeleted      = 7
	fieldAsOf         = 8
	fieldStale        = 9
	fieldEpoch        = 10
	fieldDeletions    = 11
	fieldLastDeletion = 14
	fieldThrottled    = 15
	fieldTopicsReset  = 16
	fieldKeepAlive    = 17
	fieldSkipped      = 40
	fieldWarning      = 41
	fieldPacked       = 42

	fieldID         = 1
	fieldBatch      = 2
	fieldCredential = 3
)

// marshal encodes the small fields into a head and a tail. The records go between the two, by reference.
func (f *Frame) marshal() (mem.BufferSlice, error) {
	var head, tail []byte
	var err error
	if f.Opened != nil {
		if head, err = appendMessage(head, fieldOpened, f.Opened); err != nil {
			return nil, err
		}
	}
	head = appendTopics(head, f.Topics)

	tail = appendUint64(tail, fieldScanned, f.ScannedSeq)
	tail = appendUint64(tail, fieldTip, f.TipSeq)
	for _, p := range f.TrimPoints {
		if tail, err = appendMessage(tail, fieldTrimPoints, p); err != nil {
			return nil, err
		}
	}
	for _, d := range f.Deleted {
		if tail, err = appendMessage(tail, fieldDeleted, d); err != nil {
			return nil, err
		}
	}
	tail = appendUint64(tail, fieldAsOf, f.DeletedAsOf)
	tail = appendUint64(tail, fieldStale, protowire.EncodeBool(f.Stale))
	tail = appendUint64(tail, fieldEpoch, f.Epoch)
	for _, d := range f.Deletions {
		if tail, err = appendMessage(tail, fieldDeletions, d); err != nil {
			return nil, err
		}
	}
	tail = appendUint64(tail, fieldLastDeletion, f.LastDeletion)
	if f.Throttled != "" {
		tail = protowire.AppendString(protowire.AppendTag(tail, fieldThrottled, protowire.BytesType), f.Throttled)
	}
	tail = appendUint64(tail, fieldTopicsReset, uint64(f.TopicsReset))
	tail = appendUint64(tail, fieldKeepAlive, f.KeepAliveMillis)
	if len(f.Skipped) > 0 {
		tail = protowire.AppendBytes(protowire.AppendTag(tail, fieldSkipped, protowire.BytesType), f.Skipped)
	}
	if f.Warning != "" {
		tail = protowire.AppendString(protowire.AppendTag(tail, fieldWarning, protowire.BytesType), f.Warning)
	}

	if f.Packed != nil {
		return join(head, fieldPacked, f.Packed, tail), nil
	}
	return join(head, fieldRecords, f.Records, tail), nil
}

func (f *BatchFrame) marshal() mem.BufferSlice {
	var tail []byte
	if len(f.Credential) > 0 {
		tail = protowire.AppendBytes(protowire.AppendTag(tail, fieldCredential, protowire.BytesType), f.Credential)
	}
	return join(appendUint64(nil, fieldID, f.ID), fieldBatch, f.Batch, tail)
}

// join returns head, then b as a bytes field, then tail. It doesn't copy b. As in proto3, an empty field is omitted.
func join(head []byte, field protowire.Number, b mem.Buffer, tail []byte) mem.BufferSlice {
	if n := len(bufferBytes(b)); n == 0 {
		return mem.BufferSlice{mem.SliceBuffer(append(head, tail...))}
	}

	head = protowire.AppendTag(head, field, protowire.BytesType)
	head = protowire.AppendVarint(head, uint64(b.Len()))
	b.Ref()
	out := append(make(mem.BufferSlice, 0, 3), mem.SliceBuffer(head), b)
	if len(tail) > 0 {
		out = append(out, mem.SliceBuffer(tail))
	}
	return out
}

func appendMessage(dst []byte, field protowire.Number, m proto.Message) ([]byte, error) {
	dst = protowire.AppendTag(dst, field, protowire.BytesType)
	dst = protowire.AppendVarint(dst, uint64(proto.Size(m)))
	return proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(dst, m)
}

func appendUint64(dst []byte, field protowire.Number, v uint64) []byte {
	if v == 0 {
		return dst
	}
	return protowire.AppendVarint(protowire.AppendTag(dst, field, protowire.VarintType), v)
}

// fields is implemented by frames. Unknown fields and fields of an unexpected type are ignored, as in generated code.
type fields interface {
	setUint64(field protowire.Number, v uint64)
	// setBytes sets a field to encoded[from:to]. encoded holds the entire message.
	setBytes(field protowire.Number, encoded mem.Buffer, from, to int) error
	Release()
}

// unmarshal decodes a message. After an error, the frame has no buffer.
func unmarshal(data mem.BufferSlice, into fields) (err error) {
	whole := data.MaterializeToBuffer(Buffers)
	defer whole.Free()
	defer func() {
		if err != nil {
			into.Release()
		}
	}()

	b := whole.ReadOnlyData()
	for at := 0; at < len(b); {
		field, wire, n := protowire.ConsumeTag(b[at:])
		if n < 0 {
			return protowire.ParseError(n)
		}
		if field > protowire.MaxValidNumber {
			return fmt.Errorf("field number %d is above the protobuf maximum of %d", field, protowire.MaxValidNumber)
		}
		at += n

		if n = protowire.ConsumeFieldValue(field, wire, b[at:]); n < 0 {
			return fmt.Errorf("field %d: %w", field, protowire.ParseError(n))
		}

		switch wire {
		case protowire.VarintType:
			v, _ := protowire.ConsumeVarint(b[at:])
			into.setUint64(field, v)
		case protowire.BytesType:
			value, _ := protowire.ConsumeBytes(b[at:])
			if err := into.setBytes(field, whole, at+n-len(value), at+n); err != nil {
				return fmt.Errorf("field %d: %w", field, err)
			}
		}
		at += n
	}
	return nil
}

func (f *Frame) setUint64(field protowire.Number, v uint64) {
	switch field {
	case fieldScanned:
		f.ScannedSeq = v
	case fieldTip:
		f.TipSeq = v
	case fieldAsOf:
		f.DeletedAsOf = v
	case fieldStale:
		f.Stale = protowire.DecodeBool(v)
	case fieldEpoch:
		f.Epoch = v
	case fieldLastDeletion:
		f.LastDeletion = v
	case fieldTopicsReset:
		f.TopicsReset = uint32(v)
	case fieldKeepAlive:
		f.KeepAliveMillis = v
	}
}

func (f *Frame) setBytes(field protowire.Number, whole mem.Buffer, from, to int) error {
	switch field {
	case fieldOpened:
		// Protobuf merges repeated occurrences of a message field.
		if f.Opened == nil {
			f.Opened = new(Opened)
		}
		return proto.UnmarshalOptions{Merge: true}.Unmarshal(whole.ReadOnlyData()[from:to], f.Opened)
	case fieldTopics:
		return f.decodeTopic(whole.ReadOnlyData()[from:to])
	case fieldTrimPoints:
		p := new(TrimPoint)
		f.TrimPoints = append(f.TrimPoints, p)
		return proto.Unmarshal(whole.ReadOnlyData()[from:to], p)
	case fieldDeleted:
		d := new(DeletedTopic)
		f.Deleted = append(f.Deleted, d)
		return proto.Unmarshal(whole.ReadOnlyData()[from:to], d)
	case fieldDeletions:
		d := new(Deletion)
		f.Deletions = append(f.Deletions, d)
		return proto.Unmarshal(whole.ReadOnlyData()[from:to], d)
	case fieldThrottled:
		f.Throttled = string(whole.ReadOnlyData()[from:to])
		if !utf8.ValidString(f.Throttled) {
			return errors.New("the text is not valid UTF-8")
		}
	case fieldWarning:
		f.Warning = string(whole.ReadOnlyData()[from:to])
		if !utf8.ValidString(f.Warning) {
			return errors.New("the warning is not valid UTF-8")
		}
	case fieldSkipped:
		f.Skipped = bytes.Clone(whole.ReadOnlyData()[from:to])
	case fieldRecords:
		release(&f.Records)
		f.Records = whole.Slice(from, to)
	case fieldPacked:
		release(&f.Packed)
		f.Packed = whole.Slice(from, to)
	}
	return nil
}

func (f *BatchFrame) setUint64(field protowire.Number, v uint64) {
	if field == fieldID {
		f.ID = v
	}
}

func (f *BatchFrame) setBytes(field protowire.Number, whole mem.Buffer, from, to int) error {
	switch field {
	case fieldBatch:
		f.Release()
		f.Batch = whole.Slice(from, to)
	case fieldCredential:
		f.Credential = bytes.Clone(whole.ReadOnlyData()[from:to])
	}
	return nil
}
