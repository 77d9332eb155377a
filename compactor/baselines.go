package compactor

import (
	"math"

	"chorale/topic"
)

// These simpler splits are baselines to compare Adaptive with, in `chorale split` and in tests.

// Fixed3 puts topics into the same store if they share their first three levels.
func Fixed3(t *Tree) Split {
	return keyed(t, func(name string) string { return topic.Head(name, 3) })
}

// PerPartition gives each topic partition a store.
func PerPartition(t *Tree) Split { return keyed(t, topic.Partition) }

// PerTopic gives each topic a store.
func PerTopic(t *Tree) Split {
	s := Split{Stores: len(t.Topics), StoreOf: make([]int32, len(t.Topics))}
	for i := range s.StoreOf {
		s.StoreOf[i] = int32(i)
	}
	return s
}

// keyed puts topics into the same store if they have the same key.
func keyed(t *Tree, key func(string) string) Split {
	numbers := make(map[string]int32)
	s := Split{StoreOf: make([]int32, len(t.Topics))}
	for i, v := range t.Topics {
		k := key(v.Topic)
		n, ok := numbers[k]
		if !ok {
			n = int32(len(numbers))
			numbers[k] = n
		}
		s.StoreOf[i] = n
	}
	s.Stores = len(numbers)
	return s
}

// LowerBound returns a lower bound on the waste of single-topic readers, for the given number of stores. It ignores readers
// of subtrees, which makes the problem simple enough to find the optimal grouping for any price per store. Each such
// grouping gives a bound (Lagrangian relaxation). LowerBound searches over the prices and returns the highest bound.
func LowerBound(t *Tree, stores int) float64 {
	topics := make([]bundle, len(t.Topics))
	next := make([]int32, len(t.Topics))
	var p leastWeight
	best := 0.0
	lo, hi := 0.0, math.Log(math.MaxFloat64)/4
	for range 64 {
		logPrice := lo + (hi-lo)/2
		price := math.Exp(logPrice)
		for i, v := range t.Topics {
			topics[i] = bundle{readers: 1, bytes: float64(v.Bytes), head: int32(i), tail: int32(i)}
		}
		groups := p.solve(topics, price, next)
		waste := 0.0
		for _, g := range groups {
			waste += float64((g.readers - 1) * g.bytes)
		}
		best = max(best, waste+float64(price*float64(len(groups)-stores)))
		if len(groups) > stores {
			lo = logPrice
		} else {
			hi = logPrice
		}
	}
	return best
}
