package rpc

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/membership/voters"
	"chorale/node/budget"
	"chorale/node/replica"
	"chorale/node/service/quota"
	"chorale/segments"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// noLeader is the error text for a call that needs the leader when no leader is known.
const noLeader = "no leader is known: the cluster has no majority of its voters, so nothing can change until enough of them run again; if they are lost for good, see chorale recover-quorum --help"

// unavailable returns an error that names other nodes to try.
func (s *Server) unavailable(message string) error {
	return s.tryOthers("UNAVAILABLE", message, nil)
}

func (s *Server) tryOthers(reason, message string, metadata map[string]string) error {
	with := map[string]string{"nodes": s.others()}
	if with["nodes"] != "" {
		message += "; other nodes: " + with["nodes"]
	}
	maps.Copy(with, metadata)
	return api.Error(codes.Unavailable, reason, message, with)
}

// others lists the other nodes that are alive, as ID=ADDRESS.
func (s *Server) others() string {
	var out []string
	for _, m := range s.Members() {
		if m.NodeId != string(s.Replica.ID()) && m.Gossip == "alive" && m.ApiAddress != "" {
			out = append(out, fmt.Sprintf("%s=%s", m.NodeId, m.ApiAddress))
		}
	}
	return strings.Join(out, ",")
}

// toStatus returns the gRPC status for an error. Clients retry calls that fail with Unavailable. If a call must not be
// retried, convert its error with api.Once or api.Unknown first.
func (s *Server) toStatus(err error) error {
	// Return a gRPC status unchanged, unless a replica error wraps it. A wrapped status comes from a call to another node, and
	// would mislead the client.
	if _, ok := status.FromError(err); ok && !errors.Is(err, replica.ErrUnavailable) && !errors.Is(err, replica.ErrUnknown) {
		return err
	}
	var beyond *replica.BeyondEndError
	var refused *voters.Refusal
	var missing *segments.MissingError
	var throttled *quota.Throttled
	switch {
	case errors.As(err, &refused) && refused.Reason == voters.ReasonUnknown:
		return api.Error(codes.NotFound, refused.Reason, refused.Text, nil)
	case errors.As(err, &refused):
		return api.Error(codes.FailedPrecondition, refused.Reason, refused.Text, nil)
	case errors.Is(err, access.ErrDenied):
		return api.Error(codes.PermissionDenied, "DENIED", err.Error(), nil)
	case errors.Is(err, access.ErrNotFound):
		return api.Error(codes.NotFound, "NOT_FOUND", err.Error(), nil)
	case errors.As(err, &throttled):
		return api.Throttled(err.Error(), throttled.RetryAfter)
	case errors.Is(err, quota.ErrExceeded):
		return api.Error(codes.ResourceExhausted, api.ReasonQuota, err.Error(), nil)
	case errors.Is(err, replica.ErrInvalid), errors.Is(err, access.ErrInvalid):
		return api.Error(codes.InvalidArgument, "INVALID", err.Error(), nil)
	case errors.As(err, &beyond):
		return api.Error(codes.OutOfRange, "BEYOND_END", err.Error(), map[string]string{"end": strconv.FormatUint(beyond.End, 10)})
	case errors.Is(err, replica.ErrPositionLost):
		return api.Error(codes.OutOfRange, "POSITION_LOST", err.Error(), nil)
	case errors.Is(err, replica.ErrOtherCluster):
		return api.Error(codes.FailedPrecondition, "OTHER_CLUSTER", err.Error(), nil)
	case errors.Is(err, segments.ErrCorrupt):
		return api.Error(codes.DataLoss, "DAMAGED", err.Error(), map[string]string{"nodes": s.others()})
	case errors.As(err, &missing):
		return s.tryOthers("MISSING_FILE", err.Error(), map[string]string{
			"file": missing.Meta.Name(), "position": strconv.FormatUint(missing.Position, 10),
		})
	case errors.Is(err, replica.ErrUnavailable), errors.Is(err, replica.ErrUnknown), notLeading(err), errors.Is(err, segments.ErrNotHere),
		errors.Is(err, budget.ErrClosed):
		return s.unavailable(err.Error())
	case errors.Is(err, context.Canceled) && s.life.Err() != nil:
		return s.unavailable("this node is shutting down")
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return status.FromContextError(err).Err()
	}
	return api.Error(codes.Internal, "INTERNAL", err.Error(), nil)
}

// notLeading reports whether a call failed because this node isn't the leader.
func notLeading(err error) bool {
	return errors.Is(err, replica.ErrNotLeader) || errors.Is(err, raft.ErrNotLeader)
}

// publishError returns the result of a batch that failed.
func publishError(err error) *api.PublishError {
	out := &api.PublishError{Kind: api.PublishError_UNKNOWN, Message: err.Error()}
	switch {
	case errors.Is(err, replica.ErrInvalid):
		out.Kind = api.PublishError_INVALID
	case errors.Is(err, access.ErrDenied):
		out.Kind = api.PublishError_DENIED
	case errors.Is(err, replica.ErrUnavailable), errors.Is(err, quota.ErrExceeded):
		out.Kind = api.PublishError_UNAVAILABLE
	}
	if t, ok := errors.AsType[*quota.Throttled](err); ok {
		out.Kind, out.RetryAfterMillis = api.PublishError_THROTTLED, uint64(t.RetryAfter.Milliseconds()+1)
		out.Parts = uint32(min(t.Parts, message.MaxBatchMessages))
	}
	if payload, ok := errors.AsType[*replica.PayloadError](err); ok {
		out.PayloadLimit = uint64(payload.Limit)
	}
	return out
}
