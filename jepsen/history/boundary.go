package history

import "time"

// Boundary is the seq that a node has found for the start or the end of a read at a time. It says that the messages up
// to Seq have a time before Time, and that no later message has one or will ever get one.
type Boundary struct {
	Time int64  `json:"time"` // ns since 1970 UTC
	Seq  uint64 `json:"seq"`
}

// Window records that a read from one time until another has covered the seqs (after, last]. Both times are inclusive,
// and count in whole microseconds.
func (r *Recorder) Window(from, until time.Time, after, last uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.h.WrongClock == nil {
		r.h.Boundaries = append(r.h.Boundaries,
			Boundary{Time: from.Truncate(time.Microsecond).UnixNano(), Seq: after},
			Boundary{Time: until.Truncate(time.Microsecond).Add(time.Microsecond).UnixNano(), Seq: last})
	}
}

// WrongClock must be called before a clock is set so far off that the cluster's time may go back. Boundaries promise
// nothing from then on. That includes a single clock, because a node that has just started may be unable to compare it.
func (r *Recorder) WrongClock() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.h.WrongClock != nil {
		return
	}

	var acknowledged uint64
	for _, a := range r.h.Attempts {
		if a.Acknowledged() {
			acknowledged = max(acknowledged, a.Seq)
		}
	}
	r.h.WrongClock = &acknowledged
}
