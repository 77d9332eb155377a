package subscription

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"chorale/internal/topic"
	"chorale/node/recovery"
	"chorale/node/status/failure"
)

// fewTopics is how many topic names a subscription looks up to avoid work that grows with all topics.
const fewTopics = 4096

// latestOf prepares a subscription that begins with the last message of each topic. It returns the seq at which this
// first phase ends, or 0 if the request has no such phase. If the phase isn't over yet, latestOf also returns the last
// seq of each topic. The argument end is the result of endOf.
//
// A new request has FromLatest. One that resumes has the end of the phase in q.Latest instead, so that it gets the rest
// of the same values, on any node.
func (st *Stream) latestOf(
	ctx context.Context, q Request, filters *topic.Filters, after, end uint64,
) (uint64, recovery.LastSeqs, error) {
	if !q.FromLatest && after >= q.Latest {
		return q.Latest, recovery.LastSeqs{}, nil
	}

	if err := st.node.AwaitSeq(ctx, cmp.Or(q.Latest, end)); err != nil {
		var beyond *BeyondEndError
		if errors.As(err, &beyond) {
			beyond.latest = true
		}
		return 0, recovery.LastSeqs{}, err
	}

	// To reveal expired messages, noteDeleted extends a read to the seq of a shared snapshot of the topics. Cache that
	// snapshot first. One taken later could have a higher seq, and the read would continue after the values.
	if q.End == nil {
		st.topicsAt(st.trimPoints())
	}

	last, seq := st.lastSeqs(filters)
	seq = cmp.Or(q.Latest, seq)
	if (q.Until > 0 || q.End != nil) && q.Until < seq {
		return 0, recovery.LastSeqs{}, fmt.Errorf("%w: until_seq %d is too low: "+
			"the latest values end at seq %d, so use until_tip", failure.ErrInvalid, q.Until, seq)
	}
	return seq, last, nil
}

// lastSeqs returns the last seqs of at least the matching topics, taken when the stream had reached at least the
// returned seq. It avoids a snapshot of all topics if it can, because the state machine must then copy each page that
// it changes.
func (st *Stream) lastSeqs(filters *topic.Filters) (_ recovery.LastSeqs, end uint64) {
	if found, ok := st.state.FindTopics(filters, fewTopics); ok {
		ids := found.IDs // without the view, which would keep forgotten names in memory
		last := found.Last
		return recovery.LastSeqs{Topics: found.View.Len(), Of: func(id uint32) uint64 {
			if i, ok := slices.BinarySearch(ids, id); ok {
				return last[i]
			}
			return 0
		}}, found.End
	}

	stats, end := st.state.AllTopicStats()
	return recovery.LastSeqs{Topics: stats.Len(), Of: func(id uint32) uint64 { return stats.At(id).LastSeq }}, end
}
