package service

import (
	"context"
	"fmt"

	"chorale/internal/message"
	"chorale/node/replica"
	"chorale/node/replica/registers"
	"chorale/raftfsm"
)

// A register is a small, versioned value under a key in the replicated state. Consumer groups and sign-ins are stored
// in registers. A write is an entry of an ordinary batch, so it can be atomic with messages. A read is local; to be
// current, the node first waits until it has the leader's version of the registers.

// whyRegistersFull explains the outcome raftfsm.RegistersFull.
const whyRegistersFull = "groups and sign-ins have used up their part of the cluster's memory: " +
	"remove unused groups with chorale groups delete. That part grows with the setting topic-limit, " +
	"so you can also raise topic-limit if all nodes have enough memory"

// registers returns this node's access to the registers.
func (s *core) registers() registers.Table {
	return registers.Table{Source: s.replica.State(), LeaderVersion: s.leaderVersion}
}

// leaderVersion implements registers.Table.LeaderVersion.
func (s *core) leaderVersion(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	end, err := s.leaderEnd(ctx)
	if err != nil {
		return 0, fmt.Errorf("%w: the leader did not confirm the state of the groups: %w", replica.ErrUnavailable, err)
	}
	return end.RegistersVersion, nil
}

// encodeAtomicBatch returns a batch without a producer, whose entries are stored together or not at all.
func encodeAtomicBatch(entries []message.Entry) ([]byte, error) {
	var b message.Builder
	b.Add(0, entries...)
	if err := checkBatchBytes(&b); err != nil {
		return nil, err
	}
	return b.Encode(nil, message.ProducerID{}), nil
}

// writeAtomic implements groups.Write with the rights and quotas of the caller.
// The kind fromGroups lets the batch write registers and dead letters, which a client's own batch must not.
func (s *Caller) writeAtomic(ctx context.Context, entries []message.Entry) (raftfsm.Outcome, error) {
	if err := new(message.Builder).FiltersWith(entries...).Check(); err != nil {
		return raftfsm.Outcome{}, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	batch, err := encodeAtomicBatch(entries)
	if err != nil {
		return raftfsm.Outcome{}, err
	}

	outcomes, err := s.submitAndWait(ctx, batch, fromGroups)
	if err != nil {
		return raftfsm.Outcome{}, err
	}
	if outcomes[0].Kind == raftfsm.RegistersFull {
		return outcomes[0], fmt.Errorf("%w: %s", registers.ErrFull, whyRegistersFull)
	}
	return outcomes[0], nil
}
