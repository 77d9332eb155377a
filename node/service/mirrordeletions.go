package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/node/budget"
	"chorale/node/erasure"
	"chorale/node/groups"
	"chorale/node/holds"
	"chorale/node/quota"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// fullQueuePause is how long a mirror waits before it tries an erasure again for which there was no room.
const fullQueuePause = 10 * time.Second

func (s *Caller) deleteCopies(ctx context.Context, q *api.DeleteCopiesRequest) (*api.DeleteCopiesResponse, error) {
	if err := cmp.Or(s.admitMirror(q.Name), s.replica.Raft().CheckLeader()); err != nil {
		return nil, err
	}
	d := groups.MirrorDeletion{
		Name: q.Name, Instance: q.Instance, Seq: q.Seq, Part: q.Part, Erase: q.Erase, Hops: message.Hops(q.Via),
		Erasures: s.erasures, Done: s.erasuresDone(ctx),
	}
	if d.Hops == 0 {
		return nil, fmt.Errorf("%w: via must list 1 to %d clusters", replica.ErrInvalid, message.MaxHops)
	}
	var kept error
	switch c, err := s.deletion(q.Filter); {
	case q.Filter == "":
	case errors.Is(err, access.ErrDenied):
		kept = newError(Denied, api.ReasonCopiesKept,
			fmt.Sprintf("the mirror keeps its copies, because token %s doesn't administer them", s.token.Name), nil)
	case err != nil:
		return nil, err
	default:
		d.Delete = func(writes []message.Write) error {
			c.Erase, c.Via, c.Writes = q.Erase, q.Via, writes
			_, err := s.commitDeletion(ctx, c, nil)
			if errors.Is(err, raftfsm.ErrErasuresFull) { // the next batch makes room, so the mirror waits
				return &quota.Throttled{Text: err.Error(), RetryAfter: fullQueuePause}
			}
			return err
		}
	}
	return &api.DeleteCopiesResponse{}, cmp.Or(s.groups.DeleteCopies(ctx, s.writeUnit, d), kept)
}

func (s *Caller) erasures() raftfsm.Erasures {
	all, _ := s.replica.State().Erasures()
	return all
}

// erasuresDone returns a function that reports whether the source of a mirror needn't await erasures any more. If in
// doubt, it reports false.
func (s *Caller) erasuresDone(ctx context.Context) func(groups.MirroredErasures) bool {
	var status erasure.Status
	return func(e groups.MirroredErasures) bool {
		about := raftfsm.Numbers{{e.First, cmp.Or(e.Last, s.erasures().Count)}}
		if s.erasures().Unpurged(about) {
			return false
		}
		if status.Survey == nil {
			survey, err := holds.TakeSurvey(s.replica.State())
			if err != nil || budget.Pay(ctx, survey.Cost()) != nil {
				return false
			}
			status = erasure.Status{Survey: survey, Erasures: s.erasures()}
		}
		return !status.Unpurged(about) && !status.Outstanding(about, e.Hops)
	}
}
