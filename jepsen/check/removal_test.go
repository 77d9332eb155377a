package check

import (
	"slices"
	"testing"

	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// deletedStream has messages of a/x and a/y, the deletion of a/x, and another message of a/y.
func deletedStream() []history.Message {
	var s model.State
	publish := func(topic string) {
		s.Step(model.Clock{}, history.AtomicBatch{Messages: []history.Draft{{Topic: topic, Body: []byte{0, 'p'}}}})
	}
	publish("a/x")
	publish("a/y")
	s.Delete(model.Request{Filters: []string{"*/x"}, AsOf: 2})
	publish("a/y")
	return s.Stream
}

func TestEvents(t *testing.T) {
	stream := deletedStream()
	for _, c := range []struct {
		what, want string
		change     func(*history.Read)
	}{
		{"nothing", "", func(*history.Read) {}},
		{"no event", "wrong-event", func(r *history.Read) { r.Events = nil }},
		{"twice", "wrong-event", func(r *history.Read) { r.Events = slices.Repeat(r.Events, 2) }},
		{"too early", "wrong-event", func(r *history.Read) { r.Events[0].Follows = 0 }},
		{"not narrowed", "wrong-event", func(r *history.Read) { r.Events[0].Filter = "*/x" }},
		{"inexact", "wrong-event", func(r *history.Read) { r.Events[0].Exact = false }},
		{"a stop", "false-gap", func(r *history.Read) { r.Stopped = &history.Expired{Topic: "a/x", Last: 1} }},
		{"missing before the deletion", "wrong-read", func(r *history.Read) { r.Horizon = 2 }},
		{"delivered after the deletion", "wrong-read", func(r *history.Read) {
			r.Shared, r.Messages, r.Events[0].Follows = 3, selectAll(stream, "a/*"), 2
		}},
	} {
		r := history.Read{
			Filters: []string{"a/*"}, To: 4, Horizon: 4, Ended: true, Listens: true, Messages: selectAll(stream, "a/y"),
			Events: []history.Event{{Seq: 3, Filter: "a/x", Exact: true, Follows: 1}},
		}
		c.change(&r)
		if found := Reads([]history.Read{r}, stream); append(found, Finding{})[0].Check != c.want {
			t.Errorf("%s: got %v, want %q", c.what, found, c.want)
		}
	}
}

func TestLooks(t *testing.T) {
	stream := deletedStream()
	for i, c := range []struct {
		want string
		look history.Look
	}{
		{"", history.Look{Until: 3, Messages: stream[1:2]}},
		{"wrong-read", history.Look{Until: 3}},
		{"wrong-read", history.Look{Until: 3, Messages: stream[:2]}},
		{"wrong-read", history.Look{Until: 4, Messages: stream[1:2]}},
		{"false-gap", history.Look{Until: 3, Stopped: &history.Expired{Topic: "a/x", Last: 1}}},
	} {
		c.look.Kind, c.look.Filters = history.Values, []string{"**"}
		if found := Looks([]history.Look{c.look}, stream); append(found, Finding{})[0].Check != c.want {
			t.Errorf("look %d: got %v, want %q", i, found, c.want)
		}
	}
}

// TestMet checks that a search only meets a deletion that has taken a message from it.
func TestMet(t *testing.T) {
	stream := deletedStream()
	for got, want := range map[string][]Pair{"a/*": nil, "a/y": {"deletion+search"}} {
		h := &history.History{Work: new(history.Work), Reads: []history.Read{
			{Filters: []string{"**"}, To: 4, Search: "p", Messages: selectAll(stream, got)},
		}}
		if met := Met(Run{History: h, Stream: stream}, Run{}, history.Mirror{}, nil); !slices.Equal(met, want) {
			t.Errorf("the search got %s: %v have met, want %v", got, met, want)
		}
	}
}
