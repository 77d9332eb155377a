package api

// A reason is a fixed word that a node sends with a gRPC error, together with metadata. Many errors share a status
// code, so clients use the reason to decide what to do. The functions Reason and Detail read both from an error.

// ReasonTooLarge means that a payload or a request exceeds a size limit. Its status code is codes.InvalidArgument.
const ReasonTooLarge = "TOO_LARGE"

// ReasonExpired means that a read has reached messages that retention has deleted. Its status code is codes.OutOfRange.
// The metadata has the fields of Expired: topic, after, last, forgotten and cause. It has no cause if the call was
// refused because its moment is before the oldest message.
const ReasonExpired = "EXPIRED"

// The values of Expired.Cause. Despite its name, the message Expired describes unread messages that were removed in any
// way: by expiry, replacement or deletion.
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

// ReasonWhereFailed is like ReasonTooCostly, for a message that the condition can't judge.
const ReasonWhereFailed = "WHERE_FAILED"

// ReasonFileLost means that a read needs a damaged or missing data file, and that the cluster has no other node that
// could supply it. Its status code is codes.FailedPrecondition.
const ReasonFileLost = "FILE_LOST"

// The values of SubscribeRequest.WhereErrors. The empty string means WhereErrorsFail.
const (
	WhereErrorsFail  = "fail"
	WhereErrorsSkip  = "skip"
	WhereErrorsMatch = "match"
)
