package api

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// Two services take a SubscribeRequest, so that each option is declared once. Stream.Subscribe sends encoded records,
// which the client verifies. For Messages.Read, the node verifies and decodes them.

// These fields of SubscribeRequest belong to only one service. The other one refuses them, because it would have to
// ignore them. All other fields apply to both.
var (
	onlyForStream = []protoreflect.Name{
		"resume", "max_batch_bytes", "max_keep_alive_millis", "max_topics", "accept_packed",
	}
	onlyForRead = []protoreflect.Name{"position", "text", "allow_gaps", "add_filters", "backward"}
)

// CheckForStream returns an error if q has a field that Stream.Subscribe and Stream.Explain don't support.
func (q *SubscribeRequest) CheckForStream() error { return q.refuse(onlyForRead, "Messages.Read") }

// CheckForRead returns an error if q has a field that Messages.Read doesn't support.
func (q *SubscribeRequest) CheckForRead() error { return q.refuse(onlyForStream, "Stream.Subscribe") }

func (q *SubscribeRequest) refuse(names []protoreflect.Name, otherCall string) error {
	m := q.ProtoReflect()
	for _, name := range names {
		if m.Has(m.Descriptor().Fields().ByName(name)) {
			return fmt.Errorf("this call doesn't support the field %s: leave it out, or call %s", name, otherCall)
		}
	}
	return nil
}

// ShallowCopy returns a request with the same fields. Unlike proto.Clone, it shares the lists of filters, which can be
// very long.
func (q *SubscribeRequest) ShallowCopy() *SubscribeRequest {
	out := new(SubscribeRequest)
	for field, value := range q.ProtoReflect().Range {
		out.ProtoReflect().Set(field, value)
	}
	return out
}

// StartPosition returns the field resume. For any other start, it returns a new position with the parts that the
// request has. Its Seq is 0 if the node must find the start.
func (q *SubscribeRequest) StartPosition() *ResumePosition {
	if p := q.GetResume(); p != nil {
		return p
	}
	return &ResumePosition{Seq: q.GetAfterSeq(), ClusterId: q.ClusterId, Epoch: q.Epoch, TrimVersion: q.TrimVersion}
}

// WantsLatest reports whether the subscription begins with the last message of each topic.
// A resumed one has a LatestSeq if it was interrupted before it had all these values.
func (q *SubscribeRequest) WantsLatest() bool {
	return q.GetFromLatest() || q.GetResume().GetLatestSeq() > 0
}

// CheckSubscriptionName returns an error unless name is valid for SubscribeRequest.Name.
func CheckSubscriptionName(name string) error {
	if len(name) > 255 || !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl) {
		return fmt.Errorf("subscription name %.80q: want at most 255 bytes of UTF-8 without control characters", name)
	}
	return nil
}
