package recovery

import (
	"slices"
	"testing"

	"chorale/internal/must"

	"pgregory.net/rapid"
)

// TestValueSet compares a set with a map. The streams are up to 2^50 seqs long.
func TestValueSet(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		defer SetBuckets(rapid.SampledFrom([]uint64{1, 63, 64, 65, 16 << 10}).Draw(t, "buckets"))()
		const topics = 3 * zonePage
		start := rapid.Uint64Range(0, 1<<40).Draw(t, "start")
		end := start + rapid.Uint64Range(1, 1<<50).Draw(t, "length")
		anySeq := rapid.OneOf(rapid.Uint64Range(max(start, 1), end+1), rapid.Uint64Range(max(end, 100)-99, end+1))
		seqs := rapid.SliceOfDistinct(anySeq, rapid.ID).Draw(t, "seqs")
		ids := rapid.SliceOfNDistinct(rapid.Uint32Range(0, topics-1), len(seqs), len(seqs), rapid.ID).Draw(t, "ids")
		model := map[uint32]uint64{}
		s := newValueSet(start, end, nil, len(seqs), topics, func(id uint32) uint64 { return model[id] })
		for i, id := range ids {
			model[id] = seqs[i]
			s.add(id, seqs[i])
		}
		isValue := func(seq uint64) bool { return start < seq && seq <= end && slices.Contains(seqs, seq) }

		first, last := anySeq.Draw(t, "first"), anySeq.Draw(t, "last")
		var got, want []uint64
		for _, id := range append(ids, 10*topics) {
			if seq, ok := s.Within(id, first, last); ok {
				got = append(got, uint64(id), seq)
			}
		}
		if len(got) > 0 && !s.Overlaps(first, last) {
			t.Fatalf("Overlaps misses the topics and seqs %d", got)
		}
		for i, seq := range seqs {
			if isValue(seq) && first <= seq && seq <= last {
				want = append(want, uint64(ids[i]), seq)
			}
			if s.Has(ids[i], seq) != isValue(seq) {
				t.Fatalf("Has is wrong for seq %d", seq)
			}
			for _, other := range []uint64{seq - 1, seq + 1} {
				if !isValue(other) && (s.Has(ids[i], other) || s.Has(10*topics, other)) {
					t.Fatalf("seq %d counts as a value", other)
				}
			}
		}
		if !slices.Equal(got, want) {
			t.Fatalf("Within found the topics and seqs %d, want %d", got, want)
		}
		for pos := start; pos < end; {
			from, to := s.nextInterval(pos)
			skipsValue := slices.ContainsFunc(seqs, func(seq uint64) bool { return pos < seq && seq <= from })
			if from < pos || to > end || from >= to && from != end || skipsValue {
				t.Fatalf("the interval after %d is (%d, %d]", pos, from, to)
			}
			pos = max(from+(to-from+1)/2, to-min(to, 3)) // a reader can stop within an interval
		}
	})
}

// TestTopicsOfValues checks that a range is searched only for the topics whose values it has.
func TestTopicsOfValues(t *testing.T) {
	names, seqs := []string{"a", "b", "c", "not/*a/filter"}, []uint64{10, 20, 21, 40}
	s := newValueSet(0, 50, nil, len(seqs), 4, func(id uint32) uint64 { return seqs[id] })
	s.nameOf = func(id uint32) string { return names[id] }
	for id, seq := range seqs {
		s.add(uint32(id), seq)
	}

	must.Equal(t, s.Topics(10, 20).Canonical(), []string{"a", "b"})
	must.Equal(t, s.Topics(21, 39).Canonical(), []string{"c"})
	must.Equal(t, s.Topics(21, 40) == nil, true)
}
