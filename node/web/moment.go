package web

import (
	"cmp"
	"strings"
	"time"

	"chorale/api"
)

// A moment is a point in the stream's history, given as a seq or a time. The empty api.Moment is the present end.

// setEnd parses the parameters that say where a read ends. With until, it ends at a moment. With diff, it has the
// latest values that have changed since a moment. q must already have its direction, and UntilTip for until=tip.
//
// Here, "tip" is the present end of the stream. The end of such a read can move if messages are removed meanwhile. With
// extend, the same holds for a seq in until, so that a client can resume the read.
func (x *exchange) setEnd(q *api.SubscribeRequest) (err error) {
	q.Since, err = x.moment("diff")
	if err != nil {
		return err
	}

	extend, err := x.flag("extend")
	otherStart := x.query.Has("after") || x.query.Has("last") || cmp.Or(x.query.Get("from"), "latest") != "latest"
	switch {
	case err != nil:
		return err
	case q.Backward && x.query.Has("wait"):
		return invalid("a backward read never waits for messages: leave out wait")
	case q.Since != nil && otherStart:
		return invalid("diff can't be combined with from, after or last, because it delivers the latest values: " +
			"leave out from, after and last")
	case extend && !q.UntilTip:
		q.UntilSeq, err = parseNumber("until", x.query.Get("until"), 1, unlimited)
		return err
	case !q.UntilTip:
		q.Until, err = x.moment("until")
	}

	if q.Since != nil {
		q.Until = cmp.Or(q.Until, &api.Moment{})
	}
	return err
}

// moment returns a parameter that must be tip, a seq, a time or an age. It is nil if it's missing.
func (x *exchange) moment(key string) (*api.Moment, error) {
	if !x.query.Has(key) {
		return nil, nil
	}

	text := x.query.Get(key)
	if text == "tip" {
		return &api.Moment{}, nil
	}
	if seq, err := parseNumber(key, text, 0, unlimited); err == nil {
		return api.AtSeq(seq), nil
	}
	if at, err := parseTime(text); err == nil {
		return api.AtTime(at), nil
	}
	if age := parseDuration(text); age < 0 {
		return api.AtTime(x.ago(age)), nil
	}
	return nil, invalid("%s = %.40q: want tip, a seq, a time such as 2026-01-31T09:00:00Z, or an age such as -2h or -3d",
		key, text)
}

// ago returns the time of an age, which is negative. All ages of a request count from the same instant. Otherwise
// from=-1h&until=-1h could be a swapped range.
func (x *exchange) ago(age time.Duration) time.Time {
	if x.agesFrom.IsZero() {
		x.agesFrom = x.Now()
	}
	return x.agesFrom.Add(age)
}

// parseTime parses an RFC 3339 time from a URL, whose decoding turns the + of a time zone into a space.
func parseTime(text string) (time.Time, error) {
	return time.Parse(time.RFC3339, strings.Replace(text, " ", "+", 1))
}
