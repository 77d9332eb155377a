package retention

import (
	"encoding/json"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// TestTopicPoints compares each version with a map, after all later versions were made, and after a JSON round trip.
func TestTopicPoints(t *testing.T) {
	const ids = 2*pageLen + 1
	point := rapid.Custom(func(t *rapid.T) TopicPoint {
		return TopicPoint{rapid.Uint32Max(ids-1).Draw(t, "id"), rapid.Uint64Range(1, 300).Draw(t, "seq")}
	})
	rapid.Check(t, func(t *rapid.T) {
		var set *TrimPoints
		var changes uint64
		model, models := map[uint32]uint64{}, map[*TrimPoints]map[uint32]uint64{}
		for _, risen := range rapid.SliceOfN(rapid.SliceOfN(point, 1, 8), 1, 4).Draw(t, "changes") {
			for _, p := range risen {
				model[p.ID] = max(model[p.ID], p.Seq)
			}
			set = set.WithPerTopic(set.PerTopic().With("a/**", risen)).With(somePoints.Draw(t, "others")...)
			models[set] = maps.Clone(model)
			changes++
			forgotten := rapid.SliceOfDistinct(rapid.SampledFrom(append(slices.Sorted(maps.Keys(model)), ids)), rapid.ID).Draw(t,
				"forgotten")
			slices.Sort(forgotten)
			maps.DeleteFunc(model, func(id uint32, _ uint64) bool { return slices.Contains(forgotten, id) })
			set = set.WithPerTopic(set.PerTopic().Without(forgotten))
			models[set] = maps.Clone(model)
			for i, p := range set.PerTopic().pages {
				if p != nil && *p == (page{}) || p == nil && i+1 == len(set.PerTopic().pages) {
					t.Fatalf("page %d has no points, but takes memory", i)
				}
			}
		}
		var decoded *TrimPoints
		if b, err := json.Marshal(set); err != nil || json.Unmarshal(b, &decoded) != nil {
			t.Fatalf("can't encode and decode %s: %v", b, err)
		}
		if got := decoded.PerTopic().Version(); got != changes {
			t.Errorf("version %d after %d changes", got, changes)
		}
		models[decoded] = model
		for set, model := range models {
			for id := range uint32(ids + 1) {
				got, want := set.OfTopic(id, "a/z"), max(model[id], set.Of("a/z"))
				if got != want || got > set.Reach("a") || got > set.Highest() {
					t.Fatalf("topic %d: got %d, want %d; the subtree reaches %d", id, got, want, set.Reach("a"))
				}
			}
		}
	})
}
