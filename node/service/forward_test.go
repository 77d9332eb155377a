package service

import (
	"testing"

	"chorale/api"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

func TestKnownFields(t *testing.T) {
	want := &api.ListSubscriptionsRequest{Search: "a", Limit: 3, Plain: true}
	sent := proto.CloneOf(want)
	sent.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1))

	if got := knownFields(sent); !proto.Equal(got, want) || got == sent {
		t.Errorf("got %v, want a copy of %v", got, want)
	}
}
