package segments

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/internal/topic"
)

// TestValueSearch takes one page of a topic index at a time, and merges the files in the middle of the search.
func TestValueSearch(t *testing.T) {
	defer func(old int64) { valueStepBytes = old }(valueStepBytes)
	valueStepBytes = 1
	for seed := range uint64(6) {
		rng, s := rand.New(rand.NewPCG(seed, 2)), newStream(t, disk.NewMem(1))
		s.log.SetTarget(1 << 30)
		for i := range 7 { // the last entry stays in memory
			s.entry(1500, func() (string, int) {
				n := rng.IntN(1 + rng.IntN(1+rng.IntN(2000)))
				return fmt.Sprintf("t%d/%d-with-a-name-that-fills-pages", n%3, n), 2000 / (1 + n)
			})
			if i < 6 {
				must.OK(t, s.log.Cut())
				s.build(t)
			}
		}
		for round := range 8 {
			f, at := filters(t, []string{"**", "t1/**"}[rng.IntN(2)]), 1+rng.Uint64N(uint64(len(s.all)))
			want, got := map[uint32]uint64{}, map[uint32]uint64{}
			for _, r := range s.all[:at] {
				if f.Match(s.table.Name(r.Topic())) {
					want[r.Topic()], got[r.Topic()] = r.Seq(), 0
				}
			}
			search := s.log.NewValueSearch(topic.NewSelection(s.table, f), Owner{}, 0, at, got)
			for steps := 0; !search.Done(); steps++ {
				if steps == 2 && round == 3 {
					s.compact(t, 0, 5, s.cuts(3))
				}
				must.OK(t, search.step())
			}
			for id, seq := range want {
				if got[id] != seq {
					t.Fatalf("seed %d: %s at seq %d: found %d, want %d", seed, s.table.Name(id), at, got[id], seq)
				}
			}
		}
	}
}

// TestValueSearchReadsLittle checks that the search costs the same however many messages a topic has.
func TestValueSearchReadsLittle(t *testing.T) {
	s := newStream(t, disk.NewMem(1))
	s.log.SetTarget(1 << 30)
	s.entry(50_000, func() (string, int) { return "busy", 0 })
	must.OK(t, s.log.Cut())
	s.build(t)
	got := map[uint32]uint64{s.id("busy"): 0}
	search := s.log.NewValueSearch(topic.NewSelection(s.table, filters(t, "**")), Owner{}, 0, 25_000, got)
	must.OK(t, search.Continue())
	if n := search.BytesExamined(); got[s.id("busy")] != 25_000 || n > 32<<10 {
		t.Errorf("found %v after %d bytes", got, n)
	}
}
