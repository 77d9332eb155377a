package peers

import (
	"reflect"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/replica"

	"google.golang.org/protobuf/proto"
)

// TestEndRequestLosesNoField sends each field on its own, including those that are added later. A lost field would only
// show when a follower needs it: without ForPurge, for example, a leader with full disks refuses an erasure's barrier.
func TestEndRequestLosesNoField(t *testing.T) {
	var sent replica.EndRequest
	var try func(name string, field reflect.Value)
	try = func(name string, field reflect.Value) {
		switch field.Kind() {
		case reflect.Struct:
			for i := range field.NumField() {
				try(name+"."+field.Type().Field(i).Name, field.Field(i))
			}
			return
		case reflect.Bool:
			field.SetBool(true)
		case reflect.String:
			field.SetString("n7")
		default:
			field.Set(reflect.ValueOf(1_000_000_007).Convert(field.Type()))
		}
		defer field.SetZero()

		received := new(api.GetEndRequest)
		must.OK(t, proto.Unmarshal(must.Get(proto.Marshal(EncodeEndRequest(sent))), received))
		if got := DecodeEndRequest(received); got != sent {
			t.Errorf("%s: sent %+v, but the leader gets %+v", name, sent, got)
		}
	}
	try("EndRequest", reflect.ValueOf(&sent).Elem())
}
