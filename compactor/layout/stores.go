package layout

import (
	"context"
	"slices"

	"chorale/compactor"
	"chorale/internal/topic"
)

// This file computes the stores of a split on paper, from the size of each topic (its Volume), without writing files.
// Compare uses it to show what an erasure rewrites, and what a reader of whole stores would waste.

// Store has all topics from its first to its last, in tree order.
type Store struct {
	FirstTopic string `json:"first_topic"`
	LastTopic  string `json:"last_topic"`
	Topics     int    `json:"topics"`
	Bytes      uint64 `json:"bytes"`
}

// ThreeLevelCuts returns the cuts of Aria's earlier split: topics share a store if they share their first three levels.
// A topic with fewer levels is alone. The volumes must be in tree order.
func ThreeLevelCuts(volumes []Volume) []string {
	var cuts []string
	for i := 1; i < len(volumes); i++ {
		if topic.CommonLevels(volumes[i-1].Topic, volumes[i].Topic) < 3 {
			cuts = append(cuts, volumes[i].Topic)
		}
	}
	return cuts
}

// adaptiveCuts returns the cuts of the adaptive split into at most this many stores.
func adaptiveCuts(volumes []Volume, stores int) []string {
	splitter := compactor.NewSplitter(stores, nil)
	for _, v := range volumes {
		splitter.Add(v.Topic, v.Bytes)
	}
	return splitter.Cuts()
}

// split says which store has each topic.
type split struct {
	volumes []Volume
	stores  []Store
	storeOf []int // for each volume, the index of its store
}

// newSplit begins a store at each cut. Volumes and cuts must be in tree order. Empty stores are left out.
func newSplit(volumes []Volume, cuts []string) split {
	s := split{volumes: volumes, storeOf: make([]int, len(volumes))}
	for i, v := range volumes {
		beginsStore := i == 0
		for len(cuts) > 0 && topic.Compare(cuts[0], v.Topic) <= 0 {
			cuts = cuts[1:]
			beginsStore = true
		}
		if beginsStore {
			s.stores = append(s.stores, Store{FirstTopic: v.Topic})
		}

		s.storeOf[i] = len(s.stores) - 1
		store := &s.stores[s.storeOf[i]]
		store.LastTopic = v.Topic
		store.Topics++
		store.Bytes += v.Bytes
	}
	return s
}

// explain is the Explain of a reader that filters the whole store of its topic, as in Aria.
func (s split) explain(_ context.Context, name string) (cost Cost, _ error) {
	i, _ := slices.BinarySearchFunc(s.volumes, name, func(v Volume, name string) int {
		return topic.Compare(v.Topic, name)
	})
	cost.Add(s.stores[s.storeOf[i]].Bytes, s.volumes[i].Bytes)
	return cost, nil
}

// placement returns the stores of s.volumes[from:to]. They are numbered from 1, for display.
func (s split) placement(from, to int) Placement {
	first, last := s.storeOf[from], s.storeOf[to-1]

	p := Placement{First: first + 1, Last: last + 1}
	if first == last {
		p.Bytes = s.stores[first].Bytes
	}
	return p
}
