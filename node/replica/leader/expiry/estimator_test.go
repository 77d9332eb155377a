package expiry

import (
	"errors"
	"iter"
	"math"
	"slices"
	"testing"

	"chorale/compactor"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/segments"
	"chorale/segments/format"
	"chorale/segments/manifest"

	"pgregory.net/rapid"
)

var topics = []string{"a", "a/b", "a/b/c", "a/d", "e/f", "e/g"}

// world is a manifest and the topic lists of its files.
type world struct {
	m      segments.Manifest
	tables map[segments.Hash][]format.TopicVolume
	looked map[segments.Hash]int
	broken bool // topic lists can't be read
}

// Volumes implements indexes.
func (w *world) Volumes(files []segments.FileMeta) iter.Seq2[format.TopicVolume, error] {
	return func(yield func(format.TopicVolume, error) bool) {
		if w.broken {
			yield(format.TopicVolume{}, errors.New("the file is missing"))
			return
		}
		w.looked[files[0].Hash]++
		for _, v := range w.tables[files[0].Hash] {
			if !yield(v, nil) {
				return
			}
		}
	}
}

// KeptShare implements indexes.
func (w *world) KeptShare(f segments.FileMeta, trimPoint func(id uint32, name string) uint64) (float64, error) {
	var all, kept uint64
	for _, v := range w.tables[f.Hash] {
		all += v.Bytes
		kept += bytesFrom(v, trimPoint(v.ID, v.Name))
	}
	return (float64(kept) + 0.01) / float64(all), nil // the caller rounds down
}

// bytesFrom returns how many of a topic's bytes in one file are at or after a seq. In a world, the messages of a topic
// are spread evenly.
func bytesFrom(t format.TopicVolume, seq uint64) uint64 {
	switch {
	case seq <= t.First:
		return t.Bytes
	case seq > t.Last:
		return 0
	}
	messages := max(uint64(float64(t.Messages)*float64(t.Last-seq+1)/float64(t.Last-t.First+1)), 1)
	return t.Bytes / t.Messages * messages
}

// describe sets the size and the first and last topic of a file from its topic list. Each byte of a
// record takes one byte.
func (w *world) describe(f segments.FileMeta) segments.FileMeta {
	var names []string
	f.Bytes = 0
	for _, v := range w.tables[f.Hash] {
		names, f.Bytes = append(names, v.Name), f.Bytes+int64(v.Bytes)
	}
	f.FirstTopic = slices.MinFunc(names, topic.Compare)
	f.LastTopic = slices.MaxFunc(names, topic.Compare)
	return f
}

// due reports whether compactor.Plan would rewrite a range of a large history, however small the range is.
func due(x remains) bool {
	s := compactor.State{Settings: compactor.DefaultSettings(), FreeBytes: math.MaxInt64, RewriteBytes: math.MaxInt64}
	s.StoreBytes = 1
	s.Ranges = []compactor.Range{{}, {Bytes: 1 << 30}}
	s.Ranges[0].SetAffected(x.affected)
	return compactor.Plan(s).Next.Len() == 1
}

// drawWorld spreads messages over ranges of stores.
func drawWorld(t *rapid.T) *world {
	w := &world{tables: map[segments.Hash][]format.TopicVolume{}, looked: map[segments.Hash]int{}}
	first := uint64(1)
	for r := range rapid.IntRange(1, 4).Draw(t, "ranges") {
		last := first + rapid.Uint64Range(0, 15).Draw(t, "length")
		stores := rapid.IntRange(1, 4).Draw(t, "stores")
		of := rapid.SliceOfN(rapid.IntRange(0, stores-1), len(topics), len(topics)).Draw(t, "store of")
		files := map[int]segments.FileMeta{}
		for seq := first; seq <= last; seq++ {
			id := rapid.IntRange(0, len(topics)-1).Draw(t, "topic")
			h := segments.Hash{byte(r), byte(of[id])}
			f := files[of[id]]
			f.First = first
			f.Last = last
			f.Hash = h
			f.Messages += 1
			files[of[id]] = f
			list := w.tables[h]
			i := slices.IndexFunc(list, func(v format.TopicVolume) bool { return v.ID == uint32(id) })
			if i < 0 {
				i, list = len(list), append(list, format.TopicVolume{ID: uint32(id), Name: topics[id], First: seq})
			}
			list[i].Last = seq
			w.tables[h] = list
		}
		for i := range stores {
			if f, ok := files[i]; ok {
				w.m.Files = append(w.m.Files, f)
			}
		}
		first = last + 1
	}
	return w
}

// emptied lists the files without messages, topic by topic. Each range keeps a file.
func (w *world) emptied(p *retention.TrimPoints) (out []segments.Hash) {
	for _, r := range w.m.Ranges() {
		var empty []segments.Hash
		for _, f := range r.Files {
			if !slices.ContainsFunc(w.tables[f.Hash], func(v format.TopicVolume) bool { return v.Last >= p.Of(v.Name) }) {
				empty = append(empty, f.Hash)
			}
		}
		out = append(out, empty[:min(len(empty), len(r.Files)-1)]...)
	}
	return out
}

// drop removes files from the manifest.
func (w *world) drop(files []segments.Hash) {
	w.m = segments.Manifest{
		Files: slices.DeleteFunc(slices.Clone(w.m.Files), func(f segments.FileMeta) bool {
			return slices.Contains(files, f.Hash)
		}),
	}
}

// rewrite removes the expired topics from the stores of a range, as a compaction job does. It returns how many bytes
// that writes, and how many it frees. Stores without messages must have been dropped.
func (w *world) rewrite(first uint64, p *retention.TrimPoints, n int) (written, freed int64) {
	w.m.Files = slices.Clone(w.m.Files)
	for i, f := range w.m.Files {
		if f.First != first ||
			!slices.ContainsFunc(w.tables[f.Hash], func(v format.TopicVolume) bool { return v.First < p.Of(v.Name) }) {
			continue
		}
		var table []format.TopicVolume
		for _, v := range w.tables[f.Hash] {
			if trim := p.Of(v.Name); trim <= v.Last {
				left := bytesFrom(v, trim)
				v.First, v.Messages, v.Bytes = max(v.First, trim), max(v.Messages*left/max(v.Bytes, 1), 1), left
				table = append(table, v)
			}
		}
		if table == nil {
			table = []format.TopicVolume{{Name: manifest.PlaceholderTopic, Last: math.MaxUint64}}
		}
		made := f
		made.Hash[2] = byte(n + 1)
		w.tables[made.Hash] = table
		w.m.Files[i] = w.describe(made)
		written, freed = written+w.m.Files[i].Bytes, freed+f.Bytes-w.m.Files[i].Bytes
	}
	return written, freed
}

var filters = []string{"a", "a/**", "a/b", "a/b/**", "e/**", "e/f", "q"}

// TestEstimator checks that exactly the files without messages are found, and the ranges whose rewrite frees at least
// as much as it writes. However trim points rise, rewriting these ranges then writes each byte at most once on average.
func TestEstimator(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := drawWorld(t)
		for _, table := range w.tables {
			for i := range table {
				table[i].Messages = 1 + (table[i].Last-table[i].First)/2
				table[i].Bytes = 64 << (3 * table[i].ID % 7) * table[i].Messages // a few messages can have most of the bytes
			}
		}
		for i, f := range w.m.Files {
			w.m.Files[i] = w.describe(f)
		}
		c := Estimator{indexes: w}
		var p *retention.TrimPoints
		for step := range rapid.IntRange(1, 12).Draw(t, "steps") {
			p = p.With(retention.TrimPoint{
				Filter: rapid.SampledFrom(filters).Draw(t, "filter"), Seq: rapid.Uint64Range(1, w.m.End()+1).Draw(t, "trim point"),
			})
			if rapid.Bool().Draw(t, "broken") {
				w.broken = true
				c.update(w.m.Ranges(), p)
				w.broken = false
			}
			c.update(w.m.Ranges(), p)
			if got, want := c.empty(w.m.Ranges()), w.emptied(p); !slices.Equal(got, want) {
				t.Fatalf("files without messages: got %v, want %v with %v", got, want, p.List())
			}
			ranges := w.m.Ranges()
			reads := ranges[rapid.IntRange(0, len(ranges)-1).Draw(t, "range of the active job")]
			for _, f := range c.empty(ranges, reads.Files[0].Seqs()) {
				if slices.ContainsFunc(reads.Files, func(m segments.FileMeta) bool { return m.Hash == f }) {
					t.Fatalf("file %v is to be deleted, but the active job reads it", f)
				}
			}
			w.drop(c.empty(ranges))
			c.update(w.m.Ranges(), p)
			for i, r := range w.m.Ranges() {
				before := w.m
				written, freed := w.rewrite(r.First, p, step)
				got, want := due(c.ranges[r.First]), freed > 0 && written <= freed
				if got != want {
					t.Fatalf("range %d: due is %v, but a rewrite writes %d bytes and frees %d with %v",
						i, got, written, freed, p.List())
				}
				if !want {
					w.m = before
				}
			}
			c.update(w.m.Ranges(), p)
			clear(w.looked)
			c.update(w.m.Ranges(), p)
			if len(w.looked) > 0 {
				t.Fatalf("%d topic lists were read again without a change", len(w.looked))
			}
		}
	})
}

// TestFewTopicListsAtOnce checks that topic lists are read bit by bit, and each one once.
func TestFewTopicListsAtOnce(t *testing.T) {
	w := &world{tables: map[segments.Hash][]format.TopicVolume{}, looked: map[segments.Hash]int{}}
	for i := range uint64(2*maxLists + 1) {
		h := segments.Hash{byte(i), byte(i >> 8)}
		w.m.Files = append(w.m.Files, segments.FileMeta{
			First: i*10 + 1, Last: i*10 + 10, Messages: 10, Bytes: 100, Hash: h, FirstTopic: "a", LastTopic: "a",
		})
		w.tables[h] = []format.TopicVolume{{ID: 0, Name: "a", First: i*10 + 1, Last: i*10 + 10, Messages: 10, Bytes: 400}}
	}
	c := Estimator{indexes: w}
	p := retention.NewTrimPoints([]retention.TrimPoint{{Filter: "a", Seq: w.m.End() + 1}})
	for _, want := range []int{maxLists, 2 * maxLists, 2*maxLists + 1, 2*maxLists + 1} {
		c.update(w.m.Ranges(), p)
		if len(w.looked) != want {
			t.Fatalf("%d topic lists were read, want %d", len(w.looked), want)
		}
	}
	for h, n := range w.looked {
		if n != 1 {
			t.Errorf("the topic list of %v was read %d times, want once", h, n)
		}
	}
	if x := c.ranges[1]; !slices.Equal(x.affected, []compactor.AffectedStore{{Bytes: 100}}) {
		t.Errorf("the first range: %+v; want that 0 of 100 bytes are left", x.affected)
	}
}

// TestRewriteKeepsAStore rewrites a range of two stores, but changes only one. The range must be counted again.
// Otherwise it would be rewritten forever.
func TestRewriteKeepsAStore(t *testing.T) {
	kept := segments.Hash{1}
	expired := segments.Hash{2}
	rewritten := segments.Hash{3}
	left := format.TopicVolume{ID: 2, Name: "e/g", First: 10, Last: 10, Messages: 1, Bytes: 48}
	w := &world{looked: map[segments.Hash]int{}, tables: map[segments.Hash][]format.TopicVolume{
		kept:      {{Name: "a", First: 1, Last: 1, Messages: 1, Bytes: 48}},
		expired:   {{ID: 1, Name: "e/f", First: 2, Last: 9, Messages: 8, Bytes: 384}, left},
		rewritten: {left},
	}}
	points := retention.NewTrimPoints([]retention.TrimPoint{{Filter: "e/f", Seq: 11}})
	for i := range 2 {
		c := &Estimator{indexes: w}
		for _, other := range []segments.Hash{expired, rewritten} {
			files := []segments.FileMeta{{Hash: other}, {Hash: other}}
			files[i].Hash = kept
			files[0], files[1] = w.describe(files[0]), w.describe(files[1])
			c.update([]segments.Range{{First: 1, Last: 10, Files: files}}, points)
			if got := due(c.ranges[1]); got != (other == expired) {
				t.Errorf("store %d stays, next to %x: due is %v", i, other[0], got)
			}
		}
	}
}

// TestExpiresSoon has a range of 100 ns and 100 seqs, of which 79 have expired. It needn't be rewritten if the rest
// follows soon.
func TestExpiresSoon(t *testing.T) {
	w := &world{looked: map[segments.Hash]int{}, tables: map[segments.Hash][]format.TopicVolume{
		{}: {{Name: "a", First: 1, Last: 100, Messages: 100, Bytes: 4800}},
	}}
	ranges := segments.Manifest{Files: []segments.FileMeta{w.describe(segments.FileMeta{First: 1, Last: 100})}}.Ranges()

	for _, c := range []struct {
		name string
		rule retention.Rule
		want bool
	}{
		{"an age that keeps many such ranges", retention.Rule{Filter: "a", Age: 1000}, true},
		{"an age that keeps little more", retention.Rule{Filter: "a", Age: 200}, false},
		{"the age of the whole stream", retention.Rule{Filter: "**", Age: 200}, true},
		{"a large size", retention.Rule{Filter: "a", Bytes: 48_000}, true},
		{"a small size of a quiet subtree", retention.Rule{Filter: "a", Bytes: 1000}, false},
		{"a removed policy", retention.Rule{Filter: "a"}, false},
	} {
		points := retention.NewTrimPoints([]retention.TrimPoint{{Filter: c.rule.Filter, Seq: 80}})
		e := &Estimator{indexes: w}
		e.update(ranges, points)

		x, rules := e.ranges[1], rulesByTrimPoint([]retention.Rule{c.rule}, points)
		if got := x.expiresSoon(100, rules); got != c.want || !due(x) {
			t.Errorf("%s: expires soon: %t; the stores: %+v", c.name, got, x.affected)
		}
	}
}
