package web

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strconv"
	"strings"
	"time"

	"chorale/api"
	"chorale/node/service"
)

// problem is an error as the client sees it: an HTTP status and a JSON body. In a stream that has begun, the status
// can't change any more, so the body is sent as the event "error".
type problem struct {
	status int

	Event   string `json:"event,omitempty"`
	Code    string `json:"code"`
	Message string `json:"message"`

	Index      *uint32 `json:"index,omitempty"`
	LastSeq    *uint64 `json:"last_seq,omitempty"`
	Number     *uint64 `json:"number,omitempty"`
	NextNumber *uint64 `json:"next_number,omitempty"`
	Limit      *uint64 `json:"limit,omitempty"`
	Seq        *uint64 `json:"seq,omitempty"`

	Retry      bool    `json:"retry,omitempty"`
	RetryAfter float64 `json:"retry_after,omitempty"` // seconds

	// These fields describe the gap of the code EXPIRED.
	Topic     string  `json:"topic,omitempty"`
	After     *uint64 `json:"after,omitempty"`
	Last      *uint64 `json:"last,omitempty"`
	Forgotten bool    `json:"forgotten,omitempty"`
	Cause     string  `json:"cause,omitempty"`
}

func (p *problem) Error() string { return p.Message }

func refuse(status int, code, format string, args ...any) *problem {
	return &problem{status: status, Code: code, Message: fmt.Sprintf(format, args...)}
}

func invalid(format string, args ...any) error {
	return refuse(http.StatusBadRequest, "INVALID", format, args...)
}

// problems maps the kinds of errors to HTTP errors. If an error has a reason, toProblem uses that as the Code.
var problems = map[service.Kind]problem{
	service.Invalid:         {status: http.StatusBadRequest, Code: "INVALID"},
	service.Unauthenticated: {status: http.StatusUnauthorized, Code: "UNAUTHENTICATED"},
	service.Denied:          {status: http.StatusForbidden, Code: "DENIED"},
	service.NotFound:        {status: http.StatusNotFound, Code: "NOT_FOUND"},
	service.Refused:         {status: http.StatusConflict, Code: "REFUSED"},
	service.OutOfRange:      {status: http.StatusRequestedRangeNotSatisfiable, Code: "BEYOND_END"},
	service.Exhausted:       {status: http.StatusTooManyRequests, Code: "QUOTA_EXCEEDED", Retry: true},
	service.Unavailable:     {status: http.StatusServiceUnavailable, Code: "UNAVAILABLE", Retry: true},
	service.Damaged:         {status: http.StatusServiceUnavailable, Code: "DAMAGED", Retry: true},
	service.Unknown:         {status: http.StatusGatewayTimeout, Code: api.ReasonUnknown, Retry: true},
	service.Timeout:         {status: http.StatusGatewayTimeout, Code: "TIMEOUT", Retry: true},
	service.Canceled:        {status: http.StatusGatewayTimeout, Code: "CANCELED", Retry: true},
}

func toProblem(err error) *problem {
	if p, ok := errors.AsType[*problem](err); ok {
		return p
	}

	e, ok := errors.AsType[*service.Error](err)
	if !ok {
		e = &service.Error{Kind: service.Internal, Message: err.Error()}
	}
	p := cmp.Or(problems[e.Kind], problem{status: http.StatusInternalServerError, Code: "INTERNAL", Retry: true})
	p.Code = cmp.Or(e.Reason, p.Code)
	p.Message = strings.TrimPrefix(e.Message, "invalid: ") // without e.Advice, which has addresses for gRPC

	p.LastSeq = detail(e, "end")
	p.Limit = detail(e, "limit")
	p.Seq = detail(e, "seq")
	p.Number, p.NextNumber = detail(e, "number"), detail(e, "next_number")
	if millis := detail(e, api.RetryAfterKey); millis != nil {
		p.RetryAfter = (time.Duration(*millis) * time.Millisecond).Seconds()
	}
	if p.Code == api.ReasonExpired {
		p.Topic = e.Details["topic"]
		p.Forgotten = e.Details["forgotten"] == "true"
		p.Cause = e.Details["cause"]
		p.After, p.Last = detail(e, "after"), detail(e, "last")
	}

	if index := detail(e, "index"); index != nil { // the condition of a commit's message has failed
		p.status = http.StatusPreconditionFailed
		p.Index = new(uint32(*index))
		p.LastSeq = detail(e, "last_seq")
	}
	if p.Code == api.ReasonTooLarge {
		p.status = http.StatusRequestEntityTooLarge
	}
	return &p
}

// detail returns a number from the details of an error, or nil.
func detail(e *service.Error, key string) *uint64 {
	if n, err := strconv.ParseUint(e.Details[key], 10, 64); err == nil {
		return &n
	}
	return nil
}

func (x *exchange) fail(err error) {
	p := toProblem(err)
	switch p.status {
	case http.StatusUnauthorized:
		x.w.Header().Set("WWW-Authenticate", `Bearer realm="chorale"`)
	case http.StatusTooManyRequests, http.StatusServiceUnavailable:
		x.w.Header().Set("Retry-After", strconv.Itoa(max(int(math.Ceil(p.RetryAfter)), 1)))
	}
	x.replyJSON(p.status, p)
}
