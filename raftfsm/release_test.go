package raftfsm

import (
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestMessagesDontWaitForTheRelease(t *testing.T) {
	f := newFixture(t, 1)
	f.publishNames(0, "a", "a")
	f.build()

	f.must(Encode(Delete{Filter: "a", AsOf: 2}))
	f.compact()
	if file := f.history.Manifest().Files[0]; !file.Placeholder() {
		t.Errorf("the compaction has kept deleted messages: %+v", file)
	}
	f.must(Encode(Forget{Topics: []uint32{0}}))
}

func TestOnlyALateReleaseNeedsAnotherBatch(t *testing.T) {
	f := newFixture(t, 1<<20)
	early := f.must(Encode(Delete{Filter: "early", Erase: true})).Removed
	late := f.must(Encode(Delete{Filter: "late", Erase: true})).Removed

	f.must(Encode(BeginErasures{Time: 1}))
	f.build()
	f.must(Encode(Release{Seqs: []uint64{early.End}}))
	f.must(Encode(EndRewrite{Batch: 1}))
	if snapshot := string(f.snapshot()); strings.Contains(snapshot, `"early"`) || !strings.Contains(snapshot, `"late"`) {
		t.Error("the state should have only the name of the erasure that isn't released")
	}

	f.must(Encode(Release{Seqs: []uint64{early.End, late.End}}))
	if waiting := f.erasures().Waiting(); len(waiting) != 1 || waiting[0].Number != late.Erasure {
		t.Errorf("got the waiting erasures %+v, want only number %d", waiting, late.Erasure)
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
