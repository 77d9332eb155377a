package segments

import (
	"errors"
	"fmt"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/segments/files"
	"chorale/segments/scan"
)

// This file counts messages and bytes from the indexes of files, which is much cheaper than reading them. The call
// Explain, retention and the measurement of a group's lag use it. Memtables have no index, so their records are counted
// one by one.

// A Plan says what a reader would read from one range, and find there. An Amount is an estimate with bounds.
// TrimPoints gives the seq before which each topic's messages are hidden, although files may still have them.
type (
	Plan       = scan.Plan
	Amount     = scan.Amount
	TrimPoints = scan.TrimPoints
)

// Explain estimates the cost and the result of reading the selected topics in the seqs (after, until]. It passes one
// Plan per range to the callback, and reads no messages from files. Messages before the trim point of their topic don't
// count. Explain returns the callback's error, or the same errors as Reader.Read.
func (h *History) Explain(sel *topic.Selection, trims TrimPoints, after, until uint64, take func(Plan) error) error {
	return h.NewReader(sel, after).Explain(trims, until, take)
}

// Explain is History.Explain for a new reader, which may have an owner. The reader needs no Close.
func (r *Reader) Explain(trims TrimPoints, until uint64, take func(Plan) error) error {
	for until = min(until, r.h.End()); r.pos < until; {
		p, err := r.plan(trims, until)
		if errors.Is(err, files.ErrDropped) {
			continue // a file or a memtable has left the view; retry with the new view
		}
		if err != nil {
			return err
		}

		r.pos = p.Last
		if err := take(p); err != nil {
			return err
		}
	}
	return nil
}

// plan returns the Plan for the range or memtable that contains the next message.
func (r *Reader) plan(trims TrimPoints, until uint64) (Plan, error) {
	end, v := r.h.visible()
	next := r.pos + 1
	if next < v.manifest.Oldest() {
		return Plan{}, fmt.Errorf("%w: position %d, the oldest message is %d", ErrExpired, next, v.manifest.Oldest())
	}

	if m, last := v.memtableAt(next, end); m != nil && next <= end {
		var p Plan
		if !m.use(func() { p = r.count(m, trims, min(last, until)) }) {
			return Plan{}, files.ErrDropped
		}
		return p, nil
	}
	if next > end || v.manifest.Find(next) == len(v.files) {
		return Plan{}, fmt.Errorf("%w: position %d, a snapshot of the state is being installed", ErrNotHere, next)
	}

	x, of, err := r.choose(v, next)
	if err != nil {
		return Plan{}, err
	}
	p, err := r.h.scanner.Explain(r.q, trims, x, r.pos, until)
	p.Files = of
	return p, err
}

// count counts the wanted messages of a memtable in the seqs (r.pos, last].
func (r *Reader) count(m *memtable, trims TrimPoints, last uint64) Plan {
	var messages, bytes uint64
	at := m.seek(r.pos + 1)
	for range last - r.pos {
		b, next := m.at(at)
		if x := message.Record(b); r.q.Wants(x.Topic()) && (x.Seq() >= trims.Highest || x.Seq() >= trims.Of(x.Topic())) {
			messages++
			bytes += uint64(len(b))
		}
		at = next
	}
	return Plan{First: r.pos + 1, Last: last, Messages: scan.Exactly(messages), Bytes: scan.Exactly(bytes)}
}
