package service

import (
	"context"
	"fmt"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/node/groups"
	"chorale/node/registers"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// registers returns this node's access to the registers.
func (s *core) registers() registers.Table {
	return registers.Table{Source: s.replica.State(), LeaderVersion: s.leaderVersion}
}

// leaderVersion implements registers.Table.LeaderVersion.
func (s *core) leaderVersion(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	end, err := GetEnd.atLeader(ctx, s.asNode(), &api.GetEndRequest{})
	if err != nil {
		return 0, fmt.Errorf("%w: the leader did not confirm the state of the groups: %w", replica.ErrUnavailable, err)
	}
	return end.RegistersVersion, nil
}

// encodeUnit returns a batch without a producer, whose entries are stored together or not at all.
func encodeUnit(unit []message.Entry) ([]byte, error) {
	var b message.Builder
	b.Add(0, unit...)
	if err := checkBatchBytes(&b); err != nil {
		return nil, err
	}
	return b.Encode(nil, message.ProducerID{}), nil
}

// writeUnit implements groups.Write with the rights and quotas of the caller.
func (s *Caller) writeUnit(ctx context.Context, unit []message.Entry) (raftfsm.Outcome, error) {
	if err := new(message.Builder).FiltersWith(unit...).Check(); err != nil {
		return raftfsm.Outcome{}, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	batch, err := encodeUnit(unit)
	if err != nil {
		return raftfsm.Outcome{}, err
	}
	outcomes, err := s.submitAndWait(ctx, batch, fromGroups)
	if err != nil {
		return raftfsm.Outcome{}, err
	}
	if o := outcomes[0]; o.Kind == raftfsm.StateFull && message.IsRegister([]byte(unit[o.Index].Topic)) {
		return o, fmt.Errorf("%w: %s", groups.ErrFull, s.whyStateFull(batch))
	}
	return outcomes[0], nil
}

// writeAfter is like writeUnit, but its units begin with the messages of a batch.
func (s *Caller) writeAfter(b message.Batch) groups.Write {
	return func(ctx context.Context, writes []message.Entry) (raftfsm.Outcome, error) {
		outcomes, err := s.submitAndWait(ctx, b.WithWrites(writes...), withRegisters)
		if err != nil {
			return raftfsm.Outcome{}, err
		}
		return outcomes[0], nil
	}
}

// whyStateFull explains the outcome raftfsm.StateFull of a batch that admitBatch has accepted.
func (s *core) whyStateFull(batch []byte) string {
	b, _ := message.ReadBatch(batch) // it was valid for the leader
	return s.replica.State().Account(access.ID(b.Team)).WhyFull()
}
