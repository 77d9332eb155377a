package web

import (
	"cmp"
	"errors"

	"chorale/api"
	"chorale/internal/human"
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
	switch at, err := x.parseTime(text, nil); {
	case err == nil:
		return api.AtTime(at), nil
	case errors.Is(err, human.ErrNoZone):
		return nil, invalid("%s = %.40q: %v", key, text, err)
	}
	return nil, invalid("%s = %.40q: want tip, a seq, a time such as 2026-01-31T09:00:00Z, or an age such as -2h or -3d",
		key, text)
}
