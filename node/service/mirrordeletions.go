package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/node/groups"
	"chorale/node/replica"
	"chorale/raftfsm"
)

func (s *Session) deleteCopies(ctx context.Context, q *api.DeleteCopiesRequest) (*api.DeleteCopiesResponse, error) {
	if err := cmp.Or(s.admitMirror(q.Name), s.replica.Raft().CheckLeader()); err != nil {
		return nil, err
	}
	d := groups.MirrorDeletion{
		Name: q.Name, Instance: q.Instance, Seq: q.Seq, Part: q.Part, Erase: q.Erase, Hops: message.Hops(q.Via),
		Erasures: s.erasures, Done: s.erasuresDone,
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
			return err
		}
	}
	return &api.DeleteCopiesResponse{}, cmp.Or(s.groups.DeleteCopies(ctx, s.writeUnit, d), kept)
}

func (s *Session) erasures() raftfsm.Erasures {
	all, _ := s.replica.State().Erasures()
	return all
}

// unfinishedErasures returns the value of api.Mirror.Erasing.
func (s *Session) unfinishedErasures(m groups.Mirror) (seqs []uint64) {
	for _, e := range m.Copied.Erasures {
		if !s.erasuresDone(e) {
			seqs = append(seqs, make([]uint64, max(e.Hops-len(seqs), 0))...)
			seqs[e.Hops-1] = cmp.Or(seqs[e.Hops-1], e.Seq)
		}
	}
	return seqs
}

// erasuresDone reports whether the source of a mirror needn't await these erasures any more.
func (s *Session) erasuresDone(e groups.MirroredErasures) bool {
	all := s.erasures()
	last := cmp.Or(e.Last, all.Count)
	return all.BatchOf(last).Done != 0
}
