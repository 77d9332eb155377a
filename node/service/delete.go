package service

import (
	"context"
	"fmt"

	"chorale/api"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// deletion returns the command that deletes a filter for the caller, if the caller may do that.
func (s *Session) deletion(filter string) (raftfsm.Delete, error) {
	c := raftfsm.Delete{By: s.token.Credential(), Filter: filter, Copies: topic.RetainedRoot}
	if _, err := c.Targets(); err != nil {
		return c, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	return c, s.token.CheckAdmin(filter)
}

func (s *Session) previewDeletion(
	ctx context.Context, q *api.PreviewDeletionRequest,
) (*api.PreviewDeletionResponse, error) {
	c, err := s.deletion(q.Filter)
	if err != nil {
		return nil, err
	}
	v, err := s.replica.AsLeader().PreviewDeletion(ctx, c)
	if err != nil {
		return nil, err
	}
	out := &api.PreviewDeletionResponse{
		Seq: v.End, Topics: v.Topics, Messages: amount(v.Messages), Bytes: amount(v.Bytes), Examples: v.Examples,
	}
	if q.Groups && v.Topics > 0 {
		unread := &api.PreviewRetentionResponse{BeforeSeq: v.End + 1}
		err = s.addUnread(ctx, retention.Rule{Filter: q.Filter}, unread)
		out.Groups, out.OtherGroups, out.UncheckedGroups = unread.Groups, unread.OtherGroups, unread.UncheckedGroups
	}
	return out, err
}

func (s *Session) delete(ctx context.Context, q *api.DeleteRequest) (*api.DeleteResponse, error) {
	c, err := s.deletion(q.Filter)
	if err != nil {
		return nil, err
	}
	if c.AsOf, err = s.replica.AsLeader().End(ctx); err != nil {
		return nil, err
	}
	if q.GetAsOf() > c.AsOf {
		return nil, fmt.Errorf("%w: as_of is %d, but the stream ends at %d: pass the seq of a preview, or leave it out",
			replica.ErrInvalid, q.GetAsOf(), c.AsOf)
	}
	if q.AsOf != nil {
		c.AsOf = *q.AsOf
	}
	c.Erase = q.Erase
	removed, err := s.replica.AsLeader().Delete(ctx, c)
	if err != nil {
		return nil, err
	}
	return &api.DeleteResponse{Seq: removed.End, Topics: removed.Topics, Erasure: removed.Erasure}, nil
}
