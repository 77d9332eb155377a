package recovery_test

import (
	"errors"
	"maps"
	"slices"
	"testing"

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/recovery"
	"chorale/segments"
)

// subscribeLatest starts or resumes a read of the state at a seq. Like a node, it knows only the current last seqs.
func (w *world) subscribeLatest(f *topic.Filters, after, latest uint64) *subscriber {
	s, last := w.subscribe(f, after), maps.Clone(w.last)
	s.latest = latest
	s.OnlyLatest(latest, recovery.LastSeqs{Topics: w.table.Len(), Of: func(id uint32) uint64 { return last[id] }})
	s.ReportLostValues()
	return s
}

// noteLost adds the cursor's lost values to s.lost. Each must be a value that is deleted.
func (w *world) noteLost(s *subscriber) {
	for _, v := range s.LostValues() {
		i := slices.IndexFunc(w.all[:s.latest], func(r message.Record) bool {
			return r.Topic() == v.Topic && !w.replaced(r, s.latest)
		})
		if i < 0 || !w.gone(w.risen, w.all[i]) || v.Seq > s.latest || !s.filters.Match(w.table.Name(v.Topic)) {
			w.t.Fatalf("%+v is reported as lost at seq %d, but the value is seq %d", v, s.latest, i+1)
		}
		s.lost[v.Topic] = v.Seq
	}
}

// replaced reports whether r's topic has a newer message at or before seq.
func (w *world) replaced(r message.Record, seq uint64) bool {
	return r.Seq() < seq && slices.ContainsFunc(w.all[r.Seq():seq], func(x message.Record) bool {
		return x.Topic() == r.Topic()
	})
}

func upTo(files []segments.FileMeta, seq uint64) []segments.FileMeta {
	return slices.DeleteFunc(slices.Clone(files), func(f segments.FileMeta) bool { return f.Last > seq })
}

func hashes(files []segments.FileMeta) (out []segments.Hash) {
	for _, f := range files {
		out = append(out, f.Hash)
	}
	return out
}

// compact merges the oldest ranges into two stores.
func (w *world) compact() {
	files := w.history.Manifest().Files
	if len(files) < 3 {
		return
	}
	inputs := upTo(files, files[2].Last)
	stores, err := w.history.Merge(segments.MergeOptions{
		Inputs: inputs, TrimPoint: w.trimPoints.OfTopic, Pace: func(int64) error { return nil },
		Cuts: []string{"a/b1"},
	})
	if errors.Is(err, segments.ErrNotHere) || errors.Is(err, segments.ErrCorrupt) {
		return
	}
	must.OK(w.t, err)
	must.OK(w.t, errors.Join(w.history.Install(segments.Edit{Remove: hashes(inputs), Add: stores, Trims: true})))
	for _, m := range stores {
		w.copies[m.Hash], err = w.fsys.ReadFile("data/" + m.Name())
		must.OK(w.t, err)
	}
}

// TestLatestSkipsHistory uses so many messages that a bucket has several seqs.
func TestLatestSkipsHistory(t *testing.T) {
	for place, ring := range map[string]int64{"files": 16 << 10, "memtable": 16 << 10, "tip": 4 << 20} {
		w := newWorld(t, ring, 1)
		if place == "memtable" {
			w.history.SetTarget(4 << 20)
		}
		for _, name := range []string{"a/1", "a/2", "a/3"} {
			w.publish(append(slices.Repeat([]string{"busy"}, 6000), name), func() int { return 0 })
			w.build()
			w.install()
		}
		all, err := topic.ParseFilters("**")
		must.OK(t, err)
		s := w.subscribeLatest(all, 0, w.history.End())
		for s.pos < s.latest {
			must.OK(t, w.next(t.Context(), s, 1<<20))
		}
		if n := s.BytesExamined(); n == 0 || n > 5000 {
			t.Errorf("%s: examined %d bytes for 4 messages", place, n)
		}
		s.Close()
	}
}

// TestValuesShareAFrame reads the values of different ranges, and passes the rest of the stream, with one call.
func TestValuesShareAFrame(t *testing.T) {
	w := newWorld(t, 16<<10, 1)
	for _, names := range [][]string{{"a", "b"}, {"b"}, slices.Repeat([]string{"busy"}, 2000)} {
		w.publish(names, func() int { return 0 })
		w.build()
		w.install()
	}
	s := w.subscribeLatest(must.Get(topic.ParseFilters("a", "b")), 0, w.history.End())
	defer s.Close()
	for s.FindingValues() {
		must.OK(t, w.next(t.Context(), s, 1<<20))
	}

	_, p, err := s.Next(t.Context(), nil, 1<<20)
	must.OK(t, err)
	must.Equal(t, p, message.Progress{Count: 2, Scanned: w.history.End()})
}

// TestSearchForValuesYields resumes at an old state, so that the search for the values must read files.
func TestSearchForValuesYields(t *testing.T) {
	w := newWorld(t, 16<<10, 1)
	for range 2 {
		w.publish(slices.Repeat([]string{"a"}, 2000), func() int { return 0 })
		w.build()
		w.install()
	}
	yields := 0
	w.owner.Yield = func() error { yields++; return nil }
	s := w.subscribeLatest(w.parsed("**"), 0, 1)
	defer s.Close()
	for s.FindingValues() {
		must.OK(t, w.next(t.Context(), s, 1<<20))
	}
	if yields == 0 {
		t.Error("the search didn't yield")
	}
}

// TestLatestBesideANewTopic uses a list of last seqs that lacks a topic which was created meanwhile. The first message
// of that topic must not end the search for the values of the others.
func TestLatestBesideANewTopic(t *testing.T) {
	w, large := newWorld(t, 1<<20, 1<<20), func() int { return 5000 }
	w.publish([]string{"a/old"}, large)
	w.publish([]string{"a/new", "a/old"}, large)
	s := w.subscribe(w.parsed("a/**"), 0)
	defer s.Close()
	s.latest = 1
	s.OnlyLatest(1, recovery.LastSeqs{Topics: 2, Of: func(id uint32) uint64 { return []uint64{3, 0}[id] }})
	for s.pos < 1 {
		must.OK(t, w.next(t.Context(), s, 4096))
	}
}
