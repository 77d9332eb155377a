package raftfsm

import (
	"fmt"
	"testing"

	"chorale/internal/retention"
	naive "chorale/jepsen/check/model"
	"chorale/jepsen/history"

	"pgregory.net/rapid"
)

// TestDeletionIsAChange tries each kind of condition at each stage of a deletion and of an erasure.
func TestDeletionIsAChange(t *testing.T) {
	const deletion = 4
	changed := Outcome{Kind: Changed, Seq: deletion}
	filters := map[string]Outcome{
		"c/7/a": changed, "c/7/unused": changed, "c/7/**": changed, "*/*/a": changed,
		"c/8/b": {}, "c/70/**": {}, "_audit/c/7/a": {},
	}

	for _, erase := range []bool{false, true} {
		f := newFixture(t, 1<<20)
		f.publishNames(0, "c/7/a", "c/8/b", "c/7/a")
		for _, stage := range []any{
			Delete{Filter: "c/7/**", AsOf: 3, Erase: erase}, Release{Seqs: []uint64{deletion}}, Forget{Topics: []uint32{0}},
		} {
			f.must(Encode(stage))
			restored := newFixture(t, 0)
			if err := restored.restore(f.snapshot()); err != nil {
				t.Fatal(err)
			}

			check := func(since uint64, filter string, want Outcome) {
				if got, again := f.probe(since, filter), restored.probe(since, filter); got != want || again != want {
					t.Errorf("erase %v, after %T, %s since %d: got %+v and %+v, want %+v",
						erase, stage, filter, since, got, again, want)
				}
			}
			for filter, want := range filters {
				check(2, filter, want)
				check(3, filter, want)
				check(deletion, filter, Outcome{})
			}
			check(0, "c/7/a", Outcome{})
			check(0, "c/7/**", Outcome{})
		}
	}
}

// TestUnchangedAfterManyDeletions checks that neither the limits nor merged tombstones hide a deletion.
func TestUnchangedAfterManyDeletions(t *testing.T) {
	const jobs = retention.MaxTombstones + 1
	f := newFixture(t, 64<<20)
	f.publishNames(0, "jobs/kept")
	var all Release
	for i := range jobs {
		done := f.must(Encode(Delete{Filter: fmt.Sprint("jobs/", i), Announce: true}))
		all.Seqs = append(all.Seqs, done.Removed.End)
	}
	f.must(Encode(all))

	last := fmt.Sprint("jobs/", jobs-1)
	for filter, want := range map[string]OutcomeKind{
		"jobs/0/**": TooOld, last: TooOld, last + "/**": Changed, "jobs/kept": 0, "other/**": 0,
	} {
		if got := f.probe(1, filter); got.Kind != want {
			t.Errorf("%s: got %v, want %v", filter, got.Kind, want)
		}
	}
	edge := f.fsm.End() - tombstonesPerName
	if within, beyond := f.probe(edge, last), f.probe(edge-1, last); within.Kind != Changed || beyond.Kind != TooOld {
		t.Errorf("at the limit: got %v and %v", within, beyond)
	}
}

// TestDeletionsChangeLikeModel compares conditions among deletions with the model of the simulation.
func TestDeletionsChangeLikeModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f, want := newFixture(t, 1<<20), new(naive.State)
		suffix := rapid.SampledFrom([]string{"", "/**"})
		drawFilter := func(t *rapid.T) string {
			return drawName(t, "a", "ab", "*") + suffix.Draw(t, "suffix")
		}

		t.Repeat(map[string]func(*rapid.T){
			"publish": func(t *rapid.T) {
				name := drawName(t, "a", "ab")
				f.publishNames(0, name)
				want.Step(naive.Clock{}, history.AtomicBatch{Messages: []history.Draft{{Topic: name}}})
			},
			"delete": func(t *rapid.T) {
				c := Delete{Filter: drawFilter(t), AsOf: want.End, Erase: rapid.Bool().Draw(t, "erase")}
				f.delete(c)
				want.Delete(naive.Request{Filters: []string{c.Filter}, AsOf: c.AsOf, Erase: c.Erase})
			},
			"": func(t *rapid.T) {
				u := history.Unchanged{Filter: drawFilter(t), Since: rapid.Uint64Range(0, want.End).Draw(t, "since")}
				probe := []history.Draft{{Topic: "probe", Unchanged: u}, {Topic: "probe", Expected: new(uint64(1 << 62))}}
				o := want.Step(naive.Clock{}, history.AtomicBatch{Messages: probe})
				if got := f.probe(u.Since, u.Filter); got.Seq != o.Seq || (got.Kind != 0) != (o.Result == history.Changed) {
					t.Fatalf("%+v: got %+v, want %+v", u, got, o)
				}
			},
		})
	})
}
