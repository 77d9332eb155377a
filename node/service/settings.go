package service

import (
	"context"
	"fmt"
	"math"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// changeSettings changes the replicated settings of the cluster, on the leader. A field that isn't set keeps its value.
// The operate right is enough, except to turn record-publisher off, whose effect can't be undone.
func (s *Caller) changeSettings(ctx context.Context, q *api.ChangeSettingsRequest) (*api.ClusterSettings, error) {
	change := raftfsm.Settings{
		SegmentBytes:  int64(min(q.SegmentSize, math.MaxInt64)),
		PayloadLimit:  int64(min(q.PayloadLimit, math.MaxInt64)),
		TopicLimit:    int64(min(q.TopicLimit, math.MaxInt64)),
		EraseInterval: int64(q.EraseInterval.AsDuration()),
		EraseWait:     int64(q.EraseWait.AsDuration()),
	}

	if q.GetRecordPublisher() {
		change.RecordPublisher = raftfsm.On
	} else if q.RecordPublisher != nil {
		if !s.token.Operator() { // the publishers of the messages in between could never be found out
			return nil, fmt.Errorf("%w: token %s may not turn record-publisher off: use a token with --admin '**'",
				access.ErrDenied, s.token.Name)
		}
		change.RecordPublisher = raftfsm.Off
	}

	if n := change.SegmentBytes; n > 0 && n < raftfsm.MinSegmentBytes {
		return nil, fmt.Errorf("%w: segment size of %s: it must be at least %s",
			replica.ErrInvalid, message.Size(n), message.Size(raftfsm.MinSegmentBytes))
	}

	if isDryRun(ctx) {
		if err := s.replica.State().Settings().With(change).Check(); err != nil {
			return nil, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
		}
		return nil, nil
	}

	settings, err := s.replica.AsLeader().ChangeSettings(ctx, change)
	if err != nil {
		return nil, err
	}
	return clusterSettings(settings), nil
}

// clusterSettings returns nil if there is no cluster yet.
func clusterSettings(s raftfsm.Settings) *api.ClusterSettings {
	if s == (raftfsm.Settings{}) {
		return nil
	}
	return &api.ClusterSettings{
		SegmentSize: uint64(s.SegmentBytes), PayloadLimit: uint64(s.PayloadLimit), TopicLimit: uint64(s.TopicLimit),
		EraseInterval: api.Duration(s.EraseEvery()), EraseWait: api.Duration(s.WaitForGroups()),
		RecordPublisher: s.RecordPublisher == raftfsm.On,
	}
}
