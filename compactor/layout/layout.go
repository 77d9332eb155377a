// Package layout compares compactor.Adaptive with simpler ways to split topics over stores (compacted files). For
// each split, it measures the waste: data that readers must read but don't want. `chorale split` prints the result.
package layout

import (
	"context"
	"fmt"
	"strconv"

	"chorale/compactor"
)

// The splits that are compared, in the order in which they are shown.
const (
	Fixed3    = "fixed3"
	Partition = "partition"
	Topic     = "topic"
	Adaptive  = "adaptive"
)

// Comparison holds the results for one stream. Programs read its JSON form.
type Comparison struct {
	Stream  string   `json:"stream"`
	Topics  int      `json:"topics"`
	Layouts []Layout `json:"algorithms"`
	tree    *compactor.Tree
}

// Layout holds the costs of one split.
type Layout struct {
	Name   string `json:"name"`
	Stores int    `json:"stores"`
	// The next four fields are copied from the Topics field.
	SumWaste      float64 `json:"sum_waste_bytes"`
	MaxWaste      float64 `json:"max_waste_bytes"`
	WorstRatio    float64 `json:"worst_ratio"`
	Amplification float64 `json:"byte_weighted_amplification"`
	// Topics is the cost of reading each topic once. Subtrees is the cost of reading each subtree once.
	Topics   *compactor.ReadCost `json:"topics,omitempty"`
	Subtrees *compactor.ReadCost `json:"subtrees,omitempty"`
	storeOf  []int32
}

// ParseBudget parses a number of stores. The value "fixed3" means as many stores as compactor.Fixed3 would create.
func ParseBudget(s string, t *compactor.Tree) (int, error) {
	if s == Fixed3 {
		return compactor.Fixed3(t).Stores, nil
	}
	n, err := strconv.Atoi(s)
	if err != nil || n < 1 {
		return 0, fmt.Errorf("number of stores %q: want a positive number, or %s", s, Fixed3)
	}
	return n, nil
}

// Compare runs every split algorithm on the tree. budget limits the number of stores in the adaptive split. Before each
// algorithm runs, Compare passes its name to the step callback.
func Compare(ctx context.Context, stream string, t *compactor.Tree, budget int, step func(string)) (Comparison, error) {
	c := Comparison{Stream: stream, Topics: len(t.Topics), tree: t}
	for _, a := range []struct {
		name  string
		split func() compactor.Split
	}{
		{Fixed3, func() compactor.Split { return compactor.Fixed3(t) }},
		{Partition, func() compactor.Split { return compactor.PerPartition(t) }},
		{Topic, func() compactor.Split { return compactor.PerTopic(t) }},
		{Adaptive, func() compactor.Split { return compactor.Adaptive(t, budget) }},
	} {
		if err := ctx.Err(); err != nil {
			return c, err
		}
		step(a.name)
		s := a.split()
		topics, subtrees := compactor.ReadCosts(t, s)
		c.Layouts = append(c.Layouts, Layout{
			Name:          a.name,
			Stores:        s.Stores,
			storeOf:       s.StoreOf,
			SumWaste:      topics.SumWaste,
			MaxWaste:      topics.MaxWaste,
			WorstRatio:    topics.WorstRatio,
			Amplification: topics.Amplification,
			Topics:        &topics,
			Subtrees:      &subtrees,
		})
	}
	return c, nil
}
