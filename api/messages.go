package api

import (
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// ReasonTooLarge means that a payload or a request exceeds a size limit. Its status code is codes.InvalidArgument.
const ReasonTooLarge = "TOO_LARGE"

// ReasonExpired means that a read has reached messages that retention has deleted. Its status code is codes.OutOfRange.
// The metadata has the fields of Expired: topic, after, last, forgotten and cause. It has no cause if the call was
// refused because its moment is before the oldest message.
const ReasonExpired = "EXPIRED"

// The values of Expired.Cause.
const (
	CauseExpired  = "expired"
	CauseReplaced = "replaced"
	CauseDeleted  = "deleted"
)

// ReasonTokenExpired means that the caller's JWT has expired. Its status code is codes.Unauthenticated. A client that
// can get a new JWT repeats the call, as after a lost connection.
const ReasonTokenExpired = "TOKEN_EXPIRED"

// ReasonTooCostly means that the condition of a search takes too much work for a message. Its status code is
// codes.InvalidArgument. The metadata has the seq of that message.
const ReasonTooCostly = "TOO_COSTLY"

// Subscription returns the request that selects the same messages in the Stream service. It leaves a
// position to the caller.
func (q *ReadRequest) Subscription() *SubscribeRequest {
	out := &SubscribeRequest{
		Filters: q.Filters, UntilTip: q.UntilTip, UntilSeq: q.UntilSeq, ClusterId: q.ClusterId, AllowStale: q.AllowStale,
		TrimVersion: q.TrimVersion, Epoch: q.Epoch, Compress: q.Compress, ReportLive: q.ReportLive, Slot: q.Slot,
		Name: q.Name, ReportHandled: q.ReportHandled, Where: q.Where, Until: q.Until, Since: q.Since,
		StopAtDeleted: q.StopAtDeleted,
	}
	switch start := q.Start.(type) {
	case *ReadRequest_AfterSeq:
		out.Start = &SubscribeRequest_AfterSeq{AfterSeq: start.AfterSeq}
	case *ReadRequest_FromTip:
		out.Start = &SubscribeRequest_FromTip{FromTip: start.FromTip}
	case *ReadRequest_FromLast:
		out.Start = &SubscribeRequest_FromLast{FromLast: start.FromLast}
	case *ReadRequest_FromLatest:
		out.Start = &SubscribeRequest_FromLatest{FromLatest: start.FromLatest}
	case *ReadRequest_FromTime: // unlike UnixNano, Sub doesn't overflow
		out.Start = &SubscribeRequest_FromTime{FromTime: int64(start.FromTime.AsTime().Sub(time.Unix(0, 0)))}
	}
	return out
}

// WantsLatest reports whether the subscription begins with the last message of each topic.
func (q *SubscribeRequest) WantsLatest() bool { return q.GetFromLatest() || q.LatestSeq > 0 }

// CheckSubscriptionName returns an error unless name is valid for SubscribeRequest.Name.
func CheckSubscriptionName(name string) error {
	if len(name) > 255 || !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl) {
		return fmt.Errorf("subscription name %.80q: want at most 255 bytes of UTF-8 without control characters", name)
	}
	return nil
}
