package recovery_test

import (
	"errors"

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/recovery"
	"chorale/segments"
)

// explain compares the result of Explain with the model.
func (w *world) explain(list []string, after uint64) {
	f, err := topic.ParseFilters(list...)
	must.OK(w.t, err)
	end := w.history.End()
	after = max(after+1, w.history.Oldest(), w.trimPoints.Oldest(f.Canonical())) - 1
	at, onTip := after, false
	err = w.source().Explain(f, after, end, func(p recovery.Part) error {
		if p.First != at+1 || p.Last > end || onTip {
			w.t.Fatalf("behind %d: %+v", at, p)
		}
		w.explained(f, p)
		at, onTip = p.Last, p.Tip
		return nil
	})
	if errors.Is(err, segments.ErrNotHere) || errors.Is(err, segments.ErrCorrupt) {
		w.repair()
		return
	}
	must.OK(w.t, err)
	if at != end {
		w.t.Fatalf("explained from %d to %d, the end is %d", after, at, end)
	}
}

// explained compares one part with the model.
func (w *world) explained(f *topic.Filters, p recovery.Part) {
	var messages, size uint64
	for _, r := range w.all[p.First-1 : p.Last] {
		if f.Match(w.table.Name(r.Topic())) && !w.gone(w.risen, r) {
			messages++
			size += uint64(message.Stride(len(r)))
		}
	}
	m, b := p.Messages, p.Bytes
	if messages < m.Low || messages > m.High || m.Estimate < m.Low || m.Estimate > m.High ||
		size < b.Low || size > b.High || b.Estimate < b.Low || b.Estimate > b.High {
		w.t.Fatalf("%q: %d messages of %d bytes, told was %+v", f.Canonical(), messages, size, p)
	}
	files := w.history.Manifest()
	i := files.Find(p.First)
	if whole := i == len(files.Files) ||
		files.Files[i].First == p.First; (whole && w.trimPoints.Highest() <= p.First || p.Files == 0) &&
		!(m.Exact() && b.Exact()) {
		w.t.Fatalf("%q: not exact: %+v", f.Canonical(), p)
	}
}
