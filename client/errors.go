package client

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/verify"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Every error of this package wraps one of these, or is a *ConditionError, a *ChangedError, a *ViolationError or the
// error of a context that ended. Use errors.Is to decide what your program does about it.
var (
	// ErrInvalid: a name, a filter, a message or an option is invalid. Nothing was stored, and a retry gives
	// the same error.
	ErrInvalid = errors.New("invalid")
	// ErrWhere is an ErrInvalid: the condition in the option Where was refused. Experimental.
	ErrWhere = fmt.Errorf("%w", ErrInvalid)
	// ErrUncertain: a message was sent, but its publisher ended before the answer came, so it may or may not be
	// stored. A change of members or tokens that gets no answer also returns this error.
	ErrUncertain = errors.New("outcome unknown")
	// ErrForgotten is an ErrUncertain: the producer used the number so long ago that the cluster no longer knows the
	// result. The publisher continues with the next message.
	ErrForgotten = fmt.Errorf("%w: the cluster has forgotten the result for this number (the producer's deduplication "+
		"number): read the topic to see whether the message is stored", ErrUncertain)
	// ErrUnpublished: the publisher ended before it could store the message. If PublisherOptions.Producer is set, an
	// earlier publisher may have stored the message under the same number. If Producer isn't set, the message is
	// certainly not stored.
	ErrUnpublished = errors.New("not published")
	// ErrProducer: the cluster expects a different number from this producer, or has forgotten the producer after a
	// long idle time.
	ErrProducer = errors.New("producer state differs")
	// ErrFenced is an ErrProducer: a newer publisher has taken over the producer. This one can't store anything more.
	ErrFenced error = &subkind{
		ErrProducer, "fenced: another instance of the producer has taken over, so this one must stop",
	}
	// ErrNumberReused is an ErrProducer: a message differs from the one that an earlier publisher sent
	// under the same number.
	ErrNumberReused error = &subkind{ErrProducer, "the producer has used a number for a different message"}
	// ErrThrottled: a quota holds the work back, and the caller's time limit has ended the wait. The text names the quota.
	// If the limit was a context, the error also wraps the context's error.
	ErrThrottled = errors.New("quota exceeded")
	// ErrUnavailable: no node could do what was asked.
	ErrUnavailable = errors.New("no node available")
	// ErrTLS is an ErrUnavailable: the TLS settings or certificates of the client and a node don't match.
	ErrTLS = fmt.Errorf("%w", ErrUnavailable)
	// ErrNotReady is an ErrUnavailable: a node was reached, but it can't serve the call at the moment.
	ErrNotReady = fmt.Errorf("%w", ErrUnavailable)
	// ErrOutOfRange: the start of a subscription is after the end of the stream, or the cluster has lost messages before
	// the resume position.
	ErrOutOfRange = errors.New("the start position is not in the stream")
	// ErrExpired: retention has deleted messages that the subscription asked for, before they could be
	// delivered. A *GapError says which. To continue without them, see SubscribeOptions.OnExpired.
	ErrExpired = errors.New("deleted before it was delivered")
	// ErrNoMessage: the topic given to Get has no messages, or all of them have expired. For Load, the topic doesn't have
	// the version in LoadOptions.After.
	ErrNoMessage = errors.New("no message")
	// ErrOtherCluster: the node belongs to the wrong cluster. Either the resume position names another cluster, or the
	// client has already used another cluster.
	ErrOtherCluster = errors.New("another cluster")
	// ErrRefused: the cluster refused the request. The text says why.
	ErrRefused = errors.New("refused")
	// ErrTooManyTopics is an ErrRefused: the topic of a message is new, and the cluster or the subtree has reached
	// its topic limit. Long names count as several topics. Messages to existing topics are still stored.
	ErrTooManyTopics = fmt.Errorf("%w: the topic is new, and the cluster or the subtree has reached its topic limit: "+
		"use an existing topic, or ask an operator to raise the limit (chorale settings set topic-limit, "+
		"or chorale quotas set). Deleted topics can count for another 30 s", ErrRefused)
	// ErrStorageFull is an ErrRefused: the message would exceed the quota for the stored bytes of its tenant or its
	// subtree. Later messages are stored again when retention has made room.
	ErrStorageFull = fmt.Errorf("%w: the quota for stored bytes is used up: "+
		"try again later, or ask an operator to delete messages or raise the quota (chorale quotas list)", ErrRefused)
	// ErrNoGroup: the consumer group doesn't exist, or was deleted.
	ErrNoGroup = errors.New("no such group")
	// ErrLastCopy is an ErrRefused: a stopped node may have the last copy of a file. See admin.ForceRemoveMember.
	ErrLastCopy = fmt.Errorf("%w", ErrRefused)
	// ErrLeaseLost: the member no longer has the slot, so its commit was refused. See Lease.
	ErrLeaseLost = errors.New("the lease has ended")
	// ErrDenied: the credentials are missing or invalid, or they don't allow the call. If a TokenSource has had no
	// valid token until the client gave up, the error is also an ErrUnavailable.
	ErrDenied = errors.New("denied")
	// ErrCorrupt: a delivered message is damaged. It comes inside a *ViolationError.
	ErrCorrupt = errors.New("corrupt message")
	// ErrClosed: the client, publisher or subscription is closed.
	ErrClosed = errors.New("closed")
)

// ConditionError is the outcome of an atomic batch (one or more messages) whose condition failed. No part of the
// atomic batch was stored, and a retry gives the same error.
type ConditionError struct {
	// Index says which message of the atomic batch had the failed condition.
	Index int
	// LastSeq is the last seq of that message's topic; 0 if the topic doesn't exist.
	LastSeq uint64
}

// Error names the topic's last seq.
func (e *ConditionError) Error() string {
	return fmt.Sprintf("condition failed: message %d of the atomic batch: its topic's last seq is %d", e.Index, e.LastSeq)
}

// ViolationError says that a node delivered damaged or incomplete messages. It ends the subscription. No
// message from that response was returned, so you can resume at Position without a gap or a repeat.
type ViolationError struct {
	// Node is the address of the node.
	Node string
	// Position is the last verified position.
	Position Position
	// Seq identifies the message that failed the check; 0 if the violation isn't about one message.
	Seq uint64
	// Reason says what is wrong.
	Reason string
	// Err is ErrCorrupt if a checksum doesn't match.
	Err error
}

// Error names the node and the position.
func (e *ViolationError) Error() string {
	return fmt.Sprintf("violation by node %s after seq %d: %s", e.Node, e.Position.Seq(), e.Reason)
}

// Unwrap makes errors.Is find ErrCorrupt.
func (e *ViolationError) Unwrap() error { return e.Err }

// subkind is a special case of another error, with its own text.
type subkind struct {
	kind error
	text string
}

// Error returns the text without that of the kind.
func (e *subkind) Error() string { return e.text }

// Unwrap returns the kind.
func (e *subkind) Unwrap() error { return e.kind }

// invalid is an ErrInvalid whose text needs no "invalid" prefix.
type invalid struct{ error }

// Is makes errors.Is find ErrInvalid.
func (invalid) Is(target error) bool { return target == ErrInvalid }

// Unwrap returns the underlying error.
func (i invalid) Unwrap() error { return i.error }

// nodeError is the error of a call to a node.
type nodeError struct {
	kind  error // one of the variables above
	node  string
	text  string
	retry bool // another node may succeed

	// answered is true if the text comes from the node. unreached is true if connecting failed.
	answered, unreached bool
	connecting          bool // the attempt to connect may still succeed
	timedOut            bool // the client has stopped waiting for the answer
	noToken             bool // the TokenSource has failed, or a node has refused its token

	retryAfter time.Duration  // for ErrThrottled
	condition  error          // set if a commit was refused for a condition
	gap        *GapError      // for ErrExpired; may be nil
	status     *status.Status // what gRPC has returned; may be nil
}

// Error names the node and what it said.
func (e *nodeError) Error() string {
	if e.node == "" {
		return e.text
	}
	return "node " + e.node + ": " + e.text
}

// Unwrap returns the gap or the kind.
func (e *nodeError) Unwrap() error {
	if e.gap != nil {
		return e.gap
	}
	return e.kind
}

// GRPCStatus lets package status find the code and the details.
func (e *nodeError) GRPCStatus() *status.Status { return e.status }

// full prefixes the error's text with its kind. Some kinds need no prefix.
func (e *nodeError) full() error {
	switch e.kind {
	case ErrInvalid, ErrWhere, ErrOutOfRange, ErrExpired, ErrNoMessage, ErrThrottled,
		ErrNoGroup, ErrLeaseLost:
		return e
	}
	return fmt.Errorf("%w: %w", e.kind, e)
}

// kindWords matches the prefixes of a node's error text that only repeat the kind.
var kindWords = regexp.MustCompile(`^((invalid|denied|unavailable|outcome unknown): )+`)

// maxQuotaSleep limits one pause for a quota, because an administrator may raise the quota in the meantime.
const maxQuotaSleep = 5 * time.Second

// throttled returns the error of a healthy node that asks the client to slow down.
func (n *node) throttled(text string, retryAfter time.Duration) *nodeError {
	return &nodeError{
		kind:       ErrThrottled,
		node:       n.address,
		text:       text,
		retry:      true,
		answered:   true,
		retryAfter: min(retryAfter, maxQuotaSleep),
	}
}

// failure classifies the error from a call to a node.
func (n *node) failure(err error) *nodeError {
	if e, ok := errors.AsType[*nodeError](err); ok {
		return e
	}
	st, reason := status.Convert(err), api.Reason(err)
	if after := api.RetryAfter(err); after > 0 {
		return n.throttled(st.Message(), after)
	}

	gaveUp := errors.Is(err, errStalled) || st.Code() == codes.Canceled || st.Code() == codes.DeadlineExceeded
	// gRPC itself reports Unavailable and timeouts. Any other code, or a reason, is taken to come from the node.
	answered := reason != "" || (st.Code() != codes.Unavailable && !gaveUp)
	e := &nodeError{
		kind:       ErrUnavailable,
		node:       n.address,
		text:       kindWords.ReplaceAllString(st.Message(), ""),
		retry:      true,
		answered:   answered,
		timedOut:   gaveUp,
		status:     st,
		unreached:  api.Unreached(err),
		connecting: err == errSilent || err == errBusy,
	}

	// Strip gRPC's boilerplate from the dial error.
	if _, text, ok := strings.Cut(e.text, "Error while dialing: "); ok {
		e.text = strings.TrimSuffix(text, `"`)
	}
	if text := explainTLS(e.text); text != "" && e.unreached && !e.answered {
		e.text = text
		if !n.learned { // the settings needn't suit other addresses: a proxy, for example, has its own certificate
			e.kind = ErrTLS
		}
	}

	switch st.Code() {
	case codes.Unavailable, codes.Unknown, codes.ResourceExhausted:
		if reason != "" {
			e.kind = ErrNotReady
		}
	case codes.InvalidArgument:
		e.kind, e.retry = ErrInvalid, false
		if api.Detail(err, "field") == "where" {
			e.kind = ErrWhere
		}
	case codes.OutOfRange:
		e.kind, e.retry = ErrOutOfRange, false // don't retry: the leader has confirmed where the stream ends
		if reason == api.ReasonExpired {
			e.kind = ErrExpired
		}
		if gap, ok := verify.ExpiredIn(err); ok {
			e.gap = &GapError{Gap: newGap(gap)}
		}
	case codes.FailedPrecondition, codes.NotFound:
		index, _ := strconv.Atoi(api.Detail(err, "index"))
		seq, _ := strconv.ParseUint(api.Detail(err, "last_seq"), 10, 64)

		e.kind, e.retry = ErrRefused, false
		switch reason {
		case "OTHER_CLUSTER":
			e.kind, e.retry = ErrOtherCluster, n.learned // retry if the address was learned: another cluster may have reused it
		case "NO_MESSAGE":
			e.kind = ErrNoMessage
		case api.Outcome_FENCED.String():
			e.kind = ErrFenced
		case api.ReasonNoGroup:
			e.kind = ErrNoGroup
		case api.ReasonLastCopy:
			e.kind = ErrLastCopy
		case api.ReasonLeaseLost:
			e.kind = ErrLeaseLost
		case api.Outcome_TOO_MANY_TOPICS.String():
			e.kind = ErrTooManyTopics
		case api.Outcome_STORAGE_FULL.String():
			e.kind = ErrStorageFull
		case api.Outcome_CONDITION_FAILED.String():
			e.condition = &ConditionError{Index: index, LastSeq: seq}
		case api.Outcome_CHANGED.String(), api.Outcome_TOO_OLD.String():
			e.condition = &ChangedError{Index: index, Seq: seq, TooOld: reason == api.Outcome_TOO_OLD.String()}
		}
	case codes.Aborted:
		e.kind, e.retry = ErrUncertain, false
	case codes.Unauthenticated, codes.PermissionDenied:
		e.kind, e.retry = ErrDenied, false
		// If the client has a TokenSource (n.renews), the next attempt may get a new secret or JWT.
		// ConnectTimeout applies, in case no token ever works. ReasonRevoked is about the certificate.
		tokenRefused := st.Code() == codes.Unauthenticated && reason != api.ReasonRevoked
		if tokenRefused && n.renews {
			e.retry = true
			e.noToken = true
			e.answered = false
		}
	default:
		e.text += " (" + st.Code().String() + ")"
	}
	return e
}
