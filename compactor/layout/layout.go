// Package layout compares ways to split a topic tree into stores: adaptively, by the first three levels, and not at
// all. It measures what an erasure rewrites (outcome.go), and waste: the bytes of other topics that a reader of one
// topic must pass over. `chorale split` prints the result.
//
// Aria's readers filter whole stores, so their waste follows from the sizes of the topics. Chorale's readers decode
// only some blocks of a store. Their waste comes from real files: those of a node, or those that a Builder writes.
package layout

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"chorale/internal/topic"
)

// History is the input of Compare.
type History struct {
	Name    string
	Notes   []string // sentences that say where the data is from
	Volumes []Volume
	Cuts    []string // of the adaptive split: the first topic of each store but the first
	// Forced says that the user has chosen the number of stores, so a node might make another.
	Forced bool

	// Explain is for files with the adaptive split. ExplainUnsplit is for one store with all topics. Both may be nil.
	Explain, ExplainUnsplit Explain

	// MaxReaders limits how many topics are measured, for an Explain that is slow. 0 means all.
	MaxReaders int
	// Example is the topic for Waste.Example. The default is a topic of median size.
	Example string
}

// Volume is the size of a topic. Like all sizes in this package, it counts uncompressed records.
type Volume struct {
	Topic string
	Bytes uint64
}

// Explain returns what a reader of a topic would decode.
type Explain func(ctx context.Context, topic string) (Cost, error)

// Cost is the cost of reading a topic.
type Cost struct {
	Topic  string `json:"topic,omitempty"` // empty for a sum
	Wanted uint64 `json:"wanted_bytes"`
	Wasted uint64 `json:"wasted_bytes"`
}

// Add adds a read of some bytes, of which a part is wanted.
func (c *Cost) Add(read, wanted uint64) {
	wanted = min(wanted, read) // a node may only have an estimate
	c.Wanted += wanted
	c.Wasted += read - wanted
}

// ratio returns the bytes read per byte wanted.
func (c Cost) ratio() float64 { return 1 + float64(c.Wasted)/float64(max(c.Wanted, 1)) }

// Comparison is the result of Compare. Programs read its JSON form.
type Comparison struct {
	// Result compares Chorale's split with none, in one sentence.
	Result string `json:"result"`
	// Outcomes are those of Chorale's split, of none, and of three levels. If three levels make another number of stores
	// than Chorale's split, the adaptive split with up to that many comes last.
	Outcomes []Outcome `json:"outcomes"`
	// Reading sums up Waste for Chorale's readers. It is empty if no blocks were measured.
	Reading string `json:"reading,omitempty"`

	Stream string   `json:"stream"`
	Notes  []string `json:"notes,omitempty"`
	// Readers is the number of topics that were measured.
	Readers int `json:"readers"`
	// Waste begins with the readers of whole stores: three levels, and then adaptive with up to as many stores. The
	// history's own adaptive split is next, if it has another number of stores. The readers of blocks come last.
	Waste []Waste `json:"waste"`
	// Stores are those of the history's own adaptive split. Three levels can have too many for a list.
	Stores []Store `json:"adaptive_stores"`
	Root   Cell    `json:"root"`
}

// Waste has the article's four measures, for one split and one way to read it.
type Waste struct {
	Reads  string `json:"reads"` // "whole stores" or "blocks"
	Split  string `json:"split"` // "three levels", "adaptive" or "no split"
	Stores int    `json:"stores"`

	Example    Cost `json:"example"` // of one topic, which is the same for all splits
	Sum        Cost `json:"sum"`     // of reading each topic once
	MostWaste  Cost `json:"most_waste"`
	WorstRatio Cost `json:"worst_ratio"`

	explain Explain
}

func (w *Waste) add(c Cost) {
	w.Sum.Wanted += c.Wanted
	w.Sum.Wasted += c.Wasted

	if c.Wasted > w.MostWaste.Wasted {
		w.MostWaste = c
	}
	if c.ratio() > w.WorstRatio.ratio() {
		w.WorstRatio = c
	}
}

// Compare splits the topics of a history in each way, and measures the splits. It sorts h.Volumes.
func Compare(ctx context.Context, h History) (Comparison, error) {
	if len(h.Volumes) == 0 {
		return Comparison{}, fmt.Errorf("%s has no topics to split", h.Name)
	}
	slices.SortFunc(h.Volumes, func(a, b Volume) int { return topic.Compare(a.Topic, b.Topic) })

	fixed := newSplit(h.Volumes, ThreeLevelCuts(h.Volumes))
	adaptive := newSplit(h.Volumes, h.Cuts)
	readers := sample(h.Volumes, h.MaxReaders)

	// More stores waste less with any algorithm, so a fair comparison allows both splits the same number.
	equal := adaptive
	countsDiffer := len(adaptive.stores) != len(fixed.stores)
	if countsDiffer {
		equal = newSplit(h.Volumes, adaptiveCuts(h.Volumes, len(fixed.stores)))
	}

	c := Comparison{Stream: h.Name, Notes: h.Notes, Readers: len(readers), Stores: adaptive.stores}
	own, subject := adaptive.outcome("adaptive, as in Chorale"), "Chorale's split"
	if h.Forced {
		own.Split, subject = "adaptive, with a given number of stores", "An adaptive split"
	}
	unsplit := newSplit(h.Volumes, nil).outcome("none")
	c.Result = describeResult(subject, own, unsplit)
	c.Outcomes = []Outcome{own, unsplit, fixed.outcome("by three levels")}
	if countsDiffer {
		c.Outcomes = append(c.Outcomes, equal.outcome("adaptive, with up to as many stores as three levels"))
	}

	include := func(reads, split string, stores int, explain Explain) {
		if explain != nil {
			c.Waste = append(c.Waste, Waste{Reads: reads, Split: split, Stores: stores, explain: explain})
		}
	}

	include("whole stores", "three levels", len(fixed.stores), fixed.explain)
	include("whole stores", "adaptive", len(equal.stores), equal.explain)
	if countsDiffer {
		include("whole stores", "adaptive", len(adaptive.stores), adaptive.explain)
	}
	include("blocks", "adaptive", len(adaptive.stores), h.Explain)
	include("blocks", "no split", 1, h.ExplainUnsplit)

	wasted, err := c.measure(ctx, readers, cmp.Or(h.Example, medianTopic(readers)))
	if err != nil {
		return Comparison{}, err
	}
	c.Root = newTree(h.Volumes, fixed, equal, adaptive, wasted)
	c.Reading = c.describeReading()
	return c, nil
}

// measure fills c.Waste. It returns the wasted bytes of each reader, in the order of c.Waste.
func (c *Comparison) measure(ctx context.Context, readers []Volume, example string) (map[string][]uint64, error) {
	wasted := make(map[string][]uint64, len(readers))
	for i := range c.Waste {
		w := &c.Waste[i]
		for _, reader := range readers {
			cost, err := w.explain(ctx, reader.Topic)
			if err != nil {
				return nil, fmt.Errorf("measure a reader of %s: %w", reader.Topic, err)
			}

			cost.Topic = reader.Topic
			w.add(cost)
			if reader.Topic == example {
				w.Example = cost
			}
			wasted[reader.Topic] = append(wasted[reader.Topic], cost.Wasted)
		}
	}
	return wasted, nil
}

// sample returns up to limit topics, at equal distances. A limit of 0 means all.
func sample(volumes []Volume, limit int) []Volume {
	if limit == 0 || len(volumes) <= limit {
		return volumes
	}

	chosen := make([]Volume, limit)
	for i := range chosen {
		chosen[i] = volumes[i*len(volumes)/limit]
	}
	return chosen
}

func medianTopic(volumes []Volume) string {
	bySize := slices.Clone(volumes)
	slices.SortFunc(bySize, func(a, b Volume) int { return cmp.Compare(a.Bytes, b.Bytes) })
	return bySize[len(bySize)/2].Topic
}
