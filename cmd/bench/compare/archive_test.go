package main

import "testing"

// The peers store countUpTo messages of each subtree, so together those must be each message of the history once.
func TestSubtreesDivideTheHistory(t *testing.T) {
	const subtrees = 4
	for last := range uint64(10) {
		seen := map[uint64]bool{}
		for number := range subtrees {
			s := subtree{number: number, of: subtrees}
			for n := range s.countUpTo(last) {
				seq := s.seq(n)
				if seq < 1 || seq > last || seen[seq] {
					t.Errorf("of %d messages, subtree %d has the seq %d", last, number, seq)
				}
				seen[seq] = true
			}
		}
		if len(seen) != int(last) {
			t.Errorf("the subtrees have %d of %d messages", len(seen), last)
		}
	}
}
