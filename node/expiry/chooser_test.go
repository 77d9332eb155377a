package expiry

import (
	"errors"
	"slices"
	"testing"

	"chorale/retention"
	"chorale/segments"
	"chorale/segments/format"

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

func (w *world) volumes(h segments.Hash) ([]format.TopicVolume, error) {
	if w.broken {
		return nil, errors.New("the file is missing")
	}
	w.looked[h]++
	return w.tables[h], nil
}

// drawWorld spreads messages over ranges of stores.
func drawWorld(t *rapid.T) *world {
	w := &world{tables: map[segments.Hash][]format.TopicVolume{}, looked: map[segments.Hash]int{}}
	first := uint64(1)
	for r := range rapid.IntRange(1, 4).Draw(t, "ranges") {
		last := first + rapid.Uint64Range(0, 15).Draw(t, "length")
		stores := rapid.IntRange(1, 4).Draw(t, "stores")
		of, files := rapid.SliceOfN(rapid.IntRange(0, stores-1), len(topics), len(topics)).Draw(t, "store of"), map[int]segments.FileMeta{}
		for seq := first; seq <= last; seq++ {
			id := rapid.IntRange(0, len(topics)-1).Draw(t, "topic")
			h := segments.Hash{byte(r), byte(of[id])}
			f := files[of[id]]
			f.First, f.Last, f.Hash, f.Messages = first, last, h, f.Messages+1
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

// emptied lists the files without messages, topic by topic.
func (w *world) emptied(p *retention.TrimPoints) (out []segments.Hash) {
	for _, f := range w.m.Files {
		if !slices.ContainsFunc(w.tables[f.Hash], func(v format.TopicVolume) bool { return v.Last >= p.Of(v.Name) || v.Last == f.Last }) {
			out = append(out, f.Hash)
		}
	}
	return out
}

// drop removes files from the manifest.
func (w *world) drop(files []segments.Hash) {
	w.m = segments.Manifest{Files: slices.DeleteFunc(slices.Clone(w.m.Files), func(f segments.FileMeta) bool { return slices.Contains(files, f.Hash) })}
}

// rewrite replaces a range by one store, as a compaction job does, and returns how many messages that writes.
func (w *world) rewrite(first uint64, p *retention.TrimPoints, n int) (written uint64) {
	var files []segments.FileMeta
	var made segments.FileMeta
	var table []format.TopicVolume
	for _, f := range w.m.Files {
		if f.First != first {
			files = append(files, f)
			continue
		}
		made = f
		for _, v := range w.tables[f.Hash] {
			switch {
			case p.Of(v.Name) <= v.Last: // a trim point within a topic's messages may free some, or none
				table = append(table, v)
			case v.Last == f.Last:
				table = append(table, format.TopicVolume{ID: v.ID, Name: v.Name, First: v.Last, Last: v.Last, Messages: 1, Bytes: v.Bytes / v.Messages})
			}
		}
	}
	made.Hash = segments.Hash{byte(first), byte(n), 1}
	for _, v := range table {
		written += v.Messages
	}
	made.Messages = written
	w.tables[made.Hash] = table
	files = append(files, made)
	slices.SortFunc(files, func(a, b segments.FileMeta) int { return int(a.First) - int(b.First) })
	w.m = segments.Manifest{Files: files}
	return written
}

// half reports whether at most half of a range is left, topic by topic.
func (w *world) half(r segments.Range, p *retention.TrimPoints) bool {
	all, stays := uint64(0), uint64(0)
	for _, f := range r.Files {
		for _, v := range w.tables[f.Hash] {
			all += v.Messages
			if p.Of(v.Name) <= v.Last {
				stays += v.Messages
			} else if v.Last == r.Last {
				stays++
			}
		}
	}
	return 2*stays <= all
}

var filters = []string{"a", "a/**", "a/b", "a/b/**", "e/**", "e/f", "q"}

// TestChooser checks that exactly the files without messages are found, and the ranges that have lost at least half of their messages.
// However trim points rise, rewriting these ranges must write each message at most once on average.
func TestChooser(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := drawWorld(t)
		total, written := uint64(0), uint64(0)
		for _, table := range w.tables { // all messages have the same size
			for i := range table {
				table[i].Messages = 1 + (table[i].Last-table[i].First)/2
				table[i].Bytes = 40 * table[i].Messages
				total += table[i].Messages
			}
		}
		c := Chooser{topics: w.volumes}
		var p *retention.TrimPoints
		for step := range rapid.IntRange(1, 12).Draw(t, "steps") {
			p = p.With(retention.TrimPoint{Filter: rapid.SampledFrom(filters).Draw(t, "filter"), Seq: rapid.Uint64Range(1, w.m.End()+1).Draw(t, "trim point")})
			if rapid.Bool().Draw(t, "broken") {
				w.broken = true
				c.update(w.m.Ranges(), p)
				w.broken = false
			}
			c.update(w.m.Ranges(), p)
			if got, want := c.empty(w.m.Ranges(), 0, 0), w.emptied(p); !slices.Equal(got, want) {
				t.Fatalf("files without messages: got %v, want %v with %v", got, want, p.List())
			}
			ranges := w.m.Ranges()
			reads := ranges[rapid.IntRange(0, len(ranges)-1).Draw(t, "range of the active job")]
			for _, f := range c.empty(ranges, reads.First, reads.Last) {
				if slices.ContainsFunc(reads.Files, func(m segments.FileMeta) bool { return m.Hash == f }) {
					t.Fatalf("file %v is to be deleted, but the active job reads it", f)
				}
			}
			if rapid.Bool().Draw(t, "drop") {
				w.drop(c.empty(ranges, 0, 0))
				c.update(w.m.Ranges(), p)
			}
			for i, r := range w.m.Ranges() {
				if got, want := c.ranges[r.First].half, r.First < p.Highest() && w.half(r, p); got != want {
					t.Fatalf("range %d: got half %v, want %v with %v", i, got, want, p.List())
				} else if want {
					written += w.rewrite(r.First, p, step)
				}
			}
			c.update(w.m.Ranges(), p)
			clear(w.looked)
			if c.update(w.m.Ranges(), p); len(w.looked) > 0 {
				t.Fatalf("%d topic lists were read again without a change", len(w.looked))
			}
		}
		if written > total {
			t.Fatalf("rewrites wrote %d messages, want at most %d", written, total)
		}
	})
}

// TestFewTopicListsAtOnce checks that topic lists are read bit by bit, and each one once.
func TestFewTopicListsAtOnce(t *testing.T) {
	w := &world{tables: map[segments.Hash][]format.TopicVolume{}, looked: map[segments.Hash]int{}}
	for i := range uint64(2*maxLists + 1) {
		h := segments.Hash{byte(i), byte(i >> 8)}
		w.m.Files = append(w.m.Files, segments.FileMeta{First: i*10 + 1, Last: i*10 + 10, Messages: 10, Bytes: 100, Hash: h})
		w.tables[h] = []format.TopicVolume{{ID: 0, Name: "a", First: i*10 + 1, Last: i*10 + 10, Messages: 10, Bytes: 400}}
	}
	c := Chooser{topics: w.volumes}
	p := retention.NewTrimPoints([]retention.TrimPoint{{Filter: "a", Seq: w.m.End() + 1}})
	for _, want := range []int{maxLists, 2 * maxLists, 2*maxLists + 1, 2*maxLists + 1} {
		if c.update(w.m.Ranges(), p); len(w.looked) != want {
			t.Fatalf("%d topic lists were read, want %d", len(w.looked), want)
		}
	}
	for h, n := range w.looked {
		if n != 1 {
			t.Errorf("the topic list of %v was read %d times, want once", h, n)
		}
	}
	if x := c.ranges[1]; !x.half || x.bytes != 10 {
		t.Errorf("the first range: got half %v, %d bytes; want true and 10, since its last message stays", x.half, x.bytes)
	}
}

// TestRewriteKeepsAStore rewrites a range of two stores, but changes only one. The range must be counted again. Otherwise
// it would be rewritten forever.
func TestRewriteKeepsAStore(t *testing.T) {
	kept, expired, rewritten := segments.Hash{1}, segments.Hash{2}, segments.Hash{3}
	left := format.TopicVolume{ID: 2, Name: "e/g", First: 10, Last: 10, Messages: 1}
	w := &world{looked: map[segments.Hash]int{}, tables: map[segments.Hash][]format.TopicVolume{
		kept:      {{Name: "a", First: 1, Last: 1, Messages: 1}},
		expired:   {{ID: 1, Name: "e/f", First: 2, Last: 9, Messages: 8}, left},
		rewritten: {left},
	}}
	points := retention.NewTrimPoints([]retention.TrimPoint{{Filter: "e/f", Seq: 11}})
	for i := range 2 {
		c := &Chooser{topics: w.volumes}
		for _, other := range []segments.Hash{expired, rewritten} {
			files := []segments.FileMeta{{Hash: other}, {Hash: other}}
			files[i].Hash = kept
			c.update([]segments.Range{{First: 1, Last: 10, Files: files}}, points)
			if got := c.ranges[1].half; got != (other == expired) {
				t.Errorf("store %d stays, next to %x: half is %v", i, other[0], got)
			}
		}
	}
}
