package api

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// requestWith returns a request in which only one field is set.
func requestWith(field protoreflect.FieldDescriptor) *SubscribeRequest {
	q := new(SubscribeRequest)
	value := q.ProtoReflect().NewField(field)
	switch empty := value.Interface().(type) {
	case protoreflect.List:
		empty.Append(empty.NewElement())
	case bool:
		value = protoreflect.ValueOfBool(true)
	case string:
		value = protoreflect.ValueOfString("a")
	case uint32:
		value = protoreflect.ValueOfUint32(1)
	case uint64:
		value = protoreflect.ValueOfUint64(1)
	}
	q.ProtoReflect().Set(field, value)
	return q
}

func TestEachFieldOfSubscribeRequest(t *testing.T) {
	fields := new(SubscribeRequest).ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		name, q := fields.Get(i).Name(), requestWith(fields.Get(i))
		if proto.Size(q) == 0 {
			t.Fatalf("requestWith can't set %s: add its type", name)
		}

		if !proto.Equal(q.ShallowCopy(), q) {
			t.Errorf("ShallowCopy drops %s", name)
		}
		if err := q.CheckForStream(); (err != nil) != slices.Contains(onlyForRead, name) {
			t.Errorf("CheckForStream with %s: got %v", name, err)
		}
		if err := q.CheckForRead(); (err != nil) != slices.Contains(onlyForStream, name) {
			t.Errorf("CheckForRead with %s: got %v", name, err)
		}
	}
}

func TestStartPosition(t *testing.T) {
	want := &ResumePosition{Seq: 1, ClusterId: "c", Epoch: 2, TrimVersion: 3}
	for _, q := range []*SubscribeRequest{
		{Start: &SubscribeRequest_AfterSeq{AfterSeq: 1}, ClusterId: "c", Epoch: 2, TrimVersion: 3},
		{Start: &SubscribeRequest_Resume{Resume: want}, ClusterId: "replaced", Epoch: 9, TrimVersion: 9},
	} {
		if got := q.StartPosition(); !proto.Equal(got, want) {
			t.Errorf("%v: got %v, want %v", q, got, want)
		}
	}
}
