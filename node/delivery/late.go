package delivery

import "time"

// lateAfter is how long a live subscription must have waited for processors before its node reports a problem.
const lateAfter = time.Second

// lateness tells whether a subscription is late because its node lacks processors. The age of its messages can't tell
// that: they are also old if the client is slow, or has only just begun to recover.
type lateness struct {
	wasLive bool
	since   time.Time     // when the first wait began, after the subscription had last reached the end
	waited  time.Duration // for permits, since then
}

// caughtUp notes that a read has reached the end.
func (l *lateness) caughtUp() { *l = lateness{wasLive: true} }

// addWait counts a wait for a permit, and reports whether the subscription is late. It must have spent most of its time
// waiting, because the short waits of a client that is behind for hours add up, too.
func (l *lateness) addWait(began, ended time.Time) (late bool) {
	if l.since.IsZero() {
		l.since = began
	}
	l.waited += ended.Sub(began)
	return l.wasLive && l.waited >= lateAfter && l.waited > ended.Sub(l.since)/2
}
