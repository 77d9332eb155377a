package replica

import (
	"cmp"
	"context"

	"chorale/recovery"
)

// latestOf returns the seq up to which a subscription delivers only the last message of each topic, or 0. It also returns
// the topics' last seqs. The argument end is the result of clusterEnd.
func (r *Replica) latestOf(ctx context.Context, q SubscribeRequest, end uint64) (uint64, recovery.LastSeqs, error) {
	if !q.FromLatest && q.Latest == 0 {
		return 0, recovery.LastSeqs{}, nil
	}
	if err := r.awaitSeq(ctx, cmp.Or(q.Latest, end)); err != nil {
		return 0, recovery.LastSeqs{}, err
	}
	r.topicsAt(r.trimPoints()) // if noteDeleted took this snapshot later, it would move the end of the read needlessly
	stats, seq := r.fsm.AllTopicStats()
	return cmp.Or(q.Latest, seq), recovery.LastSeqs{Topics: stats.Len(), Of: func(id uint32) uint64 { return stats.At(id).LastSeq }}, nil
}
