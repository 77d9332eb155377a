package api

import (
	"regexp"
	"strconv"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ReasonUnknown means that a failed call may have taken effect, or may do so later. Its status code is codes.Aborted.
const ReasonUnknown = "UNKNOWN_OUTCOME"

// Unknown returns an error with ReasonUnknown.
func Unknown(message string) error { return Error(codes.Aborted, ReasonUnknown, message, nil) }

// Error returns a gRPC status with an ErrorInfo. The metadata holds the values that appear in the
// message, such as a limit.
func Error(code codes.Code, reason, message string, metadata map[string]string) error {
	st := status.New(code, message)
	if detailed, err := st.WithDetails(&errdetails.ErrorInfo{
		Reason: reason, Domain: "chorale", Metadata: metadata,
	}); err == nil {
		st = detailed
	}
	return st.Err()
}

// Reason returns the reason that a node sent with an error, or "" if there is none.
func Reason(err error) string {
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok {
			return info.Reason
		}
	}
	return ""
}

// Detail returns a value from the metadata of an error's google.rpc.ErrorInfo, or "".
func Detail(err error, key string) string {
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok {
			return info.Metadata[key]
		}
	}
	return ""
}

// OutageKey is a key for Detail. Its value is "true" if a file is missing because the node can't reach the object
// store.
const OutageKey = "object_store_down"

// ReasonPolicyChanged means that a retention policy has changed after the version in the request.
const ReasonPolicyChanged = "POLICY_CHANGED"

// ReasonNoStream means that CatchUp must be repeated. The subscription's stream is far behind, or can't be reached.
const ReasonNoStream = "NO_STREAM"

// ReasonLastCopy means that a stopped node isn't removed, because it may have the last copy of a file.
const ReasonLastCopy = "LAST_COPY"

// ReasonRevoked means that the caller's certificate was revoked.
const ReasonRevoked = "CERTIFICATE_REVOKED"

// FingerprintKey is the Detail of ReasonRevoked that names the certificate of the connection.
const FingerprintKey = "fingerprint"

// ReasonQuota means that a quota has refused a call, so the call had no effect.
const ReasonQuota = "QUOTA_EXCEEDED"

// RetryAfterKey is the metadata of an error that says how many milliseconds to wait.
const RetryAfterKey = "retry_after_millis"

// RetryAfter returns how long to wait after a call has exceeded a rate quota. It returns 0 for all other errors.
func RetryAfter(err error) time.Duration {
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok {
			millis, _ := strconv.ParseInt(info.Metadata[RetryAfterKey], 10, 64)
			return time.Duration(millis) * time.Millisecond
		}
	}
	return 0
}

// Repeatable reports whether a unary call is safe to repeat if its answer is lost. The argument is a full method name.
// Pass the errors of all other calls through Once.
func Repeatable(method string) bool {
	switch method {
	case Admin_CreateToken_FullMethodName, Admin_RotateToken_FullMethodName, Admin_RenewToken_FullMethodName,
		Admin_RevokeToken_FullMethodName, Admin_ChangeMember_FullMethodName, Admin_TransferLeadership_FullMethodName,
		Admin_ReinstateCertificate_FullMethodName,
		Groups_SeekGroup_FullMethodName, Groups_DeleteGroup_FullMethodName:
		return false
	}
	return true
}

// Once converts the error of a call that is unsafe to retry, so that the caller can tell whether the call may have
// taken effect. Errors sent by a node and failures to connect are returned unchanged. If the connection broke during
// the call, the result has ReasonUnknown.
func Once(err error) error {
	s := status.Convert(err)
	switch s.Code() {
	case codes.OK, codes.Unimplemented:
		return err
	}
	if Reason(err) != "" || Unreached(err) {
		return err
	}
	return Unknown(s.Message())
}

// unreached matches gRPC's errors for a connection that was never established. With TLS 1.3, a client learns that its
// certificate was refused only when it reads the server's preface.
var unreached = regexp.MustCompile(
	`while dialing|resolver|authentication handshake failed|error reading server preface|failed to write client preface`)

// Unreached reports whether a call failed because there was no connection. In that case no node has received the call.
// gRPC has no status code for that, so Unreached matches the error text.
func Unreached(err error) bool {
	s := status.Convert(err)
	return s.Code() == codes.Unavailable && unreached.MatchString(s.Message())
}
