package service

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"chorale/api"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/groups"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// After a team's costly deletion, the next one waits deletionRest times as long as it took. So teams can't make
// publishers wait for more than a tenth of the time.
const deletionRest = 9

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
	if q.Harms {
		out.Harms, err = s.harmsOf(ctx, removal{filter: q.Filter, through: v.Last, deletes: true, erases: q.Erase})
	}
	return out, err
}

func (s *Session) delete(ctx context.Context, q *api.DeleteRequest) (*api.DeleteResponse, error) {
	c, err := s.deletion(q.Filter)
	if err != nil {
		return nil, err
	}
	v, err := s.replica.AsLeader().PreviewDeletion(ctx, c)
	if err != nil {
		return nil, err
	}
	if c.AsOf = v.End; q.GetAsOf() > c.AsOf {
		return nil, fmt.Errorf("%w: as_of is %d, but the stream ends at %d: pass the seq of a preview, or leave it out",
			replica.ErrInvalid, q.GetAsOf(), c.AsOf)
	}
	if q.AsOf != nil {
		c.AsOf = *q.AsOf
	}
	if c.Erase = q.Erase; c.Erase || v.Topics > retention.NamedTopics {
		s.skipIdleSlots(ctx, c, v.Last)
	}
	if v.Costly && !s.token.Operator() {
		free, err := s.deleting.queue(ctx, s.policy().Team(s.token).ID, false)
		if err != nil {
			return nil, err
		}
		defer func(start time.Time) { time.AfterFunc(deletionRest*time.Since(start), free) }(time.Now())
	}
	removed, err := s.replica.AsLeader().Delete(ctx, c)
	if err != nil {
		return nil, err
	}
	return &api.DeleteResponse{Seq: removed.End, Topics: removed.Topics, Erasure: removed.Erasure}, nil
}

// skipIdleSlots prepares for a deletion whose notice won't name its topics, and whose messages end at the seq "last".
// Such a notice concerns all slots of a group. The position of a slot is that of its own last message, so most slots
// would report a gap although the group has handled everything. Afterwards, nobody can tell that any more.
//
// The deletion goes ahead even if this fails or takes too long.
func (s *Session) skipIdleSlots(ctx context.Context, c raftfsm.Delete, last uint64) {
	if filters, err := topic.ParseFilters(c.Filter); err == nil && c.Erase { // it also masks the earlier notices
		audience := retention.Audience{Filters: filters}
		last = audience.Last(s.replica.State().TrimPoints().Deletions(), last)
	}
	ctx, cancel := context.WithTimeout(ctx, countWait)
	defer cancel()
	allowed := &allowance{session: s, token: s.token, filters: []string{c.Filter}}
	s.groups.SkipIdle(ctx, c.Filter, last, func(g groups.Group, slot groups.Slot) bool {
		q := s.slotRequest(g, slot.Number, slot.Position)
		q.Until = last
		sub, err := s.replica.Stream().Subscribe(ctx, q)
		if err != nil {
			return false
		}
		defer sub.Close()
		for {
			found, err := readAny(ctx, sub, allowed)
			if deleted, _ := sub.Deleted(); found || len(deleted)+len(sub.Forgotten()) > 0 {
				return false
			}
			if err != nil || ctx.Err() != nil {
				return errors.Is(err, io.EOF)
			}
		}
	})
}
