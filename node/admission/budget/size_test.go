package budget

import (
	"reflect"
	"testing"
	"unsafe"

	"chorale/api"

	"google.golang.org/protobuf/types/known/timestamppb"
)

func TestShortcutForDeliveriesAgreesWithReflection(t *testing.T) {
	d := &api.Delivery{
		Time: timestamppb.Now(), Topic: "a", Payload: []byte("bb"), Text: "cccc", Position: "dddddddd",
		Headers: []*api.Header{{Key: "k", Text: "text"}, {BinaryKey: []byte("key"), Value: []byte("value")}},
	}
	if got, want := Size(d), int(unsafe.Sizeof(*d))+beyond(reflect.ValueOf(d).Elem()); got != int64(want) {
		t.Errorf("got %d, want %d", got, want)
	}
}
