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
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/budget"
	"chorale/node/delivery"
	"chorale/node/erasure"
	"chorale/node/groups"
	"chorale/node/quota"
	"chorale/node/replica"
	"chorale/raftfsm"
)

const (
	// batchCopies is how often the batch of a commit is in memory, besides the request.
	batchCopies = 2
)

func (s *Caller) openMirror(ctx context.Context, q *api.OpenMirrorRequest) (*api.Mirror, error) {
	if err := s.admitMirror(q.Name); err != nil {
		return nil, err
	}
	filters, err := groups.Canonical(q.Filters)
	if err != nil {
		return nil, err
	}
	start, err := s.foreignPosition(q.Position)
	if err != nil {
		return nil, err
	}
	wanted := groups.Mirror{
		Name: q.Name, Filters: filters, Prefix: q.Prefix, Instance: q.Instance, Owner: q.Owner, Began: q.BeganSeq,
		Hold: q.Name + "@" + message.OriginID(s.cluster()), Token: s.token.ID,
	}
	m, err := s.groups.OpenMirror(ctx, s.writeUnit, wanted, q.Replaces, start)
	if err != nil {
		return nil, err
	}
	return s.describeForInstance(ctx, m), nil
}

// foreignPosition parses a position of another cluster.
func (s *core) foreignPosition(text string) (verify.Position, error) {
	p, err := delivery.ParsePosition(text)
	if err != nil {
		return p, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	if p.Cluster == s.cluster() {
		return p, fmt.Errorf("%w: the source and the target are the same cluster, %s: check their addresses",
			replica.ErrInvalid, p.Cluster)
	}
	return p, nil
}

func (s *Caller) commitMirror(ctx context.Context, q *api.CommitMirrorRequest) (*api.CommitMirrorResponse, error) {
	if err := s.admitMirror(q.Name); err != nil {
		return nil, err
	}
	c := groups.MirrorCommit{Name: q.Name, Instance: q.Instance, After: q.AfterSeq}
	if q.Position != "" {
		p, err := s.foreignPosition(q.Position)
		if err != nil {
			return nil, err
		}
		c.Position = &p
	}
	copies, err := readCopies(q.Batch)
	if err != nil {
		return nil, err
	}
	size := int64(batchCopies*len(q.Batch) + len(copies.Topics)*budget.ListEntryBytes)
	if err := budget.From(ctx).Hold(size); err != nil {
		return nil, err
	}
	defer budget.From(ctx).Release(size)
	copies, tooLarge, err := copies.WithoutPayloadsAbove(int(s.replica.State().Settings().PayloadLimit))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	c.Messages, c.Omitted = copies.Count, q.Omitted+uint64(len(tooLarge))
	outcome, err := s.groups.CommitMirror(quota.WithShortHold(ctx), s.writeAfter(copies), c)
	if _, lowered := errors.AsType[*replica.PayloadError](err); lowered {
		return nil, s.unavailable("the payload limit has just changed")
	}
	if err != nil {
		return nil, err
	}
	return &api.CommitMirrorResponse{TooLarge: tooLarge}, refusedOutputs(outcome)
}

// readCopies decodes the batch of a mirror, which may be empty. The messages are checked when they are published.
func readCopies(encoded []byte) (b message.Batch, err error) {
	if len(encoded) == 0 {
		return b, nil
	}
	switch b, err = message.ReadBatch(encoded); {
	case err != nil:
		return b, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	case b.Count > api.MaxCommitMessages:
		return b, fmt.Errorf("%w: %d messages: at most %d are allowed", replica.ErrInvalid, b.Count, api.MaxCommitMessages)
	case b.Producer != message.ProducerID{} || len(b.Conditions) > 0:
		return b, fmt.Errorf("%w: a mirror's batch must have no producer and no conditions on filters", replica.ErrInvalid)
	case message.NamesRegister(encoded):
		return b, errRegisterTopic
	}
	return b, nil
}

func (s *Caller) getMirror(ctx context.Context, q *api.GetMirrorRequest) (*api.Mirror, error) {
	if err := groups.CheckMirrorName(q.Name); err != nil {
		return nil, err
	}
	if err := s.checkSees("mirror", q.Name); err != nil {
		return nil, err
	}
	state, err := s.currentGroups(ctx)
	if err != nil {
		return nil, err
	}
	m, err := state.Mirror(q.Name)
	if err != nil {
		return nil, err
	}
	return s.describeForInstance(ctx, m), nil
}

func (s *Caller) listMirrors(ctx context.Context, _ *api.ListMirrorsRequest, send func(*api.Mirror) error) error {
	state, err := s.currentGroups(ctx)
	if err != nil {
		return err
	}
	for name := range state.MirrorNames() {
		if !s.seesGroup(name) {
			continue
		}
		m, err := state.Mirror(name)
		if err != nil {
			return err
		}
		if err := send(m.Describe(s.cluster())); err != nil {
			return err
		}
	}
	return nil
}

func (s *Caller) deleteMirror(ctx context.Context, q *api.DeleteMirrorRequest) (*api.DeleteMirrorResponse, error) {
	if err := s.admitMirror(q.Name); err != nil {
		return nil, err
	}
	m, err := s.groups.DeleteMirror(ctx, s.writeUnit, s.mayReadCopies, q.Name)
	switch {
	case errors.Is(err, groups.ErrNoMirror):
		const text = "there is no mirror %s: connect to its target, and see chorale mirrors list"
		return &api.DeleteMirrorResponse{Warning: new(fmt.Sprintf(text, q.Name))}, nil
	case err != nil:
		return nil, uncertain(err)
	}
	return &api.DeleteMirrorResponse{Deleted: m.Describe(s.cluster())}, nil
}

// describeForInstance adds what only a running mirror needs.
func (s *Caller) describeForInstance(ctx context.Context, m groups.Mirror) *api.Mirror {
	out := m.Describe(s.cluster())
	out.RecordsPublisher = s.replica.State().Settings().RecordPublisher == raftfsm.On
	out.Erasing = m.Erasing(erasure.MirroredDone(ctx, s.replica.State(), s.erasures))
	for _, copies := range m.Copies() {
		if s.token.CheckAdmin(copies) != nil {
			out.CannotDelete = topic.Subject(copies)
		}
	}
	return out
}

// fullQueuePause is how long a mirror waits before it tries an erasure again for which there was no room.
const fullQueuePause = 10 * time.Second

func (s *Caller) deleteCopies(ctx context.Context, q *api.DeleteCopiesRequest) (*api.DeleteCopiesResponse, error) {
	if err := cmp.Or(s.admitMirror(q.Name), s.replica.Raft().CheckLeader()); err != nil {
		return nil, err
	}
	d := groups.MirrorDeletion{
		Name: q.Name, Instance: q.Instance, Seq: q.Seq, Part: q.Part, Erase: q.Erase, Hops: message.Hops(q.Via),
		Erasures: s.erasures, Done: erasure.MirroredDone(ctx, s.replica.State(), s.erasures),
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

func (s *core) erasures() raftfsm.Erasures {
	all, _ := s.replica.State().Erasures()
	return all
}
