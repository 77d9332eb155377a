package subscription

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"chorale/node/status/failure"
	"chorale/raftfsm"
)

// This file refuses the ranges that nobody can have meant. Each of them would otherwise deliver nothing, or wait for
// ever, without an error. The checks are on the node, so that they hold for all clients.

// tipMargin is how far an end may be in the past if the read starts at the tip. A client that ends at its own "now" may
// have a slow clock, or may have waited for a node.
const tipMargin = time.Minute

// checkOrder refuses a range whose start is after its end.
//
// A start directly after the end is an empty range, and no mistake. A job that has read up to seq 7 continues from 8,
// and its next end is 7 again if nothing was published. The same holds for a time and the next microsecond.
//
// A seq and a time aren't compared, because the caller can't know their order. A subscriber that resumes hasn't chosen
// its start, so that may be anywhere.
func (q Request) checkOrder() error {
	if q.Resumes {
		return nil
	}

	endSeq, endsAtSeq := q.Until, q.Until > 0
	if q.End != nil && q.End.Seq != nil {
		endSeq, endsAtSeq = *q.End.Seq, true
	}
	continues := q.Cluster != raftfsm.ClusterID{} // a reader that has no position says so with the cluster's ID
	if endsAtSeq && q.After > endSeq && !continues {
		return fmt.Errorf("%w: the start (seq %d) is after the end (seq %d): swap them%s",
			failure.ErrInvalid, q.After+1, endSeq, backwardHint)
	}

	end, endsAtTime := q.End.microsecond()
	if !endsAtTime {
		return nil
	}
	since, sinceTime := q.Since.microsecond()
	startsAtTip := q.FromTip || (q.Since != nil && *q.Since == Moment{})

	var start string
	switch {
	case q.FromTime > 0 && q.FromTime > timeAfter(end):
		start = formatTime(time.Unix(0, q.FromTime))
	case sinceTime && since.After(end): // a diff excludes its first moment, so it needs no extra microsecond
		start = formatTime(since)
	case startsAtTip && end.Before(q.Now.Add(-tipMargin)):
		start = "now"
	default:
		return nil
	}

	hint := backwardHint
	if mayBeDate(end) { // as in "from Monday 09:00 until Monday"
		hint = ", or end a day later, because a date means 00:00"
	}
	return fmt.Errorf("%w: the start (%s) is after the end (%s): swap them%s",
		failure.ErrInvalid, start, formatTime(*q.End.Time), hint)
}

const backwardHint = ". The start is always the older point, also in a backward read"

// microsecond returns the time of a moment as nodes compare it. It reports false if m is nil or has no time.
func (m *Moment) microsecond() (time.Time, bool) {
	if m == nil || m.Time == nil {
		return time.Time{}, false
	}
	return m.Time.Truncate(time.Microsecond), true
}

// mayBeDate reports whether t is 00:00 in some time zone. All zones differ from UTC by whole quarters of an hour. The
// whole first millisecond counts, because the TypeScript client sends an end as the last microsecond of its Date.
func mayBeDate(t time.Time) bool { return t.Sub(t.Truncate(15*time.Minute)) < time.Millisecond }

// checkSameDate refuses a range that has the same date at both ends. Its caller wants the whole day, but a date means
// 00:00. q.Until must be resolved, and streamEnd is the result of Stream.endOf.
//
// A message can be stored at exactly 00:00, and a read from its time until its time must work. So a range with a
// message isn't refused, unless it is a whole millisecond, as from the TypeScript client. A busy stream has a message
// in each millisecond, and the caller would get those few instead of the day.
func (st *Stream) checkSameDate(ctx context.Context, q Request, streamEnd uint64) error {
	start, startsAtTime := q.Since.microsecond()
	before := start // the last time before the range; a diff excludes its first moment
	if q.FromTime > 0 {
		start, startsAtTime = time.Unix(0, q.FromTime), true
		before = start.Add(-time.Microsecond)
	}
	end, endsAtTime := q.End.microsecond()

	sameDate := startsAtTime && endsAtTime && mayBeDate(end) && start.Equal(end.Truncate(time.Millisecond))
	if !sameDate {
		return nil
	}

	// Like q.Until, take the highest seq. Otherwise removed messages around 00:00 would seem to be in the range.
	_, after, err := st.seqsOf(ctx, q, &Moment{Time: &before}, streamEnd)
	isMillisecond := end.Sub(start) == time.Millisecond-time.Microsecond
	if isTimeOfMessage := after < q.Until && !isMillisecond; err != nil || isTimeOfMessage {
		return err
	}
	return fmt.Errorf("%w: the range starts and ends at %s. A date means 00:00: "+
		"to read the whole day, end at the next day, %s",
		failure.ErrInvalid, formatTime(start), formatTime(start.Add(24*time.Hour)))
}

// unixTimeMargin is how far in the future a Unix time may be for refuseTimeAsSeq. Larger numbers, such as 2^31-1,
// more likely mean "no end".
const unixTimeMargin = 366 * 24 * time.Hour

// refuseTimeAsSeq returns a *BeyondEndError for a seq that was meant as a time. A subscription waits for a seq that is
// beyond the end of the stream, and would wait for this one for ever. The number alone proves nothing, because a stream
// can have that many messages. This node may lag, so the leader has the last word.
func (st *Stream) refuseTimeAsSeq(ctx context.Context, seq uint64, now time.Time) error {
	if !isFarAhead(seq, st.state.End()) {
		return nil
	}
	t, isUnixTime := asUnixTime(seq)
	if isRecent := isUnixTime && t.Before(now.Add(unixTimeMargin)); !isRecent && !looksLikeDate(seq) {
		return nil
	}

	end, err := st.node.ClusterEnd(ctx)
	if err == nil && isFarAhead(seq, end) {
		return &BeyondEndError{After: seq, End: end, moment: true}
	}
	return err
}

// isFarAhead reports whether a stream that ends at a seq lacks more than a tenth of the way to another seq, or more
// than 100 million messages. So 20270102 is far ahead of 18 million, but not of 19 million.
func isFarAhead(seq, end uint64) bool { return seq > end && seq-end > min(seq/10, 100_000_000) }

// looksLikeTime reports whether n can be read as a Unix time or as a date.
func looksLikeTime(n uint64) bool {
	_, isUnixTime := asUnixTime(n)
	return isUnixTime || looksLikeDate(n)
}

// asUnixTime reads n as s, ms, µs or ns since 1970. It reports whether that gives a time between 2017 and 2096.
func asUnixTime(n uint64) (time.Time, bool) {
	for n >= 4e9 {
		n /= 1000
	}
	return time.Unix(int64(n), 0), n >= 1.5e9
}

// looksLikeDate reports whether n has the digits of a date in this century, such as 20270102. The hour, the minute and
// the second may follow.
func looksLikeDate(n uint64) bool {
	const layout = "20060102150405"
	digits := strconv.FormatUint(n, 10)
	if len(digits) < len("20060102") || len(digits) > len(layout) || len(digits)%2 != 0 {
		return false
	}

	t, err := time.Parse(layout[:len(digits)], digits)
	return err == nil && t.Year()/100 == 20
}
