package recovery

import (
	"cmp"
	"errors"
	"fmt"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/segments"
	"chorale/tip"
)

// This file serves the call Explain, which shows what a subscription would cost. It follows the path of a cursor: it
// skips empty ranges, estimates files from their indexes, and counts the messages in the tip.

// Part describes what a cursor would read from one range of the history, or from the tip.
type Part struct {
	segments.Plan // if Tip is true, only First, Last, Messages and Bytes are set
	Tip           bool
}

// Explain estimates what a cursor would read and deliver for the seqs (after, until]. It reads no messages from files.
// It passes each part of the stream to the callback, in order, and stops at the newest message. The last range of files
// is counted in full, although a real cursor switches to the tip as soon as it can. The count for a part of a range
// would only be an estimate.
func (s Source) Explain(f *topic.Filters, after, until uint64, take func(Part) error) error {
	sel := topic.NewSelection(s.Topics, f)
	t := trimmer{topics: sel.View()}
	t.set(s.current())
	trimPoints := segments.TrimPoints{Of: t.of, Highest: t.points.Highest()}
	until = min(until, s.Tip.Head())
	empty, _ := s.findEmptyRanges(f, after, min(until, s.Tip.First()-1))

	for at := after; at < until; {
		if first := s.Tip.First(); at+1 < first {
			from, to := empty.next(at)
			m := s.History.Manifest()
			if p, ok := skippedRange(m, at, from); ok {
				at = p.Last
				if err := take(p); err != nil {
					return err
				}
				continue
			}

			before, last := at, min(first-1, to)
			if i := m.Find(last); i < len(m.Files) {
				last = m.Files[i].Last
			}

			r := s.History.NewReader(sel, at)
			r.SetOwner(s.Owner)
			err := r.Explain(trimPoints, min(until, last), func(p segments.Plan) error {
				at = p.Last
				return take(Part{Plan: p})
			})
			if err != nil {
				return err
			}
			if at == before { // a snapshot is being restored
				return fmt.Errorf("%w: position %d", segments.ErrNotHere, at+1)
			}
			continue
		}

		p, err := s.explainTip(sel, &t, at, until)
		// If the tip has evicted the messages meanwhile, the next round finds them in the history.
		if errors.Is(err, tip.ErrEvicted) {
			continue
		}
		if err != nil {
			return err
		}
		at = until
		if err := take(p); err != nil {
			return err
		}
	}
	return nil
}

// skippedRange describes the range of files that has the seq after+1, if the rest of that range is in the empty range
// (after, last].
func skippedRange(m segments.Manifest, after, last uint64) (p Part, ok bool) {
	files := m.Files[m.Find(after+1):]
	if len(files) == 0 || files[0].First > after+1 || files[0].Last > last {
		return Part{}, false
	}
	p.First, p.Last = after+1, files[0].Last
	for p.Files < len(files) && files[p.Files].Last == p.Last {
		p.Files++
	}
	return p, true
}

// tipReadBytes is the size of one read in explainTip.
const tipReadBytes = 1 << 20

// explainTip reads the seqs (after, until] from the tip and counts the selected messages.
func (s Source) explainTip(sel *topic.Selection, t *trimmer, after, until uint64) (Part, error) {
	var messages, bytes uint64
	var records []byte
	r := s.Tip.NewReader(sel, after)
	for at := after; at < until; {
		read, p, err := r.Read(records[:0], tipReadBytes)
		if err = cmp.Or(err, s.yield()); err != nil {
			return Part{}, err
		}
		records, at = read, p.Scanned

		for rest := read; len(rest) > 0; {
			one, tail, err := message.Split(rest)
			if err != nil {
				return Part{}, err
			}
			if one.Seq() <= until && t.keeps(one) {
				messages++
				bytes += uint64(message.Stride(len(one)))
			}
			rest = tail
		}
	}

	return Part{
		Tip: true, Plan: segments.Plan{First: after + 1, Last: until, Messages: exactly(messages), Bytes: exactly(bytes)},
	}, nil
}

func exactly(n uint64) segments.Amount { return segments.Amount{Low: n, Estimate: n, High: n} }
