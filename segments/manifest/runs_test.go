package manifest

import (
	"slices"
	"strings"
	"testing"

	"chorale/internal/must"

	"pgregory.net/rapid"
)

// store describes store n of a sorted run. The last argument is the number of stores, which share the
// messages equally.
func store(first, last uint64, n, of byte) FileMeta {
	m := meta(first, last)
	m.Tier = 1
	m.FirstTopic = string('a' + rune(n))
	m.LastTopic = string('a' + rune(n))
	m.Messages = (last - first + 1) / uint64(of)
	if n == 0 {
		m.Messages += (last - first + 1) % uint64(of)
	}
	m.Hash = Hash{byte(first), byte(last), n, of}
	return m
}

func runOf(first, last uint64, of byte) (out []FileMeta) {
	for n := range of {
		out = append(out, store(first, last, n, of))
	}
	return out
}

func hashes(files []FileMeta) (out []Hash) {
	for _, m := range files {
		out = append(out, m.Hash)
	}
	return out
}

func TestRunsReplaceRanges(t *testing.T) {
	m := Manifest{Files: []FileMeta{meta(1, 3), meta(4, 6), meta(7, 9)}}
	step := func(remove, add []FileMeta, want ...FileMeta) {
		t.Helper()
		slices.Reverse(add) // the order of an edit does not matter
		next, err := m.Apply(Edit{Remove: hashes(remove), Add: add})
		must.OK(t, err)
		if !slices.Equal(next.Files, want) {
			t.Fatalf("%v, want %v", next.Files, want)
		}
		m = next
	}
	step([]FileMeta{meta(4, 6), meta(1, 3)}, runOf(1, 6, 2), store(1, 6, 0, 2), store(1, 6, 1, 2), meta(7, 9))
	step(runOf(1, 6, 2), runOf(1, 6, 3), store(1, 6, 0, 3), store(1, 6, 1, 3), store(1, 6, 2, 3), meta(7, 9))
	step([]FileMeta{meta(7, 9)}, runOf(7, 9, 1), store(1, 6, 0, 3), store(1, 6, 1, 3), store(1, 6, 2, 3),
		store(7, 9, 0, 1))
	ranges := m.Ranges()
	if len(ranges) != 2 || ranges[0].First != 1 || ranges[0].Last != 6 || len(ranges[0].Files) != 3 ||
		ranges[1].First != 7 || len(ranges[1].Files) != 1 {
		t.Fatalf("%v", ranges)
	}
	for i, f := range m.Files {
		if m.Index(f) != i || m.Find(f.First) > i || m.Find(f.Last) != m.Find(f.First) {
			t.Fatalf("file %d: index %d, found at %d", i, m.Index(f), m.Find(f.First))
		}
	}
	if m.Index(meta(1, 3)) != -1 || m.Find(10) != 4 {
		t.Fatal("found what is not there")
	}
	again := recode(t, m)
	if !slices.Equal(again.Files, m.Files) {
		t.Fatalf("%v", again)
	}
	step(runOf(1, 6, 3), nil, store(7, 9, 0, 1))
}

func TestRunsThatAreRefused(t *testing.T) {
	m := Manifest{Files: slices.Concat(runOf(4, 9, 2), []FileMeta{meta(10, 12)})}
	change := func(f FileMeta, edit func(*FileMeta)) FileMeta { edit(&f); return f }
	for _, c := range []struct {
		name string
		edit Edit
		want string
	}{
		{"a part of a run removed", Edit{Remove: []Hash{store(4, 9, 0, 2).Hash}}, "have 3 messages, want 6"},
		{
			"a message twice", Edit{
				Remove: []Hash{meta(10, 12).Hash}, Add: []FileMeta{store(10, 12, 0, 1), store(10, 12, 1, 2)},
			}, "have 4 messages, want 3",
		},
		{"a store next to a segment", Edit{Add: []FileMeta{store(10, 12, 0, 1)}}, "doesn't belong"},
		{
			"stores of two ranges", Edit{
				Remove: []Hash{meta(10, 12).Hash}, Add: []FileMeta{store(10, 11, 0, 1), store(10, 12, 1, 2)},
			}, "doesn't belong",
		},
		{"longer than what it replaces", Edit{Remove: []Hash{meta(10, 12).Hash}, Add: runOf(10, 14, 2)}, "across the end"},
		{"shorter at the start", Edit{Remove: hashes(runOf(4, 9, 2)), Add: runOf(6, 9, 2)}, "not the start of a range"},
		{
			"two tiers", Edit{
				Remove: []Hash{meta(10, 12).Hash},
				Add:    []FileMeta{store(10, 12, 0, 2), change(store(10, 12, 1, 2), func(f *FileMeta) { f.Tier = 2 })},
			}, "doesn't belong",
		},
		{
			"another time", Edit{
				Remove: []Hash{meta(10, 12).Hash},
				Add:    []FileMeta{store(10, 12, 0, 2), change(store(10, 12, 1, 2), func(f *FileMeta) { f.LastTime++ })},
			}, "doesn't belong",
		},
		{
			"no topic", Edit{
				Remove: []Hash{meta(10, 12).Hash}, Add: []FileMeta{change(store(10, 12, 0, 1), func(f *FileMeta) { f.Topics = 0 })},
			}, "Topics:0",
		},
		{
			"more topics than messages", Edit{
				Remove: []Hash{meta(10, 12).Hash}, Add: []FileMeta{change(store(10, 12, 0, 1), func(f *FileMeta) { f.Topics = 4 })},
			}, "Topics:4",
		},
		{
			"the same store twice", Edit{
				Remove: []Hash{meta(10, 12).Hash}, Add: []FileMeta{store(10, 12, 1, 3), store(10, 12, 1, 3), store(10, 12, 1, 3)},
			}, "doesn't belong",
		},
	} {
		if got, err := m.Apply(c.edit); err == nil || !strings.Contains(err.Error(), c.want) ||
			!slices.Equal(got.Files, m.Files) {
			t.Errorf("%s: %v, want %q", c.name, err, c.want)
		}
	}
}

// TestTrims checks that only an edit with Trims can remove messages.
func TestTrims(t *testing.T) {
	m := Manifest{Files: slices.Concat([]FileMeta{meta(1, 3)}, runOf(4, 9, 2))}
	part := runOf(4, 9, 3)[:2]
	e := m.Replace(7, hashes(runOf(4, 9, 2)), part)
	if !e.Trims || m.Replace(7, hashes(runOf(4, 9, 2)), runOf(4, 9, 3)).Trims {
		t.Fatal(e.Trims)
	}
	strict := e
	strict.Trims = false
	if _, err := m.Apply(strict); err == nil || !strings.Contains(err.Error(), "have 4 messages, want 6") {
		t.Error(err)
	}
	for name, bad := range map[string]Edit{
		"more than before": {
			Trims: true, Remove: []Hash{meta(1, 3).Hash}, Add: []FileMeta{store(1, 3, 0, 1), store(1, 3, 1, 3)},
		},
		"no file":       {Trims: true, Remove: hashes(runOf(4, 9, 2))},
		"after the end": {Trims: true, Add: runOf(10, 15, 2)[:1]},
	} {
		if _, err := m.Apply(bad); err == nil {
			t.Errorf("%s: it applies", name)
		}
	}
	next, err := m.Apply(e)
	must.OK(t, err)
	if r := next.Ranges(); r[0].Messages() != 3 || !r[0].Full() || r[1].Messages() != 4 || r[1].Full() {
		t.Errorf("%v", r)
	}
	// A later compaction that keeps the remaining messages needs no Trims.
	all := next.Replace(8, hashes(next.Files), []FileMeta{store(1, 9, 0, 2), store(1, 9, 1, 4)})
	if last, err := next.Apply(all); err != nil || all.Trims || last.Ranges()[0].Messages() != 7 {
		t.Error(err, all.Trims)
	}
}

// TestAnyRunsModel applies random edits. The ranges must not overlap or have gaps, and only edits with
// Trims may remove messages.
func TestAnyRunsModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		m := Manifest{}
		for range rapid.IntRange(1, 30).Draw(rt, "steps") {
			ranges := m.Ranges()
			var e Edit
			switch what := rapid.IntRange(0, 3).Draw(rt, "what"); {
			case what == 0 || len(ranges) == 0:
				e.Add = []FileMeta{meta(m.End()+1, m.End()+rapid.Uint64Range(1, 9).Draw(rt, "length"))}
			case what == 1 && len(ranges) > 1:
				e.Remove = hashes(ranges[0].Files)
			default:
				from := rapid.IntRange(0, len(ranges)-1).Draw(rt, "from")
				to := rapid.IntRange(from, min(len(ranges)-1, from+3)).Draw(rt, "to")
				first, last := ranges[from].First, ranges[to].Last
				for _, x := range ranges[from : to+1] {
					e.Remove = append(e.Remove, hashes(x.Files)...)
				}
				e.Add = runOf(first, last, byte(rapid.IntRange(1, int(min(last-first+1, 5))).Draw(rt, "stores")))
				if rapid.IntRange(0, 5).Draw(rt, "broken") == 0 {
					e.Add = e.Add[1:]
				}
				e.Trims = rapid.Bool().Draw(rt, "trims")
			}
			next, err := m.Apply(e)
			if err != nil {
				continue
			}
			at := next.Oldest()
			for _, x := range next.Ranges() {
				messages := uint64(0)
				for _, f := range x.Files {
					messages += f.Messages
				}
				if x.First != at || messages > before(m, x) || messages < before(m, x) && !e.Trims {
					rt.Fatalf("%v", next)
				}
				at = x.Last + 1
			}
			if at != next.End()+1 || next.End() < m.End() || next.Oldest() < m.Oldest() {
				rt.Fatalf("%v after %v", next, m)
			}
			m = next
		}
	})
}

// before returns how many messages m has in a range. After the end of m, it is the length of the range.
func before(m Manifest, r Range) (n uint64) {
	if r.First > m.End() {
		return r.Last - r.First + 1
	}
	for _, f := range m.Files {
		if f.First >= r.First && f.Last <= r.Last {
			n += f.Messages
		}
	}
	return n
}
