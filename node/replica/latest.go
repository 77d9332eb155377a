package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"chorale/recovery"
)

// latestOf prepares a subscription that begins with the last message of each topic. It returns the seq at which this first
// phase ends, or 0 if the request has no such phase. If the phase isn't over yet, latestOf also returns the last seq of each
// topic. The argument end is the result of clusterEnd.
func (r *Replica) latestOf(ctx context.Context, q SubscribeRequest, after, end uint64) (uint64, recovery.LastSeqs, error) {
	if !q.FromLatest && after >= q.Latest {
		return q.Latest, recovery.LastSeqs{}, nil
	}
	if err := r.awaitSeq(ctx, cmp.Or(q.Latest, end)); err != nil {
		var beyond *BeyondEndError
		if errors.As(err, &beyond) {
			beyond.latest = true
		}
		return 0, recovery.LastSeqs{}, err
	}
	// Cache the snapshot for noteDeleted first. A snapshot taken later could have a higher seq, which would extend the read.
	r.topicsAt(r.trimPoints())
	stats, seq := r.fsm.AllTopicStats()
	seq = cmp.Or(q.Latest, seq)
	if q.Until > 0 && q.Until < seq {
		return 0, recovery.LastSeqs{}, fmt.Errorf("%w: until_seq %d is too low: the latest values end at seq %d, so use until_tip", ErrInvalid, q.Until, seq)
	}
	return seq, recovery.LastSeqs{Topics: stats.Len(), Of: func(id uint32) uint64 { return stats.At(id).LastSeq }}, nil
}
