package web

import (
	"errors"

	"chorale/api"
	"chorale/internal/human"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// readRequest parses the parameters that select messages.
func (x *exchange) readRequest() (q *api.SubscribeRequest, err error) {
	q = &api.SubscribeRequest{UntilTip: x.query.Get("until") == "tip"}
	if err := x.setFields(q); err != nil {
		return nil, err
	}
	if err := x.setEnd(q); err != nil {
		return nil, err
	}
	q.Slot, err = x.slot()
	if err != nil {
		return nil, err
	}

	switch {
	case x.query.Has("position"):
		for _, key := range []string{"from", "after", "last", "cluster", "epoch", "trim_version"} {
			if x.query.Has(key) {
				return nil, invalid("position can't be combined with %s: leave out one of them", key)
			}
		}
		q.Start = &api.SubscribeRequest_Position{Position: x.query.Get("position")}
	case len(q.Filters) == 0:
		return nil, invalid("missing filter: add a parameter such as filter=app/**")
	case x.query.Has("after") && x.query.Has("from"):
		return nil, invalid("both from and after are given: leave out one of them")
	case x.query.Has("last") && (x.query.Has("after") || x.query.Has("from")):
		return nil, invalid("last can't be combined with from or after: leave out one of them")
	case q.Since != nil:
		q.Start = &api.SubscribeRequest_FromLatest{FromLatest: true}
	case x.query.Has("last"):
		last, err := x.number("last", 0, unlimited)
		q.Start = &api.SubscribeRequest_FromLast{FromLast: last}
		return q, err
	case x.query.Has("after"):
		after, err := x.number("after", 0, unlimited)
		q.Start = &api.SubscribeRequest_AfterSeq{AfterSeq: after}
		return q, err
	case x.query.Has("from"):
		return q, x.setStart(q, x.query.Get("from"))
	}
	return q, nil
}

func (x *exchange) setStart(q *api.SubscribeRequest, from string) error {
	seq, seqErr := parseNumber("from", from, 1, unlimited)
	at, timeErr := x.parseTime(from, nil)
	switch {
	case from == "first":
	case from == "tip":
		q.Start = &api.SubscribeRequest_FromTip{FromTip: true}
	case from == "latest":
		q.Start = &api.SubscribeRequest_FromLatest{FromLatest: true}
	case seqErr == nil:
		q.Start = &api.SubscribeRequest_AfterSeq{AfterSeq: seq - 1}
	case timeErr == nil:
		q.Start = &api.SubscribeRequest_FromTime{FromTime: timestamppb.New(at)}
	case errors.Is(timeErr, human.ErrNoZone):
		return invalid("from = %.40q: %v", from, timeErr)
	default:
		return invalid("from = %.40q: want first, latest, tip, a seq from 1, a time such as 2026-01-31T09:00:00Z, "+
			"or an age such as -2h or -3d", from)
	}
	return nil
}
