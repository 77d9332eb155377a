package subscription

import (
	"context"
	"fmt"

	"chorale/internal/topic"
	"chorale/node/status/failure"
)

// MaxLast is the highest value of Request.Last. The search takes 8 bytes of memory per message.
const MaxLast = 1_000_000

// startOfLast returns the seq after which the newest q.Last matching messages begin.
func (st *Stream) startOfLast(ctx context.Context, q Request, filters *topic.Filters, end uint64) (uint64, error) {
	if q.Last > MaxLast {
		return 0, fmt.Errorf("%w: can't start with the last %d messages: "+
			"ask for at most %d, or start at a seq or a time", failure.ErrInvalid, q.Last, MaxLast)
	}

	if q.Until > 0 || q.End != nil {
		end = min(end, q.Until)
	}
	if err := st.node.AwaitSeq(ctx, end); err != nil {
		return 0, err
	}

	done, err := q.AdmitSearch()
	if err != nil {
		return 0, err
	}
	after, examined, err := st.sourceFor(q.Owner).FindLast(ctx, filters, q.Last, end)
	done(examined)
	return after, st.reportMissing(err)
}
