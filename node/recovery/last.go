package recovery

import (
	"context"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// lastSlack is how many surplus messages FindLast may read from a part of the stream before it tries a smaller part.
// Tests lower it.
var lastSlack uint64 = 1024

// lastReadBytes is the size of one read in FindLast.
const lastReadBytes = 64 << 10

// FindLast returns the seq after which the newest n matching messages begin. A subscription to the last n messages
// starts there, like any other. FindLast counts back from endSeq, which the source must already have. Expired and
// deleted messages don't count. If fewer than n messages match, it finds all of them. It also returns the number of
// bytes that it has examined, for the read quota. Its errors are those of Cursor.Next.
//
// Cursors can't read backwards. So FindLast reads the stream in parts, starting with the newest part and doubling the
// size each time. If a part has far more matching messages than are needed, FindLast stops reading it and does a binary
// search within it. So it reads O(n log end) messages at worst, and usually about 2n.
func (s Source) FindLast(
	ctx context.Context, f *topic.Filters, n, endSeq uint64,
) (after uint64, examined int64, err error) {
	search := lastSearch{source: s, filters: f}
	after = endSeq

	// The messages that are still to be found are in (low, high].
	low, high := max(s.trimPoints().Oldest(f.Canonical()), 1)-1, endSeq
	var topics int
	search.emptyRanges, topics = s.findEmptyRanges(f, low, high)
	search.examined = int64(topics)
	low, _ = search.emptyRanges.next(low)

	jumps := s.History.Jumps()
	for width, narrowing := n, false; n > 0; width *= 2 {
		high = search.emptyRanges.previous(high)
		left := jumps.Count(low, high)
		if left == 0 {
			break
		}

		if narrowing {
			width = (left + 1) / 2
		}
		from := max(jumps.Back(high, width), low)
		seqs, err := search.read(ctx, from, high, n+lastSlack)
		count := uint64(len(seqs))
		switch {
		case err != nil:
			return 0, search.examined, err
		case count > n+lastSlack:
			low = from
			narrowing = true
			continue
		case count > 0:
			count = min(count, n)
			after = seqs[uint64(len(seqs))-count] - 1
			n -= count
		}
		high = from
	}
	return after, search.examined, nil
}

// lastSearch holds what the reads of FindLast share.
type lastSearch struct {
	source      Source
	filters     *topic.Filters
	emptyRanges emptyRanges
	records     []byte
	examined    int64
}

// read returns the seqs of the matching messages in (after, to]. It may stop as soon as it has more than limit.
func (s *lastSearch) read(ctx context.Context, after, to, limit uint64) (seqs []uint64, err error) {
	c := NewCursor(s.source, s.filters, after)
	defer c.Close()
	c.EndAt(to)
	c.emptyRanges = s.emptyRanges

	for err == nil && c.pos < to && uint64(len(seqs)) <= limit {
		if err = ctx.Err(); err != nil {
			break
		}
		s.records, _, err = c.Next(ctx, s.records[:0], int(min(lastReadBytes, (to-c.pos)*typicalRecordBytes)))
		for r := range message.Records(s.records) {
			if r.Seq() <= to {
				seqs = append(seqs, r.Seq())
			}
		}
	}

	s.examined += c.examined
	return seqs, err
}
