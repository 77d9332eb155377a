package api

import (
	"encoding/json"
	"math"
	"regexp"
	"strings"
	"testing"
	"time"

	"chorale/internal/message"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

func TestObject(t *testing.T) {
	letter := &DeadLetter{Id: 1 << 60, Time: Timestamp(1.5e9), Input: &Delivery{
		Payload: []byte{0xff}, Headers: []*Header{{Key: message.PublisherHeader, Text: "app"}},
	}}
	for _, c := range []struct {
		m    proto.Message
		want string
	}{
		{&Latency{P99: Duration(1500 * time.Millisecond)}, `{"median_seconds":0,"p99_seconds":1.5}`},
		{&BackupRecord{}, `{"place":"","seq":0}`},
		{&DeleteResponse{}, `{"erasure":0,"other_erasures":[],"seq":0,"topics":0}`},
		{&StoreFile{Place: StoreFile_COLD}, `{"place":"cold"}`},
		{&GroupSummaries{States: map[string]uint64{"ok": 2}}, `{"at_risk":0,"groups":[],"states":{"ok":2},"total":0}`},
		{letter, `{"due":false,"id":1152921504606846976,"input":{"seq":0,"prev":0,"time":"1970-01-01T00:00:00Z","topic":"",` +
			`"publisher":"app","headers":[{"key":"chorale-publisher","value":"app"}],"payload_base64":"/w=="},` +
			`"reason":"","time":"1970-01-01T00:00:01.5Z"}`},
	} {
		if got, err := json.Marshal(Object(c.m)); err != nil || string(got) != c.want {
			t.Errorf("%T: got %s, %v; want %s", c.m, got, err, c.want)
		}
	}
	unset, zero := Object(&Lag{})["expires_in_seconds"], Object(&Lag{ExpiresIn: durationpb.New(0)})["expires_in_seconds"]
	if unset != nil || zero != 0.0 {
		t.Errorf("an optional duration is %v if it is unset, and %v if it is 0", unset, zero)
	}
}

func TestNanos(t *testing.T) {
	for _, ns := range []int64{0, 1, -1, 1.8e18, math.MaxInt64} {
		if got := Nanos(Timestamp(ns)); got != ns {
			t.Errorf("got %d, want %d", got, ns)
		}
	}
	if got := Nanos(timestamppb.New(time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC))); got != math.MaxInt64 {
		t.Errorf("the year 9999 is %d", got)
	}
}

// TestProtoFiles checks the options for other languages, and that no number hides a time or a duration.
func TestProtoFiles(t *testing.T) {
	// These belong to publishing and subscribing, and never appear in JSON.
	numbers := map[protoreflect.FullName]bool{
		"chorale.v1.PublishError.retry_after_millis":        true,
		"chorale.v1.SubscribeRequest.max_keep_alive_millis": true,
		"chorale.v1.SubscribeResponse.keep_alive_millis":    true,
		"chorale.v1.JoinGroupResponse.keep_alive_millis":    true,
		"chorale.v1.JoinGroupRequest.max_keep_alive_millis": true,
	}
	temporal := regexp.MustCompile(`(^|_)(time|age|nanos|micros|millis|seconds)$`)
	protoregistry.GlobalFiles.RangeFilesByPackage("chorale.v1", func(file protoreflect.FileDescriptor) bool {
		o := file.Options().(*descriptorpb.FileOptions)
		if o.GetJavaPackage() != "chorale.v1" || !o.GetJavaMultipleFiles() || o.GetJavaOuterClassname() == "" ||
			o.GetCsharpNamespace() != "Chorale.V1" {
			t.Errorf("%s lacks options for Java or C#: copy them from another file", file.Path())
		}
		outer := file.Package().Append(protoreflect.Name(o.GetJavaOuterClassname()))
		if _, err := protoregistry.GlobalFiles.FindDescriptorByName(outer); err == nil {
			t.Errorf("%s: %s is also the name of its outer class in Java", file.Path(), outer)
		}
		for i := range file.Messages().Len() {
			fields := file.Messages().Get(i).Fields()
			for j := range fields.Len() {
				if f := fields.Get(j); f.Message() == nil && temporal.MatchString(string(f.Name())) && !numbers[f.FullName()] {
					t.Errorf("%s is a number: make it a Timestamp or a Duration", f.FullName())
				}
			}
		}
		return true
	})
}

func TestTooLongAsText(t *testing.T) {
	for _, c := range []struct {
		piece string
		bytes int
		want  bool
	}{
		{"\x00", 1 << 20, false}, // no payload within the default limit
		{"\x00", 8 << 20 / 6, false},
		{"\x00", 8<<20/6 + 1, true},
		{"\n", 4 << 20, false},
		{`"`, 4<<20 + 1, true},
		{"\u2028", 6 << 20, true},
		{"è", 16 << 20, false},
		{`{"name":"Chorale"},`, 16 << 20, false}, // base64 would be longer
	} {
		text := strings.Repeat(c.piece, c.bytes/len(c.piece))
		d := (&Delivery{Text: text}).JSON()
		if inBase64 := string(d.PayloadBase64) == text; inBase64 != c.want || inBase64 != (d.Payload == nil) {
			t.Errorf("%d bytes of %q are in base64: %v", c.bytes, c.piece, inBase64)
		}
	}
}
