package compactor

// A narrow reader needs about one disk read per sorted run, and the merges that are due leave up to FanOut-1 runs in
// each tier. A cluster with time to spare merges further. This file chooses these optional merges.
//
// The rule: neighbouring runs are merged if none of them has half of their messages. It is the size ratio of RocksDB's
// universal compaction. For example, in millions of messages:
//
//	8 8 8 8 8     become 40
//	40 3 1 1      stay, although these are four runs
//	40 3 1 1 1    become 40 3 3
//	40 3 3 1      become 40 7
//
// Each merge more than doubles the run that a message is in. So between a run of 1 million and a top tier that begins
// at 50 million, a message is written at most six more times. TestSteadyStream shows that the average is below four.
// For the same reason, the number of runs below the top tier grows only with the logarithm of their messages.

// ChooseOptional returns a merge that isn't due, but is worth its cost if the nodes have nothing else to do. It takes
// as many runs as it can, so that they aren't written again by the next one.
func ChooseOptional(ranges []Range, s Settings) (task Task, found bool) {
	settled := Settled(ranges, s)
	mayMerge := func(i int) bool {
		// The newest segments are still in the tip, so nobody reads them.
		return i < len(ranges) && ranges[i].Tier > 0 && !ranges[i].waits() && !settled[i]
	}

	for from := 0; from < len(ranges) && !found; from++ {
		sum, largest := ranges[from], ranges[from].Messages
		for next := from + 1; mayMerge(from) && mayMerge(next) && s.joins(sum, ranges[next]); next++ {
			sum = sum.plus(ranges[next])
			largest = max(largest, ranges[next].Messages)
			if 2*largest < sum.Messages {
				task, found = Task{from, next + 1, s.stores(sum.Bytes)}, true
			}
		}
	}
	return task, found
}
