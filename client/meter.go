package client

import (
	"time"

	"chorale/api"
)

const (
	// A sample lasts for a random time between these.
	sampleMin = time.Second
	sampleMax = 3 * time.Second
	// Beyond a load of smallCrowd, the samples get longer in proportion. A search follows each sample, and can cost a TLS
	// handshake. The recoveries of one node then make about 25 searches per second, however many they are.
	smallCrowd = 50
	// sampleOvertime is how long a sample waits for a frame with messages, after its time is over.
	sampleOvertime = 30 * time.Second
	// minStallsLeft is how many times as long as its longest stall the rest of a recovery must take, for a move to pay.
	// In a stall, the node sends nothing or only keep-alives, while it loads messages from its disk or the object store. A
	// move drops those messages, and the new node stalls to load them again. For example, after a stall of 4 s, a recovery
	// with 30 s left stays where it is.
	minStallsLeft = 10
)

// meter finds out whether a stream is behind, and how fast it catches up. It measures one sample after the other.
//
// A node that waits for its disk sends in bursts. So a sample begins and ends at a frame with messages, and then covers
// at least one whole burst and its pause. If no such frame comes, any frame ends it after sampleOvertime.
type meter struct {
	behind bool   // the result of the last sample
	load   uint64 // of the stream's node; 0 if unknown

	began  time.Time     // zero if no sample is being taken
	length time.Duration // the least; 0 while the first sample waits for its beginning
	from   uint64        // the position at the beginning
	waited time.Duration // for the node, and not for the program

	position     uint64
	advanced     time.Time // when the stream has reached that position
	longestStall time.Duration
}

// addWait notes how long the stream has waited for its next frame.
func (m *meter) addWait(d time.Duration) {
	m.waited += d
	m.longestStall = max(m.longestStall, d)
}

// measure notes a frame that has brought the stream to position, on its way to end. At the end of a sample, it reports
// whether a faster node would help, and returns the pace in seqs per second.
func (m *meter) measure(frame *api.Frame, position, end uint64) (pace float64, moveCanPay bool) {
	if position >= end || frame.Throttled != "" { // no node would be faster than a quota
		*m = meter{behind: position < end, load: m.load}
		return 0, false
	}

	if m.began.IsZero() {
		m.begin(position, 0)
	}
	if m.advanced.IsZero() || position > m.position {
		m.position, m.advanced = position, time.Now()
	}
	m.longestStall = max(m.longestStall, time.Since(m.advanced))

	taken := time.Since(m.began)
	isComplete := taken >= m.length && frame.HasMessages()
	isOverdue := taken >= m.length+sampleOvertime
	if !isComplete && !isOverdue {
		return 0, false
	}

	if m.length > 0 || isOverdue {
		passed, left := position-m.from, end-position
		pace = float64(passed) / taken.Seconds()
		m.behind = left >= passed // the rest takes at least as long as the sample has

		waitsForNode := m.waited > taken/2
		outlastsStalls := float64(left) >= pace*m.longestStall.Seconds()*minStallsLeft
		moveCanPay = m.behind && waitsForNode && outlastsStalls
	}

	m.begin(position, between(sampleMin, sampleMax)*time.Duration(max(m.load, smallCrowd))/smallCrowd)
	return pace, moveCanPay
}

func (m *meter) begin(position uint64, length time.Duration) {
	m.began, m.length, m.from, m.waited = time.Now(), length, position, 0
}
