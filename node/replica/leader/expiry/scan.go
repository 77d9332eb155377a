package expiry

import (
	"cmp"
	"context"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/recovery"
)

// scan passes the unexpired matching records in the seqs (after, last] to take. It stops early after it has examined
// about budget bytes. end is the seq up to which it has read, also after an error.
func scan(
	ctx context.Context, s recovery.Source, f *topic.Filters, after, last uint64, budget int64, take func(message.Record),
) (end uint64, examined int64, err error) {
	cursor := recovery.NewCursor(s, f, after)
	defer cursor.Close()
	cursor.EndAt(last)

	var records []byte
	for end = after; err == nil && end < last; {
		records, _, err = cursor.Next(ctx, records[:0], countBytes)
		for r := range message.Records(records) {
			if r.Seq() <= last {
				take(r)
			}
		}

		end = min(cursor.Position(), last)
		err = cmp.Or(err, ctx.Err())
		if cursor.BytesExamined() >= budget {
			// Finish what the cursor has already decoded, or the next call would decode it again.
			last = min(last, cursor.Loaded())
			cursor.EndAt(last)
		}
	}
	return end, cursor.BytesExamined(), err
}
