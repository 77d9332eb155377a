package segments

import (
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments/format"
)

// buildRun merges neighbouring ranges like a compaction job, and returns the edit that installs the stores.
// It drops deleted messages, except for the last one of the range.
func (s *stream) buildRun(l *History, ranges []Range, cuts []string) (Edit, error) {
	edit := Edit{Job: 7}
	for _, x := range ranges {
		for _, m := range x.Files {
			edit.Remove = append(edit.Remove, m.Hash)
		}
	}
	var inputs []FileMeta
	for _, x := range ranges {
		inputs = append(inputs, x.Files...)
	}
	pace := func(int64) error {
		if s.pace != nil {
			s.pace()
		}
		return nil
	}
	add, err := l.Merge(MergeOptions{
		Job: edit.Job, Inputs: inputs, Pace: pace, GatherBytes: s.gatherBytes,
		Cuts:      cuts,
		TrimPoint: func(_ uint32, name string) uint64 { return s.trims[s.id(name)] },
	})
	return l.Manifest().Replace(edit.Job, edit.Remove, add), err
}

func (s *stream) id(name string) uint32 {
	id, _ := s.table.Intern([]byte(name))
	return id
}

// cuts divides the topics so far among the given number of stores, about evenly.
func (s *stream) cuts(stores int) (cuts []string) {
	names := make([]string, s.table.Len())
	for id := range names {
		names[id] = s.table.Name(uint32(id))
	}
	slices.SortFunc(names, topic.Compare)
	for i := 1; i < stores; i++ {
		cuts = append(cuts, names[i*len(names)/stores])
	}
	return slices.Compact(cuts)
}

// anyCuts returns fewer cuts than the given number of stores, at random. Some are at topics that don't exist.
func anyCuts(rng *rand.Rand, stores int) (cuts []string) {
	for range rng.IntN(stores) {
		name, _ := picker(rng, 0)()
		cuts = append(cuts, name+[...]string{"", "", "/x", "0"}[rng.IntN(4)])
	}
	slices.SortFunc(cuts, topic.Compare)
	return slices.Compact(cuts)
}

// volumes collects the result of History.Volumes.
func volumes(l *History, files ...FileMeta) (list []format.TopicVolume, _ error) {
	for v, err := range l.Volumes(files) {
		if err != nil {
			return nil, err
		}
		list = append(list, v)
	}
	return list, nil
}

// compact replaces ranges from..to of the manifest by a sorted run.
func (s *stream) compact(t testing.TB, from, to int, cuts []string) Edit {
	t.Helper()
	edit, err := s.buildRun(s.log, s.log.Manifest().Ranges()[from:to], cuts)
	must.OK(t, err)
	for _, m := range edit.Add {
		must.OK(t, format.Inspect(s.log.o.FS, "data/"+m.Name(), io.Discard, false, false))
	}
	s.commit(t, edit)
	return edit
}

func (s *stream) commit(t testing.TB, e Edit) {
	t.Helper()
	refused, mismatch := s.log.Install(e)
	must.OK(t, refused)
	must.OK(t, mismatch)
}

// segmented is a stream of n segments of entries.
func segmented(t testing.TB, fsys disk.FS, n, entry, payload int, seed uint64) *stream {
	s := newStream(t, fsys)
	s.log.SetTarget(1)
	rng := rand.New(rand.NewPCG(seed, 1))
	for range n {
		for range 3 {
			s.entry(entry/3+1, picker(rng, payload))
		}
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	return s
}

var someFilters = [][]string{
	{"**"}, {"a/**"}, {"a"}, {"a-1", "x0/y/*"}, {"a/b1/**", "a/3"}, {"x2/**"}, {"nothing/**"}, {"a/*/c2"},
}

func TestRunOverSegments(t *testing.T) {
	for seed := range uint64(6) {
		s := segmented(t, disk.NewMem(seed).Mount(), 6, 90, 300, seed)
		s.log.scanner.Window = 1 << (8 + seed*2)
		rng := rand.New(rand.NewPCG(seed, 2))
		before := s.log.Manifest()
		whole, err := volumes(s.log, before.Files[1:4]...)
		must.OK(t, err)
		after, err := volumes(s.log, s.compact(t, 1, 4, anyCuts(rng, 9)).Add...)
		must.OK(t, err)
		if !slices.Equal(whole, after) {
			t.Fatalf("volumes %v, before %v", after, whole)
		}
		for range 40 {
			s.expect(t, rng.Uint64N(uint64(len(s.all))+1), 1+rng.IntN(5000), someFilters[rng.IntN(len(someFilters))]...)
		}
		for at := int64(990); at < s.time+10; at++ {
			s.expectSeek(t, at)
		}
		if st := s.log.Stats(); st.Missing+st.Orphans+len(s.log.outputs)+st.Superseded != 0 ||
			st.DurableEnd != uint64(len(s.all)) {
			t.Fatalf("%+v", st)
		}
	}
}

// expectSeek compares a seek with the model.
func (s *stream) expectSeek(t testing.TB, at int64) {
	t.Helper()
	got, _, err := s.log.SeekTime(at)
	must.OK(t, err)
	want := uint64(len(s.all))
	if i := slices.IndexFunc(s.all, func(r message.Record) bool { return r.Time() >= at }); i >= 0 {
		want = uint64(i)
	}
	if got != want {
		t.Fatalf("time %d: after %d, want %d", at, got, want)
	}
}

// TestRestoreGoesBack restores a manifest from before a compaction. Its segments are deleted, so readers must
// use the sorted run until the edit is replayed.
func TestRestoreGoesBack(t *testing.T) {
	s := segmented(t, disk.NewMem(1).Mount(), 4, 30, 50, 1)
	before := s.log.Manifest()
	edit := s.compact(t, 1, 3, s.cuts(3))
	sweep := func() {
		_, err := s.log.BuildOne()
		must.OK(t, err)
		s.expect(t, 0, 1000, "**")
	}
	sweep()
	must.OK(t, s.log.Restore(before, before.End()+1))
	if n := len(s.log.Missing()); n != 2 {
		t.Fatalf("%d files are missing", n)
	}
	sweep()
	s.commit(t, edit)
	for range 2 {
		sweep()
	}
	if st := s.log.Stats(); st.Missing+st.Superseded+st.Orphans != 0 || st.Files != 5 {
		t.Fatalf("%+v", st)
	}
}

// TestOnlyWhatIsWantedIsRead checks that stores without wanted topics aren't opened, and that readers share
// decompressed blocks.
func TestOnlyWhatIsWantedIsRead(t *testing.T) {
	m := disk.NewMem(1)
	s := segmented(t, m.Mount(), 3, 400, 9000, 1)
	s.compact(t, 0, 3, []string{"a-0", "x0", "x1", "x2", "x3"})
	read := func(list ...string) (delivered, read int64) {
		r := s.log.NewReader(topic.NewSelection(s.table, filters(t, list...)), 0)
		defer r.Close()
		for at := uint64(0); at < s.log.End(); {
			out, p, err := r.Read(nil, 1<<20)
			must.OK(t, err)
			delivered += int64(len(out))
			at = p.Scanned
		}
		return delivered, r.BytesRead()
	}
	for _, f := range s.log.Manifest().Files {
		if !strings.HasPrefix(f.FirstTopic, "x1") {
			must.OK(t, m.Fault("on open "+f.Name()+" fail EMFILE"))
		}
	}
	delivered, cold := read("x1/**")
	if _, warm := read("x1/**"); delivered == 0 || cold == 0 || warm > cold/4 { // only small blocks are read again
		t.Fatalf("%d bytes delivered, %d read, then %d", delivered, cold, warm)
	}
	m.ClearFaults()
	if delivered, got := read("nothing/**"); delivered+got != 0 {
		t.Fatalf("%d bytes delivered, %d read for nothing", delivered, got)
	}
	_, first := read("a/b1/c1")
	if _, rest := read("a/**"); first == 0 || rest >= 3*first && rest > 3_000_000 {
		t.Fatalf("%d bytes read for a topic, %d more for its tree", first, rest)
	}
}
