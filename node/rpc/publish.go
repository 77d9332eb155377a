package rpc

import (
	"context"
	"errors"
	"io"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/budget"
	"chorale/node/replica"
	"chorale/node/service/quota"
	"chorale/raftfsm"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// maxPending limits how many batches of one stream can wait for a result. The replica limits their total size.
const maxPending = 4096

// Publish implements api.StreamServer. Results are sent in the order of the batches.
func (s *Server) Publish(stream grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse]) error {
	ctx, abort := context.WithCancelCause(stream.Context())
	defer abort(nil)
	if err := stream.SendHeader(metadata.Pairs(api.ClusterKey, s.cluster())); err != nil {
		return err
	}
	call := budget.From(ctx)
	if err := call.Hold(publishStreamBytes); err != nil {
		return err
	}
	// Receive in another goroutine: if the client sends nothing, RecvMsg blocks until this handler returns.
	pending := make(chan chan *api.PublishResponse, maxPending)
	var last error
	go func() {
		defer close(pending)
		if bug := s.guard(api.Stream_Publish_FullMethodName, func() { last = s.receive(stream, pending) }); bug != nil {
			last = bug
			abort(bug) // the batch that caused the panic gets no result
		}
	}()
	for {
		var result chan *api.PublishResponse
		more := true
		select {
		case result, more = <-pending:
		default:
			select {
			case result, more = <-pending:
			case <-s.life.Done():
				return s.life.Err() // every batch received so far has been answered
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		if !more {
			if errors.Is(last, io.EOF) {
				return nil
			}
			return last
		}
		select {
		case r := <-result:
			if err := stream.Send(r); err != nil {
				return err
			}
			call.Release(resultBytes(r))
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// receive submits batches until the stream ends. It returns io.EOF if the client closed the stream, or after a batch was
// throttled. The batches after that one would use up the quota, only to be refused for the gap in their numbers.
func (s *Server) receive(stream grpc.ServerStream, pending chan<- chan *api.PublishResponse) error {
	ctx := quota.WithShortHold(stream.Context())
	for {
		frame := new(api.BatchFrame)
		if err := stream.RecvMsg(frame); err != nil {
			return err
		}
		result := make(chan *api.PublishResponse, 1)
		select {
		case pending <- result:
		case <-ctx.Done():
			frame.Release()
			return ctx.Err()
		}
		start, id, bytes := time.Now(), frame.ID, len(frame.BatchBytes())
		by := replica.Publisher{ID: access.ID(frame.TokenID), Hash: frame.TokenHash}
		throttled := s.submit(ctx, by, frame.BatchBytes(), true, func(outcomes []raftfsm.Outcome, err error) {
			frame.Release()
			r := publishResponse(id, outcomes, err)
			s.metrics.published(bytes, time.Since(start), r.Error)
			_ = budget.From(ctx).Hold(resultBytes(r)) // if the connection is closed, the handler ends
			result <- r
		})
		if throttled {
			return io.EOF
		}
	}
}

// submit publishes a batch for the caller. See replica.Replica.Submit. The given publisher is used only if
// another node has forwarded the batch. Otherwise submit uses the caller's own credential. It reports whether a rate
// quota has refused the batch. See admitBatch for the argument "splits".
func (s *Server) submit(ctx context.Context, by replica.Publisher, batch []byte, splits bool, done func([]raftfsm.Outcome, error)) (throttled bool) {
	if forwarded(ctx) {
		s.Replica.SubmitLocal(ctx, by, batch, s.Traces.Publish("commit", batch, done))
		return false
	}
	traced := s.Traces.Publish("publish", batch, done)
	if err := s.admitBatch(ctx, batch, splits); err != nil {
		s.metrics.countRefusal(s.toStatus(err))
		if errors.Is(err, quota.ErrExceeded) { // trace only this refusal: it implies that the caller may publish to these topics
			done = traced
		}
		done(nil, err)
		_, throttled = errors.AsType[*quota.Throttled](err)
		return throttled
	}
	shared, err := s.awaitShare(ctx, len(batch), traced)
	if err != nil {
		traced(nil, err)
		return false
	}
	s.Replica.Submit(ctx, replica.PublisherFor(callerOf(ctx).Token), batch, shared)
	return false
}

func publishResponse(id uint64, outcomes []raftfsm.Outcome, err error) *api.PublishResponse {
	if err != nil {
		return &api.PublishResponse{Id: id, Error: publishError(err)}
	}
	r := &api.PublishResponse{Id: id, Outcomes: make([]*api.Outcome, len(outcomes))}
	for i, o := range outcomes {
		r.Outcomes[i] = &api.Outcome{Kind: api.Outcome_Kind(o.Kind), Seq: o.Seq, Units: o.Units, Index: o.Index}
	}
	return r
}
