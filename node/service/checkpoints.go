package service

import (
	"context"
	"fmt"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// getCheckpoint returns the copy that the state keeps of a topic's last checkpoint; see raftfsm/checkpoints.go.
//
// Mirrors and imports call it before they store their first checkpoint. It refuses a cluster that keeps no copies yet,
// so that they never rely on a checkpoint that can expire.
func (s *Caller) getCheckpoint(ctx context.Context, q *api.GetCheckpointRequest) (*api.GetCheckpointResponse, error) {
	if err := topic.Validate(q.Topic); err != nil {
		return nil, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	if err := s.token.CheckSubscribe(q.Topic); err != nil {
		return nil, err
	}
	if err := s.requireLevel(ctx, raftfsm.Level2, "the checkpoint of a mirror or an import"); err != nil {
		return nil, err
	}

	c := s.replica.State().Checkpoint(q.Topic)
	return &api.GetCheckpointResponse{Seq: c.Seq, Payload: c.Payload}, nil
}
