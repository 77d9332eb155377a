package raftfsm

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/segments"

	"pgregory.net/rapid"
)

// modelStore is a file and its messages, which the manifest doesn't list.
type modelStore struct {
	segments.FileMeta
	seqs map[string][]uint64 // seqs by topic
}

// left reports whether the file has a message that no trim point deletes.
func (s modelStore) left(floors []retention.TrimPoint) bool {
	for name, seqs := range s.seqs {
		gone := uint64(0)
		for _, f := range floors {
			if above, subtree := strings.CutSuffix(f.Filter, "**"); f.Filter == name ||
				subtree && strings.HasPrefix(name+"/", above) {
				gone = max(gone, f.Seq)
			}
		}
		if seqs[len(seqs)-1] >= gone {
			return true
		}
	}
	return false
}

// dropTopics is in tree order.
var dropTopics = []string{"a", "a/b", "a/b/c", "a/bc", "d/e", "d/f"}

// drawFiles makes ranges of up to 4 stores, or of a segment.
func drawFiles(t *rapid.T) (m segments.Manifest, stores []modelStore) {
	hash := byte(0)
	first := uint64(1)
	for range rapid.IntRange(1, 3).Draw(t, "ranges") {
		last := first + rapid.Uint64Range(0, 11).Draw(t, "length")

		// Give each store an interval of the topics, and then draw the messages.
		made := make([]modelStore, rapid.IntRange(1, 4).Draw(t, "stores"))
		of := rapid.SliceOfN(rapid.IntRange(0, len(made)-1), len(dropTopics), len(dropTopics)).Draw(t, "store of")
		slices.Sort(of)
		for seq := first; seq <= last; seq++ {
			i := rapid.IntRange(0, len(dropTopics)-1).Draw(t, "topic")
			name, s := dropTopics[i], &made[of[i]]
			if s.seqs == nil {
				s.seqs = map[string][]uint64{}
			}
			s.seqs[name] = append(s.seqs[name], seq)
			s.Messages++
		}

		// Describe each store that has messages. A segment takes the place of all of them.
		segment := rapid.IntRange(0, 3).Draw(t, "a segment") == 0
		for _, s := range made {
			if s.seqs == nil {
				continue
			}

			hash++
			s.First = first
			s.Last = last
			s.FirstTime = int64(first)
			s.LastTime = int64(last)
			s.Bytes = 1000
			s.Hash, s.Tier, s.Topics = segments.Hash{hash}, 1, uint32(len(s.seqs))
			names := slices.SortedFunc(maps.Keys(s.seqs), topic.Compare)
			s.FirstTopic, s.LastTopic = names[0], names[len(names)-1]
			if segment {
				s.Tier = 0
				s.Topics = 1
				s.Messages = last - first + 1
				s.seqs = map[string][]uint64{"a": {last}}
				s.FirstTopic, s.LastTopic = "a", "a"
			}

			m.Files, stores = append(m.Files, s.FileMeta), append(stores, s)
			if segment {
				break
			}
		}
		first = last + 1
	}
	return m, stores
}

// TestDrops checks that a fully expired file can be dropped, unless its range has no other file or a job
// reads it. A file refused as not expired must have a live message. The ranges must not change.
func TestDrops(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m, stores := drawFiles(t)
		var list []retention.TrimPoint
		for range rapid.IntRange(0, 4).Draw(t, "floors") {
			list = append(list, retention.TrimPoint{
				Filter: rapid.SampledFrom([]string{"a", "a/**", "a/b", "a/b/**", "d/**", "d/e", "q/**"}).Draw(t, "filter"),
				Seq:    rapid.Uint64Range(1, m.End()+1).Draw(t, "seq"),
			})
		}

		// Propose mostly expired files, and now and then one that has messages left.
		var d DropFiles
		var inputs []segments.Hash
		left := false                // a proposed file has messages left
		planned := false             // a proposed file is an input of the job
		staying := map[uint64]bool{} // the first seqs of the ranges that keep a file
		for _, s := range stores {
			if rapid.IntRange(0, 9).Draw(t, "planned") == 0 {
				inputs = append(inputs, s.Hash)
			}
			if s.left(list) && rapid.IntRange(0, 9).Draw(t, "by mistake") > 0 || rapid.Bool().Draw(t, "stays") {
				staying[s.First] = true
				continue
			}
			d.Files = append(d.Files, s.Hash)
			left, planned = left || s.left(list), planned || slices.Contains(inputs, s.Hash)
		}
		empty := slices.ContainsFunc(m.Files, func(f segments.FileMeta) bool { return !staying[f.First] })
		if len(d.Files) == 0 {
			return
		}

		e, err := d.edit(m, retention.NewTrimPoints(list), inputs)
		switch {
		case errors.Is(err, ErrBadDrop) && (left || planned || empty):
			return
		case err != nil || planned || empty:
			t.Fatalf("something is left %v, planned %v, a range would be without a file %v: %v", left, planned, empty, err)
		}

		// An accepted drop removes the files, and leaves the ranges as they are.
		next, err := m.Apply(e)
		if err != nil {
			t.Fatal(err)
		}
		if len(next.Files) != len(m.Files)-len(d.Files) || len(next.Ranges()) != len(m.Ranges()) || next.End() != m.End() ||
			next.Oldest() != m.Oldest() {
			t.Fatalf("%v without %v is %v", m, d, next)
		}
	})
}

// TestUnknownFiles checks that unknown, repeated and unsorted files are refused.
func TestUnknownFiles(t *testing.T) {
	m := segments.Manifest{Files: []segments.FileMeta{
		{First: 1, Last: 3, Messages: 1, Hash: segments.Hash{1}, FirstTopic: "a", LastTopic: "a"},
		{First: 1, Last: 3, Messages: 1, Hash: segments.Hash{2}, FirstTopic: "b", LastTopic: "b"},
		{First: 1, Last: 3, Messages: 1, Hash: segments.Hash{3}, FirstTopic: "c", LastTopic: "c"},
	}}
	floors := retention.NewTrimPoints([]retention.TrimPoint{{Filter: "a", Seq: 4}, {Filter: "b", Seq: 4}})
	for _, c := range []struct {
		files []segments.Hash
		want  error
	}{
		{[]segments.Hash{{1}, {2}}, nil},
		{[]segments.Hash{{2}, {1}}, ErrBadDrop},
		{[]segments.Hash{{1}, {1}}, ErrBadDrop},
		{[]segments.Hash{{9}}, ErrBadDrop},
		{[]segments.Hash{{1}, {9}}, ErrBadDrop},
		{[]segments.Hash{{3}}, ErrBadDrop},
	} {
		if _, err := (DropFiles{c.files}).edit(m, floors, nil); !errors.Is(err, c.want) {
			t.Errorf("%v: %v, want %v", c.files, err, c.want)
		}
	}
}
