package main

import (
	"testing"
	"time"

	drill "chorale/cmd/bench/crowd"
)

// TestBusyTally has a client of the odd messages among nine.
func TestBusyTally(t *testing.T) {
	s := drill.Stream{Shape: drill.Shape{Rate: 1, Subtrees: 2}, Size: drill.MinSize}
	for name, c := range map[string]struct {
		messages       []int
		mayLose, fails bool
		delivered      int64
	}{
		"complete":      {messages: []int{1, 3, 5, 7}, delivered: 4},
		"allowed gap":   {messages: []int{1, 7}, mayLose: true, delivered: 2},
		"forbidden gap": {messages: []int{1, 7}, fails: true, delivered: 1},
		"repeat":        {messages: []int{1, 1}, mayLose: true, fails: true, delivered: 1},
		"other subtree": {messages: []int{1, 6}, mayLose: true, fails: true, delivered: 1},
	} {
		tally := &busyTally{stream: s, messages: 9, mayLose: c.mayLose, delays: newLatencies()}
		tally.begin.Store(new(time.Now()))

		var failure error
		receive := tally.addClient(1, func(err error) { failure = err })
		for _, n := range c.messages {
			receive(s.AppendPayload(nil, n))
		}

		if got := tally.received.Load(); got != c.delivered || tally.wanted != 4 || (failure != nil) != c.fails {
			t.Errorf("%s: delivered %d of %d, with the error %v", name, got, tally.wanted, failure)
		}
	}
}
