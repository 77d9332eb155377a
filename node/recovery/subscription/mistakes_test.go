package subscription

import (
	"errors"
	"math"
	"strings"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/node/status/failure"
)

var newYear = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

func atTime(t time.Time) *Moment { return &Moment{Time: &t} }

func between(from, until time.Time) Request {
	return Request{FromTime: from.UnixNano(), End: atTime(until)}
}

func diff(since, until *Moment) Request { return Request{FromLatest: true, Since: since, End: until} }

// wantHint checks that a request is refused with a hint. If the hint is empty, the request must open.
func (f *follower) wantHint(name string, q Request, hint string) {
	f.t.Helper()
	_, err := f.try(q)
	refused := errors.Is(err, failure.ErrInvalid) && strings.Contains(err.Error(), hint)
	if (hint == "" && err != nil) || (hint != "" && !refused) {
		f.t.Errorf("%s: got the error %v, want %q", name, err, hint)
	}
}

func TestSwappedRange(t *testing.T) {
	f := newFollower(t)
	f.clock.Time = newYear.UnixNano()
	f.publish(1, "a/x", "a/x", "a/x", "a/x")
	now := newYear.Add(4 * time.Second)
	past := newYear.Add(-100 * time.Second)

	for name, q := range map[string]Request{
		"seqs":                      {After: 3, End: atSeq(2)},
		"until seq 0":               {After: 1, End: atSeq(0)},
		"seqs with a movable end":   {After: 3, Until: 2},
		"times":                     between(now, past),
		"times, by 2 µs":            between(past.Add(2*time.Microsecond), past.Add(999)),
		"from the tip to the past":  {FromTip: true, End: atTime(past)},
		"diff without any messages": diff(atTime(past.Add(time.Microsecond)), atTime(past)),
		"diff from the tip":         diff(&Moment{}, atTime(past)),
	} {
		f.wantHint(name, q, "swap them")
	}
	f.wantHint("from 09:00 until the same date", between(newYear.Add(9*time.Hour), newYear), "a date means 00:00")

	for name, q := range map[string]Request{
		"next seq":                {After: 2, End: atSeq(2)},
		"next microsecond":        between(past.Add(time.Microsecond), past),
		"position after a seq":    {After: 3, End: atSeq(1), Cluster: testCluster},
		"position without an ID":  {After: 3, End: atSeq(1), Resumes: true},
		"a seq and a time":        {After: 3, End: atTime(past)},
		"a time and a seq":        {FromTime: now.UnixNano(), End: atSeq(1)},
		"the future and the tip":  {FromTime: now.Add(time.Hour).UnixNano(), End: &Moment{}},
		"the tip and a slow now":  {FromTip: true, End: atTime(now.Add(-10 * time.Second))},
		"the tip and a seq":       {FromTip: true, End: atSeq(1)},
		"diff within one instant": diff(atTime(past.Add(999)), atTime(past)),
	} {
		s, err := f.try(q)
		if err != nil || len(f.read(s)) > 0 {
			t.Errorf("%s: want an empty read, got the error %v", name, err)
		}
	}
}

func TestSameDateAtBothEnds(t *testing.T) {
	f := newFollower(t)
	f.clock.Time = newYear.Add(-2 * time.Second).UnixNano()
	f.publish(1, "a/x", "a/x", "a/x") // the second one at midnight
	f.clock.Time += int64(72 * time.Hour)

	for _, offset := range []time.Duration{0, -8 * time.Hour, 5*time.Hour + 45*time.Minute} {
		day := time.Date(2027, 1, 2, 0, 0, 0, 0, time.FixedZone("", int(offset.Seconds())))
		next := formatTime(day.AddDate(0, 0, 1))
		f.wantHint("read", between(day, day), next)
		f.wantHint("read with milliseconds", between(day, day.Add(999*time.Microsecond)), next)
		f.wantHint("diff", diff(atTime(day), atTime(day)), next)

		f.wantHint("whole day", between(day, day.AddDate(0, 0, 1)), "")
		f.wantHint("other instant", between(day.Add(time.Minute), day.Add(time.Minute)), "")
	}

	// A time that was copied from a message can be a midnight.
	must.Equal(t, f.read(f.open(between(newYear, newYear))), []uint64{2})
	// A busy stream has a message in each millisecond, so that doesn't show that the time is from a message.
	f.wantHint("busy millisecond", between(newYear, newYear.Add(999*time.Microsecond)), "A date means 00:00")
}

func TestTimeIsNoSeq(t *testing.T) {
	f := newFollower(t)
	f.clock.Time = newYear.UnixNano()
	f.publish(1, "a/x")

	for _, number := range []int64{
		20270101, 20270102, 20991231, 2027010212, 202701021200, 20270102120000,
		newYear.Unix(), newYear.UnixMilli(), newYear.UnixMicro(), newYear.UnixNano(),
	} {
		n := uint64(number)
		for _, q := range []Request{
			{End: atSeq(n)}, {Until: n}, {After: n}, {After: n - 1},
			{FromLatest: true, End: atSeq(n)}, diff(atSeq(n), &Moment{}),
		} {
			if _, err := f.try(q); err == nil || !strings.Contains(err.Error(), "not a Unix time or a date") {
				t.Errorf("%+v with %d: got %v", q, n, err)
			}
		}
	}

	// A subscription waits for an ordinary seq, and for the numbers that programs use for "no end".
	for _, n := range []uint64{
		1000, 20_000_000, 20271301, 99999999, 2e9, 1e12, math.MaxInt32, math.MaxUint32, 1<<53 - 1, math.MaxInt64,
		math.MaxUint64,
	} {
		f.open(Request{End: atSeq(n)})
	}
}

func TestSeqNearTheEndIsNoTime(t *testing.T) {
	for _, c := range []struct {
		seq, end uint64
		want     bool
	}{
		{20270102, 0, true}, {20270102, 10_000_000, true},
		{20270102, 19_000_000, false}, {20270102, 20270102, false}, {20270102, 1 << 40, false},
		{1_800_000_000, 1_000_000_000, true}, {1_800_000_000, 1_750_000_000, false},
	} {
		if got := isFarAhead(c.seq, c.end); got != c.want {
			t.Errorf("seq %d in a stream that ends at %d: got %v", c.seq, c.end, got)
		}
	}
}
