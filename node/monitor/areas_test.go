package monitor

import (
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/node/replica"
	"chorale/raftfsm"

	"pgregory.net/rapid"
)

// checkAreas checks that each of the topics is in exactly one of the areas, and that the sums are those of the topics.
func checkAreas(t rapid.TB, prefix string, areas []*api.Area, topics topicSlice) {
	depth := len(strings.FieldsFunc(prefix, func(r rune) bool { return r == '/' })) + 1
	for _, a := range areas {
		var inside, others topicSlice
		var bytes uint64
		for _, one := range topics {
			if entry := topic.Head(one.Name, depth); entry == a.Sum.Name || entry > a.Sum.Name && entry <= a.Last {
				inside, bytes = append(inside, one), bytes+one.Bytes
			} else {
				others = append(others, one)
			}
		}
		if len(inside) == 0 || a.Sum.Topics != uint64(len(inside)) || a.Sum.Bytes != bytes {
			t.Fatalf("the area %v to %q should have %d topics and %d bytes", a.Sum, a.Last, len(inside), bytes)
		}
		if len(a.Parts) > 0 {
			checkAreas(t, a.Sum.Name, a.Parts, inside)
		}
		topics = others
	}
	if len(topics) > 0 {
		t.Fatalf("%s is in no area", topics[0].Name)
	}
}

func TestMapHasExactSums(t *testing.T) {
	levels := rapid.SliceOfN(rapid.StringMatching(`[a-e]-?`), 1, 4)
	name := rapid.Map(levels, func(l []string) string { return strings.Join(l, "/") })
	rapid.Check(t, func(t *rapid.T) {
		q := &api.BrowseTopicsRequest{
			Limit: 1, Areas: rapid.Uint32Range(1, 30).Draw(t, "areas"),
			First: rapid.SampledFrom([]string{"", "b"}).Draw(t, "first"),
			Last:  rapid.SampledFrom([]string{"", "d"}).Draw(t, "last"),
		}
		var all, wanted topicSlice
		for _, name := range rapid.SliceOfNDistinct(name, 20, 80, rapid.ID).Draw(t, "topics") {
			one := replica.Topic{Name: name, TopicStats: raftfsm.TopicStats{Bytes: rapid.Uint64Range(1, 99).Draw(t, "size")}}
			all = append(all, one)
			if entry := topic.Head(name, 1); entry >= q.First && (q.Last == "" || entry <= q.Last) {
				wanted = append(wanted, one)
			}
		}
		got, err := Browse(q, all, Traffic{Window: time.Second})
		if err != nil || got.Total.Topics != uint64(len(wanted)) {
			t.Fatalf("got %v, %v, want %d topics", got, err, len(wanted))
		}
		checkAreas(t, "", got.Map, wanted)
	})
}

// TestMapOfWideLevel hides one large subtree among many small ones. The map must show it, and must divide the others.
func TestMapOfWideLevel(t *testing.T) {
	const areas = 100
	topics := append(manyTopics(20_000, "top/%d-%d/state"), manyTopics(5000, "top/5-large/deep/%d-%d")...)
	got, err := Browse(&api.BrowseTopicsRequest{Limit: 1, Areas: areas}, topics, Traffic{Window: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	checkAreas(t, "", got.Map, topics)
	parts := got.Map[0].Parts
	if name := parts[0].Sum.Name; name != "top/5-large" || parts[0].Parts[0].Sum.Name != "top/5-large/deep" {
		t.Errorf("the first part is %s", name)
	}
	for _, r := range parts[1:] {
		if share := float64(r.Sum.Bytes) / float64(got.Total.Bytes) * areas; share < rangeSize/2 || share > 2*rangeSize {
			t.Errorf("the range %s to %s has %.1f times the size of the smallest area", r.Sum.Name, r.Last, share)
		}
	}
}
