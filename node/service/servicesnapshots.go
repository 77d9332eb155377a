package service

import (
	"context"
	"fmt"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// trimSnapshots runs on the leader. A topic's trim point must follow its last deleted message, or readers couldn't
// verify the next one. So the caller's seq is only used to find that message.
func (s *Caller) trimSnapshots(ctx context.Context, q *api.TrimSnapshotsRequest) (*api.TrimSnapshotsResponse, error) {
	if err := s.admitGroup(q.Group); err != nil {
		return nil, err
	}
	if q.Shelf >= api.Shelves {
		return nil, fmt.Errorf("%w: shelf %d: 0 to %d are allowed", replica.ErrInvalid, q.Shelf, api.Shelves-1)
	}
	name := topic.OfService(q.Group, api.ShelfPart(int(q.Shelf)))
	if err := s.token.CheckPublish(name); err != nil {
		return nil, err
	}
	if err := s.replica.Raft().CheckLeader(); err != nil {
		return nil, err
	}
	last, err := s.delivery.PrevOfNext(ctx, reading{s}, name, q.ThroughSeq)
	if err != nil || last == 0 {
		return &api.TrimSnapshotsResponse{}, err
	}
	trim := raftfsm.TrimTopic{By: s.token.Credential(), Topic: name, Seq: last + 1}
	return &api.TrimSnapshotsResponse{}, s.replica.AsLeader().TrimTopic(ctx, trim)
}

// deleteSnapshots deletes the topics of a service, if there are any. The right to use its group is enough for that. The
// next erasure removes their bytes.
func (s *core) deleteSnapshots(ctx context.Context, name string) error {
	c := raftfsm.Delete{Filter: topic.OfService(name, "*")}
	if topic.CheckFilters(c.Filter) != nil { // the name is too long for a service
		return nil
	}
	v, err := s.replica.AsLeader().PreviewDeletion(ctx, c)
	if err != nil || v.Topics == 0 {
		return err
	}
	c.AsOf = v.End
	_, err = s.replica.AsLeader().Delete(ctx, c)
	return err
}
