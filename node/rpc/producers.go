package rpc

import (
	"context"
	"errors"
	"fmt"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/node/replica"
	"chorale/node/service/quota"
	"chorale/raftfsm"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// GetProducer implements api.StreamServer. It needs the leader.
func (s *Server) GetProducer(ctx context.Context, q *api.GetProducerRequest) (*api.GetProducerResponse, error) {
	id, err := producerID(ctx, q.ProducerId)
	if err != nil {
		return nil, err
	}
	p, err := s.Replica.Producer(ctx, id)
	if err != nil {
		return nil, err
	}
	return &api.GetProducerResponse{LastNumber: p.Last, Instance: p.Instance}, nil
}

// OpenProducer implements api.StreamServer. It needs the leader.
func (s *Server) OpenProducer(ctx context.Context, q *api.OpenProducerRequest) (*api.GetProducerResponse, error) {
	id, err := producerID(ctx, q.ProducerId)
	c := callerOf(ctx)
	switch _, leads := s.Replica.Leader(); {
	case err != nil:
		return nil, err
	case id == message.ProducerID{} || q.Instance == 0 || q.Instance > api.MaxInstance:
		return nil, fmt.Errorf("%w: want a producer and an instance from 1 to %d", replica.ErrInvalid, uint64(api.MaxInstance))
	case len(c.Publish)+len(c.Admin) == 0:
		return nil, fmt.Errorf("%w: token %s can't open a producer, because it may not publish", access.ErrDenied, c.Name)
	case !leads: // only the leader charges the quota
		return nil, replica.ErrNotLeader
	}
	var costs []quota.Cost
	for _, l := range s.policy().TokenLimits(c.ID) {
		costs = publishCosts(costs, l, 1, message.BatchHeadBytes)
	}
	if err := s.meter.Admit(ctx, costs); err != nil {
		return nil, err
	}
	last, err := s.Replica.OpenProducer(ctx, id, s.policy().Team(c.Token).ID, q.Instance)
	if errors.Is(err, raftfsm.ErrFenced) {
		return nil, errFenced
	} else if err != nil {
		return nil, err
	}
	return &api.GetProducerResponse{LastNumber: last, Instance: q.Instance}, nil
}

var errFenced = api.Error(codes.FailedPrecondition, api.Outcome_FENCED.String(),
	"another instance of the producer has taken over: stop publishing, or open the producer to take over again", nil)

// producerID returns the ID under which the cluster knows the producer in a request.
func producerID(ctx context.Context, id []byte) (message.ProducerID, error) {
	if want := len(message.ProducerID{}); len(id) != want {
		return message.ProducerID{}, fmt.Errorf("%w: producer ID of %d bytes: want %d", replica.ErrInvalid, len(id), want)
	}
	return callerOf(ctx).producer(message.ProducerID(id)), nil
}

// GetLastNumber implements api.MessagesServer.
func (s *Server) GetLastNumber(ctx context.Context, q *api.GetLastNumberRequest) (*api.GetProducerResponse, error) {
	id, err := namedProducer(q.Producer)
	if err != nil {
		return nil, err
	}
	return s.callForProducer(ctx, api.Stream_GetProducer_FullMethodName, &api.GetProducerRequest{ProducerId: id[:]})
}

// OpenInstance implements api.MessagesServer.
func (s *Server) OpenInstance(ctx context.Context, q *api.OpenInstanceRequest) (*api.GetProducerResponse, error) {
	id, err := namedProducer(q.Producer)
	if err != nil {
		return nil, err
	}
	open := &api.OpenProducerRequest{ProducerId: id[:], Instance: q.Instance}
	if open.Instance == 0 {
		now, err := s.callForProducer(ctx, api.Stream_GetProducer_FullMethodName, &api.GetProducerRequest{ProducerId: id[:]})
		if err != nil {
			return nil, err
		}
		open.Instance = api.NextInstance(now.Instance)
	}
	return s.callForProducer(ctx, api.Stream_OpenProducer_FullMethodName, open)
}

func (s *Server) callForProducer(ctx context.Context, method string, q proto.Message) (out *api.GetProducerResponse, err error) {
	err = s.Call(ctx, method, q, func(answer any) error {
		out = answer.(*api.GetProducerResponse)
		return nil
	})
	return out, err
}

func namedProducer(name string) (message.ProducerID, error) {
	id, err := api.NamedProducer(name)
	if err != nil {
		err = fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	return id, err
}
