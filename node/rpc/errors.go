package rpc

import (
	"cmp"
	"errors"
	"strings"

	"chorale/api"
	"chorale/node/service"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// statusCodes has a different code for each kind of error, so that fromStatus can restore the kind.
var statusCodes = map[service.Kind]codes.Code{
	service.Invalid:         codes.InvalidArgument,
	service.Unauthenticated: codes.Unauthenticated,
	service.Denied:          codes.PermissionDenied,
	service.NotFound:        codes.NotFound,
	service.Refused:         codes.FailedPrecondition,
	service.OutOfRange:      codes.OutOfRange,
	service.Exhausted:       codes.ResourceExhausted,
	service.Unavailable:     codes.Unavailable,
	service.Damaged:         codes.DataLoss,
	service.Unknown:         codes.Aborted,
	service.Canceled:        codes.Canceled,
	service.Timeout:         codes.DeadlineExceeded,
	service.Unsupported:     codes.Unimplemented,
	service.Internal:        codes.Internal,
}

// toStatus turns a *service.Error into a gRPC status. It returns other errors unchanged.
func toStatus(err error) error {
	e, ok := errors.AsType[*service.Error](err)
	if !ok {
		return err
	}

	code := cmp.Or(statusCodes[e.Kind], codes.Internal) // never codes.OK
	if e.Reason == "" {
		return status.Error(code, e.Error())
	}
	return api.Error(code, e.Reason, e.Error(), e.Details)
}

// fromStatus is the inverse of toStatus. So the status of another node, or of gRPC itself, passes through the service
// unchanged.
func fromStatus(err error) error {
	if err == nil {
		return nil
	}
	s, ok := status.FromError(err)
	if !ok {
		return err
	}

	e := &service.Error{Kind: service.Internal}
	for kind, code := range statusCodes {
		if code == s.Code() {
			e.Kind = kind
		}
	}

	for _, detail := range s.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			e.Reason = info.Reason
			e.Details = info.Metadata
		}
	}

	// The advice lists other nodes to try. Error appends it again from the details, so it would appear twice.
	e.Message = strings.TrimSuffix(s.Message(), e.Advice())
	return e
}
