package web

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strconv"
	"strings"

	"chorale/api"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// problem is an error as the client sees it.
type problem struct {
	status     int
	Event      string  `json:"event,omitempty"`
	Code       string  `json:"code"`
	Message    string  `json:"message"`
	Index      *uint32 `json:"index,omitempty"`
	LastSeq    *uint64 `json:"last_seq,omitempty"`
	Number     *uint64 `json:"number,omitempty"`
	NextNumber *uint64 `json:"next_number,omitempty"`
	Limit      *uint64 `json:"limit,omitempty"`
	Retry      bool    `json:"retry,omitempty"`
	RetryAfter float64 `json:"retry_after,omitempty"` // seconds
	// These fields describe the gap of the code EXPIRED.
	Topic     string  `json:"topic,omitempty"`
	After     *uint64 `json:"after,omitempty"`
	Last      *uint64 `json:"last,omitempty"`
	Forgotten bool    `json:"forgotten,omitempty"`
}

func (p *problem) Error() string { return p.Message }

func refuse(status int, code, format string, args ...any) *problem {
	return &problem{status: status, Code: code, Message: fmt.Sprintf(format, args...)}
}

func invalid(format string, args ...any) error {
	return refuse(http.StatusBadRequest, "INVALID", format, args...)
}

// problems maps gRPC codes to HTTP errors. If a gRPC error carries a reason, toProblem uses that as the Code.
var problems = map[codes.Code]problem{
	codes.InvalidArgument:    {status: http.StatusBadRequest, Code: "INVALID"},
	codes.Unauthenticated:    {status: http.StatusUnauthorized, Code: "UNAUTHENTICATED"},
	codes.PermissionDenied:   {status: http.StatusForbidden, Code: "DENIED"},
	codes.NotFound:           {status: http.StatusNotFound, Code: "NOT_FOUND"},
	codes.FailedPrecondition: {status: http.StatusConflict, Code: "REFUSED"},
	codes.OutOfRange:         {status: http.StatusRequestedRangeNotSatisfiable, Code: "BEYOND_END"},
	codes.ResourceExhausted:  {status: http.StatusTooManyRequests, Code: "QUOTA_EXCEEDED", Retry: true},
	codes.Unavailable:        {status: http.StatusServiceUnavailable, Code: "UNAVAILABLE", Retry: true},
	codes.DataLoss:           {status: http.StatusServiceUnavailable, Code: "DAMAGED", Retry: true},
	codes.Aborted:            {status: http.StatusGatewayTimeout, Code: api.ReasonUnknown, Retry: true},
	codes.DeadlineExceeded:   {status: http.StatusGatewayTimeout, Code: "TIMEOUT", Retry: true},
	codes.Canceled:           {status: http.StatusGatewayTimeout, Code: "CANCELED", Retry: true},
}

func toProblem(err error) *problem {
	if p, ok := errors.AsType[*problem](err); ok {
		return p
	}
	s := status.Convert(err)
	p := cmp.Or(problems[s.Code()], problem{status: http.StatusInternalServerError, Code: "INTERNAL", Retry: true})
	p.Message = strings.TrimPrefix(s.Message(), "invalid: ")
	for _, detail := range s.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			p.Code = info.Reason
			p.Message = strings.TrimSuffix(p.Message, "; other nodes: "+info.Metadata["nodes"]) // these are gRPC addresses
			p.LastSeq, p.NextNumber, p.Limit = detailed(info, "end"), detailed(info, "next_number"), detailed(info, "limit")
			p.Number, p.RetryAfter = detailed(info, "number"), api.RetryAfter(err).Seconds()
			if p.Code == api.ReasonExpired {
				p.Topic, p.Forgotten = info.Metadata["topic"], info.Metadata["forgotten"] == "true"
				p.After, p.Last = detailed(info, "after"), detailed(info, "last")
			}
		}
	}
	if p.Code == api.ReasonTooLarge {
		p.status = http.StatusRequestEntityTooLarge
	}
	return &p
}

// detailed returns a number from the metadata of an error, or nil.
func detailed(info *errdetails.ErrorInfo, key string) *uint64 {
	if n, err := strconv.ParseUint(info.Metadata[key], 10, 64); err == nil {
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
