package monitor

import (
	"cmp"
	"context"

	"chorale/compactor"
	"chorale/compactor/layout"
)

// The picture shows only the cells that have more than 1/layoutDetail of all bytes.
const layoutDetail = 2000

// Layout is a comparison of splits for the largest topics. The console draws its JSON form.
type Layout struct {
	layout.Picture
	// AllTopics and AllBytes include the topics that the picture leaves out.
	AllTopics int    `json:"all_topics"`
	AllBytes  uint64 `json:"all_bytes"`
}

// CompareSplits compares several ways to split the largest topics over files. limit is the number of topics to include, and
// must be at least 1. The limit bounds the time and the memory that the comparison takes.
func CompareSplits(ctx context.Context, topics Topics, limit int) (l Layout, err error) {
	largest := ranking[compactor.Volume]{limit: limit, compare: func(a, b compactor.Volume) int { return cmp.Compare(b.Bytes, a.Bytes) }}
	for id := range topics.Len() {
		if t, exists := topics.At(id); exists {
			largest.add(compactor.Volume{Topic: t.Name, Bytes: t.Bytes, Messages: t.Messages})
			l.AllTopics, l.AllBytes = l.AllTopics+1, l.AllBytes+t.Bytes
		}
	}
	tree := compactor.NewTree(largest.sorted())
	c, err := layout.Compare(ctx, "the cluster", tree, compactor.Fixed3(tree).Stores, func(string) {})
	if err == nil {
		l.Picture = c.Picture(layoutDetail)
	}
	return l, err
}
