package recovery_test

import (
	"fmt"
	"slices"
	"testing"

	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/recovery"
)

// lifetimes implements Source.Lifetimes. Like a node, it can leave out topics whose messages are all deleted.
func (w *world) lifetimes(f *topic.Filters, limit int) (topics []recovery.Lifetime, end uint64, ok bool) {
	ids, ok := w.table.View().Find(f, limit)
	for _, id := range ids {
		if last := w.last[id]; !w.gone(w.risen, w.all[last-1]) {
			topics = append(topics, recovery.Lifetime{First: w.first[id], Last: last})
		}
	}
	return topics, uint64(len(w.all)), ok
}

// TestEmptyRangesNeedNoFiles loses all files except those that have the subtree "rare". Reads of that subtree, or of
// one that doesn't exist, must not notice.
func TestEmptyRangesNeedNoFiles(t *testing.T) {
	defer recovery.SetMinEmptyRange(recovery.SetMinEmptyRange(1))
	const perFile, files = 10, 40
	w := newWorld(t, 4<<10, 1)

	for i := range files {
		name := "busy"
		if i == 5 || i == 20 {
			name = fmt.Sprintf("rare/%d", i)
		}
		w.publish(slices.Repeat([]string{name}, perFile), func() int { return 100 })
		w.build()
		w.install()
		if name == "busy" {
			must.OK(t, w.fsys.Lose("data/"+w.history.Manifest().Files[i].Name()))
		}
	}
	w.restore(w.open()) // a restart empties the caches

	for filter, want := range map[string]struct{ reads, lastAfter uint64 }{
		"none/**": {1, perFile * files}, "rare/**": {2, 5 * perFile}, "rare/20": {1, 20 * perFile},
	} {
		f := w.parsed(filter)

		// A subscription reaches the end in a few reads.
		s := w.subscribe(f, 0)
		for range want.reads {
			must.OK(t, w.next(t.Context(), s, 1<<20))
		}
		s.Close()
		if s.pos != perFile*files {
			t.Errorf("%s: at seq %d after %d reads", filter, s.pos, want.reads)
		}

		// FindLast and Explain need no lost file either.
		if after, _, err := w.source().FindLast(t.Context(), f, 1000, s.pos); err != nil || after != want.lastAfter {
			t.Errorf("%s: the last messages start after %d, error %v; want %d", filter, after, err, want.lastAfter)
		}
		counted := 0
		must.OK(t, w.source().Explain(f, 0, s.pos, func(p recovery.Part) error {
			w.explained(f, p)
			counted += p.Files
			return nil
		}))
		if counted != files {
			t.Errorf("%s: explained %d files of %d", filter, counted, files)
		}
	}
}

// TestTopicBeginsAfterSearch checks that a cursor doesn't skip messages that are newer than its search for empty
// ranges.
func TestTopicBeginsAfterSearch(t *testing.T) {
	w := newWorld(t, 4<<10, 1)
	fill := func(name string) {
		for range 10 {
			w.publish(slices.Repeat([]string{name}, 10), func() int { return 100 })
			w.build()
			w.install()
		}
	}
	fill("a/old")
	fill("busy")
	s := w.subscribe(w.parsed("a/**"), 0)
	defer s.Close()
	must.OK(t, w.next(t.Context(), s, 1))
	fill("a/new")
	fill("a/old")
	fill("busy")
	for s.pos < w.history.End() {
		must.OK(t, w.next(t.Context(), s, 1000))
	}
}
