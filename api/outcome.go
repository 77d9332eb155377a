package api

import (
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ReasonUnknown means that a failed call may have taken effect, or may do so later. Its status code is codes.Aborted.
const ReasonUnknown = "UNKNOWN_OUTCOME"

// Unknown returns an error with ReasonUnknown.
func Unknown(message string) error {
	st := status.New(codes.Aborted, message)
	if with, err := st.WithDetails(&errdetails.ErrorInfo{Reason: ReasonUnknown, Domain: "chorale"}); err == nil {
		st = with
	}
	return st.Err()
}

// Once converts the error of a call that must not be repeated blindly. Errors sent by a node and failures to connect are
// returned unchanged. If the connection broke during the call, the result has ReasonUnknown.
func Once(err error) error {
	s := status.Convert(err)
	switch s.Code() {
	case codes.OK, codes.Unimplemented:
		return err
	}
	for _, d := range s.Details() {
		if _, ok := d.(*errdetails.ErrorInfo); ok {
			return err
		}
	}
	if Unreached(err) {
		return err
	}
	return Unknown(s.Message())
}

// Unreached reports whether a call failed because there was no connection, so that no node has received it. gRPC has no
// status code for that, so Unreached matches the error text.
func Unreached(err error) bool {
	s := status.Convert(err)
	return s.Code() == codes.Unavailable && (strings.Contains(s.Message(), "while dialing") || strings.Contains(s.Message(), "resolver"))
}
