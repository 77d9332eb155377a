package compactor

import "chorale/internal/topic"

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
