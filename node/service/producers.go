package service

import (
	"context"
	"errors"
	"fmt"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/node/admission/quota"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// A producer numbers its messages, so that the cluster can drop retries. An instance is one process of a producer, like
// a producer epoch in Kafka. GetProducer returns the last number and instance. OpenProducer begins a higher instance,
// which fences the earlier ones: the cluster refuses their batches from then on.

func (s *Caller) getProducer(ctx context.Context, q *api.GetProducerRequest) (*api.GetProducerResponse, error) {
	id, err := producerID(s.token, q.ProducerId, q.Producer)
	if err != nil {
		return nil, err
	}
	p, err := s.replica.AsLeader().Producer(ctx, id)
	if err != nil {
		return nil, err
	}

	// The caller chooses its instance above this one, so it outbids those that a restore has lost.
	// Floor is the number to which the cluster has jumped at a restore or a quorum recovery, or 0.
	instance := max(p.Instance, s.replica.State().Registers().Floor())
	return &api.GetProducerResponse{LastNumber: p.Last, Instance: instance}, nil
}

func (s *Caller) openProducer(ctx context.Context, q *api.OpenProducerRequest) (*api.GetProducerResponse, error) {
	id, err := producerID(s.token, q.ProducerId, q.Producer)
	switch {
	case err != nil:
		return nil, err
	case id == message.ProducerID{} || q.Instance > api.MaxInstance:
		return nil, fmt.Errorf("%w: can't open the producer: set producer or producer_id, and an instance (the producer's "+
			"epoch) of at most %d",
			replica.ErrInvalid, uint64(api.MaxInstance))
	case !publishes(s.token):
		return nil, fmt.Errorf("%w: token %s can't open a producer, because it may not publish",
			access.ErrDenied, s.token.Name)
	}

	if q.Instance == 0 { // choose before forwarding, so that each attempt to reach the leader names the same instance
		now, err := GetProducer.Do(ctx, s, &api.GetProducerRequest{ProducerId: q.ProducerId, Producer: q.Producer})
		if err != nil {
			return nil, err
		}
		q.Instance = api.NextInstance(now.Instance)
	}

	if !s.leads() { // only the leader charges the quota
		return nil, replica.ErrNotLeader
	}
	var costs []quota.Cost
	for _, l := range s.policy().TokenLimits(s.token.ID) {
		costs = publishCosts(costs, l, 1, message.BatchHeadBytes)
	}
	if err := s.meter.TakeOrRefuse(ctx, costs); err != nil {
		return nil, err
	}

	last, err := s.replica.AsLeader().OpenProducer(ctx, id, s.tenant(), q.Instance)
	switch {
	case errors.Is(err, raftfsm.ErrFenced):
		return nil, errFenced
	case errors.Is(err, raftfsm.ErrProducersFull):
		return nil, errProducersFull
	case err != nil:
		return nil, err
	}
	return &api.GetProducerResponse{LastNumber: last, Instance: q.Instance}, nil
}

var errFenced = newError(Refused, api.Outcome_FENCED.String(),
	"another instance of the producer has taken over, because a process has opened the same producer since: "+
		"stop publishing, or open the producer again to fence that instance",
	nil)

var errProducersFull = newError(Refused, "PRODUCERS_FULL",
	"can't open a producer that the cluster doesn't know: the tenant has too many named producers, so the cluster may "+
		"have forgotten this one and its last number. Reuse producer names, or leave out the name. "+
		"An operator can make room by raising the topic limit",
	nil)

// producerID returns the ID under which the cluster knows the producer in a request.
// ownProducer hashes the token's identity into it, so that nobody can use or fence the producer of another token.
func producerID(t *access.Token, id []byte, name string) (message.ProducerID, error) {
	if len(id) == 0 {
		named, err := namedProducer(name)
		return ownProducer(t, named), err
	}

	if name != "" {
		return message.ProducerID{}, fmt.Errorf("%w: the request has a producer's ID and a name: "+
			"set only one of producer_id and producer", replica.ErrInvalid)
	}
	if want := len(message.ProducerID{}); len(id) != want {
		return message.ProducerID{}, fmt.Errorf("%w: producer ID of %d bytes: want %d", replica.ErrInvalid, len(id), want)
	}
	return ownProducer(t, message.ProducerID(id)), nil
}

func namedProducer(name string) (message.ProducerID, error) {
	id, err := api.NamedProducer(name)
	if err != nil {
		err = fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	return id, err
}
