package segments

import (
	"slices"

	"chorale/segments/scan"
)

// IndexWarmer keeps the indexes of the newest local files in the cache. It is not safe for concurrent use.
type IndexWarmer struct {
	h      *History
	warm   map[*file]scan.Warmed
	clears uint64 // History.clears at the last call of Warm
}

// NewIndexWarmer returns a warmer that has loaded nothing.
func (h *History) NewIndexWarmer() *IndexWarmer {
	return &IndexWarmer{h: h, warm: make(map[*file]scan.Warmed)}
}

// Warm loads the indexes of the files that begin before a seq, newest first, as far as half of the cache has room. It
// drops those of files that have left the history. Call it whenever the channel of History.Changed is closed.
//
// It loads each file once, even if readers push its indexes out again. It calls yield between short steps, and stops if
// that fails. It reports no errors: a damaged file is quarantined, and readers meet the other errors themselves.
func (w *IndexWarmer) Warm(before uint64, yield func() error) {
	clears, v := w.h.clears.Load(), w.h.view.Load()
	for f, indexes := range w.warm {
		if clears != w.clears || !v.uses(f) {
			indexes.Drop()
			delete(w.warm, f)
		}
	}
	w.clears = clears

	room := w.h.scanner.Cache.WarmBytes()
	for _, f := range slices.Backward(v.files) {
		if f == nil || f.Meta.Placeholder() || f.Meta.First >= before {
			continue
		}
		if room -= scan.IndexBytes(f); room < 0 {
			break
		}

		if _, done := w.warm[f]; !done {
			w.warm[f], _ = w.h.scanner.Warm(f, yield)
			if yield() != nil {
				return
			}
		}
	}
}
