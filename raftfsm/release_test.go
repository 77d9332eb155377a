package raftfsm

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestHeldMessagesSurviveCompaction(t *testing.T) {
	f := newFixture(t, 1)
	f.publishNames(0, "held", "released", "held")
	f.build()
	seq := f.must(Encode(Delete{Filter: "held", AsOf: 3})).Removed.End
	f.delete(Delete{Filter: "released", AsOf: 3})
	snapshot, index := f.snapshot(), f.index
	f.open()
	f.index = index
	if err := f.restore(snapshot); err != nil {
		t.Fatal(err)
	}
	f.must(Encode(Forget{Topics: []uint32{0, 1}}))
	f.compact()
	if file := f.history.Manifest().Files[0]; file.Messages != 2 || f.topics.Name(0) != "held" {
		t.Errorf("got %+v, and the topic %q", file, f.topics.Name(0))
	}
	f.must(Encode(Release{Deletions: []Released{{Seq: seq, Awaited: true}}}))
	f.compact()
	if file := f.history.Manifest().Files[0]; !file.Placeholder() {
		t.Errorf("after the release: got %+v", file)
	}
}

func TestNumbers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		lists := rapid.SliceOf(rapid.Uint64Range(1, 12))
		a, b := lists.Draw(t, "a"), lists.Draw(t, "b")
		x, y := Numbers{}.With(a...), Numbers{}.With(b...)
		for n := range uint64(14) {
			if x.Without(y).Has(n) != (slices.Contains(a, n) && !slices.Contains(b, n)) {
				t.Fatalf("%v without %v is %v", x, y, x.Without(y))
			}
		}
		if x.Overlaps(y) != (x.Without(y).Count() < x.Count()) {
			t.Fatalf("Overlaps is wrong for %v and %v", x, y)
		}
	})
}
