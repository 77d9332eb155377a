package client

import "time"

// A node gives a busy stream a large flow-control window, from a stock that all its clients share. HTTP/2 can't take a
// window back. So a publisher that has calmed down replaces its stream, which frees the window for others.

const (
	trafficPeriod = 5 * time.Second
	// A stream that sends at most quietBytes in each period gets hardly any of that stock.
	quietBytes = 16 << 10
	// A stream has calmed down if its busiest period had calmFactor times the bytes of the last one.
	calmFactor = 16
)

// traffic counts what a stream has sent.
type traffic struct {
	bytes int // in the current period
	peak  int // in the busiest one
}

// endPeriod begins the next period, and reports whether the stream has calmed down.
func (t *traffic) endPeriod() (calmed bool) {
	calmed = t.peak > quietBytes && t.bytes < t.peak/calmFactor
	t.peak, t.bytes = max(t.peak, t.bytes), 0
	return calmed
}
