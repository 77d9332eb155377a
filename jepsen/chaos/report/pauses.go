package report

import (
	"time"

	"chorale/jepsen/history"
)

// ClientPause says how long one client has waited.
type ClientPause struct {
	Client string
	Length time.Duration
}

// LongestPause returns the longest pause of any single client that overlaps a fault, or nil if no client has paused.
// LongestGap can't show that: if one node of three is silent, the clients of the others keep getting acknowledgements.
//
// A pause counts from the start of the fault at the earliest, and until the client continues. If faults overlap, each
// of them gets the pause.
func (r *Run) LongestPause(e *Event) (longest *ClientPause) {
	for _, p := range r.Evidence.History.Pauses {
		length := p.To - max(p.From, e.Began)
		overlaps := p.From <= e.Ended && length >= history.ShortestPause
		if overlaps && (longest == nil || length > longest.Length) {
			longest = &ClientPause{Client: p.Client, Length: length}
		}
	}
	return longest
}
