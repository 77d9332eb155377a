package rpc

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/node/replica"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// interceptStream and interceptUnary run around every handler. They check the caller, write the audit log, forward calls that
// only the leader can answer, turn errors into gRPC statuses, and recover panics.
func (s *Server) interceptStream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	if methods[info.FullMethod].audience == everyone {
		return handle(srv, stream)
	}
	return s.intercept(stream.Context(), info.FullMethod, nil, func(ctx context.Context) error {
		return s.whileValid(ctx, stream, func(stream grpc.ServerStream) error { return handle(srv, stream) })
	})
}

func (s *Server) interceptUnary(ctx context.Context, q any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (answer any, err error) {
	if methods[info.FullMethod].audience == everyone {
		return handle(ctx, q)
	}
	err = s.intercept(ctx, info.FullMethod, q, func(ctx context.Context) (err error) {
		defer func() { answer = roundTotals(callerOf(ctx).Token, answer) }()
		for deadline := time.Now().Add(electionRounds * s.ElectionTimeout); ; {
			answer, err = handle(ctx, q)
			if !errors.Is(err, replica.ErrNotLeader) || forwarded(ctx) {
				return err
			}
			answer, err = s.askLeader(ctx, info.FullMethod, q, answer)
			if !missedLeader(err) || time.Now().After(deadline) || !wait.Sleep(ctx, electionPoll) {
				return err
			}
		}
	})
	return answer, err
}

// intercept authorizes, audits and runs a unary or streaming call. It returns a gRPC status.
func (s *Server) intercept(ctx context.Context, method string, request any, call func(context.Context) error) (err error) {
	defer s.recoverPanic(method, &err)
	if ctx, err = s.authorize(ctx, method); err == nil {
		if callerOf(ctx).who == anonymous {
			s.metrics.anonymous.Inc()
		}
		err = awaitStart(ctx, method)
	}
	if err == nil {
		err = s.admitAdmin(ctx, method, request)
	}
	if err == nil {
		err = s.audited(ctx, method, request, call)
	}
	err = s.toStatus(err)
	s.metrics.countRefusal(err)
	return err
}

// A call that needs the leader is retried for electionRounds election timeouts, so that an ordinary election doesn't look like
// a lost majority.
const electionRounds, electionPoll = 6, 50 * time.Millisecond

// missedLeader reports whether a call was refused because it reached no leader. Such a call had no effect.
func missedLeader(err error) bool {
	text := status.Convert(err).Message()
	return strings.HasPrefix(text, noLeader) || strings.HasPrefix(text, replica.ErrNotLeader.Error())
}

// askLeader forwards a call to the leader. The argument "none" is the typed nil that the handler returned. It determines the
// type of the response.
func (s *Server) askLeader(ctx context.Context, method string, q, none any) (any, error) {
	leader, local := s.Replica.Leader()
	if local { // this node has just become the leader
		return nil, replica.ErrNotLeader
	}
	if leader == "" {
		return nil, s.unavailable(noLeader)
	}
	answer := none.(proto.Message).ProtoReflect().New().Interface()
	err := s.forward(ctx, leader, method, q, answer)
	if !api.Repeatable(method) {
		err = api.Once(err)
	}
	return answer, err
}

// checkTarget refuses a call that is intended for another cluster or node.
func (s *Server) checkTarget(ctx context.Context) error {
	for _, id := range metadata.ValueFromIncomingContext(ctx, api.ClusterKey) {
		if err := s.sameCluster(id); err != nil {
			return err
		}
	}
	if !callerOf(ctx).node {
		return nil
	}
	return s.Self.CheckCall(ctx)
}

// sameCluster returns an error if id names a different cluster.
func (s *Server) sameCluster(id string) error {
	if own := s.cluster(); id != "" && own != "" && id != own {
		return &voters.Refusal{Reason: "OTHER_CLUSTER", Text: fmt.Sprintf("this node belongs to cluster %s, not %s", own, id)}
	}
	return nil
}

func (s *Server) recoverPanic(method string, err *error) {
	if p := recover(); p != nil {
		s.Log.Error("a request caused a panic", "method", method, "panic", p, "stack", string(debug.Stack()))
		s.metrics.panics.Inc()
		*err = status.Errorf(codes.Internal, "bug in this node: %v", p)
	}
}

// guard calls f, and returns an error if f panics. The interceptors can't recover a panic in a goroutine that a handler has started.
func (s *Server) guard(method string, f func()) (err error) {
	defer s.recoverPanic(method, &err)
	f()
	return nil
}
