package retention

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"chorale/internal/topic"

	"pgregory.net/rapid"
)

// deleteAll deletes the topics one by one, and returns those seqs. Topic i has the ID i and the seq 2i+1.
func deleteAll(names []string) (d *Deletions, seqs []uint64) {
	for i, name := range names {
		seq := uint64(2*i + 1)
		block := Block{Number: uint32(i / BlockLen)}
		block.Add(uint32(i))
		d = d.With(Tombstone{Seq: seq + 1, Filter: name, First: seq, Last: seq, Awaited: true}, []Block{block})
		seqs = append(seqs, seq+1)
	}
	return d, seqs
}

func audienceOf(filters ...string) *Audience {
	f, err := topic.ParseFilters(filters...)
	if err != nil {
		panic(err)
	}
	return &Audience{Filters: f}
}

// TestWidenLosesNothing checks that each tombstone is still contained in one, however few may remain.
func TestWidenLosesNothing(t *testing.T) {
	levels := rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "c"}), 1, 3)
	rapid.Check(t, func(t *rapid.T) {
		var list []*Tombstone
		for i := range rapid.IntRange(1, 40).Draw(t, "tombstones") {
			filter := strings.Join(levels.Draw(t, "levels"), "/") + rapid.SampledFrom([]string{"", "/*", "/**"}).Draw(t, "end")
			first := rapid.Uint64Range(1, 50).Draw(t, "first")
			last := rapid.Uint64Range(first, 50).Draw(t, "last")
			list = append(list, &Tombstone{Seq: uint64(i + 1), Filter: filter, First: first, Last: last})
		}
		limit := rapid.IntRange(1, 10).Draw(t, "limit")
		wide := widen(slices.Clone(list), 0, limit)
		if len(wide) > limit {
			t.Fatalf("got %d tombstones, want at most %d", len(wide), limit)
		}
		for _, n := range list {
			if !slices.ContainsFunc(wide, func(w *Tombstone) bool {
				return topic.Covers(w.Filter, n.Filter) && w.Seq >= n.Seq && w.First <= n.First && w.Last >= n.Last &&
					(w == n || !w.Exact())
			}) {
				t.Fatalf("no tombstone stands for %+v", n)
			}
		}
	})
}

func TestBusyTenantWidensOnlyItsOwnTombstones(t *testing.T) {
	names := []string{"quiet/one", "quiet/two", "busy/jobs/awaited"}
	for i := range 2 * MaxTombstones {
		names = append(names, fmt.Sprint("busy/jobs/", i))
	}
	d, seqs := deleteAll(names)
	tombstones := d.Settle(slices.Delete(seqs, 2, 3)).Since(0)
	var wide []string
	for _, n := range tombstones {
		if !n.Exact() {
			wide = append(wide, n.Filter)
		}
	}
	if len(tombstones) > MaxTombstones || !slices.Equal(wide, []string{"busy/jobs/*"}) || !tombstones[2].Awaited {
		t.Errorf("got %d tombstones, of which %q are wide and the third is %+v", len(tombstones), wide, tombstones[2])
	}
}

// TestExpiredStaysWithinItsTrimPoint forgets so many siblings that they can't share the limit.
func TestExpiredStaysWithinItsTrimPoint(t *testing.T) {
	points := NewTrimPoints([]TrimPoint{{WholeStream, 8000}, {"a/**", 1e6}, {"b/**", 1e6}})
	var topics []Deleted
	for seq := uint64(1); seq < 4*MaxTombstones; seq++ {
		name := fmt.Sprint([]string{"a/", "b/", "top", "_audit/"}[seq%4], seq)
		if seq < points.Of(name) {
			topics = append(topics, Deleted{Name: name, First: seq, Last: seq})
		}
	}
	d := new(Deletions).WithExpired(topics, points)
	for _, n := range d.ExpiredSince(0) {
		if n.Last >= points.Of(n.Filter) {
			t.Errorf("%+v covers messages that haven't expired", n)
		}
	}
	for i := 0; i < len(topics); i += 13 {
		x := topics[i]
		covers := func(n *Tombstone) bool { return n.First <= x.First && topic.Covers(n.Filter, x.Name) }
		if !slices.ContainsFunc(d.ExpiredSince(x.Last-1), covers) || d.ExpiredEnds().Of(x.Name) <= x.Last {
			t.Fatalf("no tombstone stands for %+v", x)
		}
	}
}

func TestConcerned(t *testing.T) {
	for _, c := range []struct {
		tombstone      string
		filters        string
		want, ifMasked string
	}{
		{"a/x", "a/** b", "a/x", "a/**"},
		{"a/x", "a/y b/x", "", ""},
		{"a/**", "*/x", "a/x", "*/x"},
		{"a/**", "a/x/1 a/x/2 b", "a/x/1 a/x/2", "a/x/1 a/x/2"},
		{"a/x/*", "a/*/1 */x/1", "a/x/1", "*/x/1 a/*/1"},
		{"a/x", "a/* _audit/a/*", "a/x", "a/*"},
		{"a/x", "_audit/**", "", ""},
		{"a/*/c", "a/b", "", ""},
		{"_audit/x", "_audit/*", "_audit/x", "_audit/*"},
		{"_audit/x", "**", "", ""},
		{"_audit", "_audit/**", "_audit", "_audit"},
		{"_audit/**", "_audit", "_audit", "_audit"},
	} {
		a := audienceOf(strings.Fields(c.filters)...)
		if got := strings.Join(a.Narrow(&Tombstone{Filter: c.tombstone}), " "); got != c.want {
			t.Errorf("%s concerns %q of %s, want %q", c.tombstone, got, c.filters, c.want)
		}
		if got := strings.Join(a.Narrow(&Tombstone{Filter: mask(c.tombstone)}), " "); got != c.ifMasked {
			t.Errorf("the mask of %s concerns %q of %s, want %q", c.tombstone, got, c.filters, c.ifMasked)
		}
	}
}

func TestSavedDeletions(t *testing.T) {
	d, seqs := deleteAll([]string{"customers/ada", "customers/grace", "partners/ada"})
	d = d.With(Tombstone{Seq: 7, Filter: "*/ada", Erasure: 1, Awaited: true}, nil)
	d = d.without([]uint32{1}).Settle(append(seqs, 7))
	saved, err := json.Marshal(d)
	if err != nil || strings.Contains(string(saved), "ada") || !strings.Contains(string(saved), "grace") {
		t.Fatalf("got %s, %v; want only one name hidden", saved, err)
	}
	var back Deletions
	if err := json.Unmarshal(saved, &back); err != nil {
		t.Fatal(err)
	}
	if got, want := slices.Collect(back.Points), []TopicPoint{{0, 3}, {2, 7}}; !slices.Equal(got, want) {
		t.Errorf("got the points %v, want %v", got, want)
	}
	for _, bad := range []string{
		`{"points":"AA=="}`, `{"points":"AAM="}`, `{"tombstones":[{"seq":8,"filter":"a"}],"points":"CAM="}`,
		`{"blocks":"AA=="}`, `{"tombstones":[null]}`, `{"expired":[{"seq":1,"filter":"a","first":1,"last":2}]}`,
	} {
		if json.Unmarshal([]byte(bad), &back) == nil {
			t.Errorf("%s was accepted", bad)
		}
	}
}
