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

// TestLookAtReusedName checks when a look may stop at a gap although it has lost nothing. A topic has the message 1, is
// deleted at seq 2, and then gets the messages 3 and 4.
func TestLookAtReusedName(t *testing.T) {
	for _, c := range []struct {
		what    string
		kind    history.LookKind
		until   uint64
		trimmed bool // retention has passed the deleted message
		want    string
	}{
		{"the topic goes on after the end", history.Forward, 3, true, ""},
		{"a page may end within the topic", history.Backward, 4, true, ""},
		{"the look reaches the topic's end", history.Forward, 4, true, "false-gap"},
		{"no retention", history.Forward, 3, false, "false-gap"},
		{"no retention, backward", history.Backward, 4, false, "false-gap"},
	} {
		var s model.State
		batch := history.AtomicBatch{Messages: []history.Draft{{Topic: "a/x", Body: []byte{0, 'p'}}}}
		s.Step(model.Clock{}, batch)
		s.Delete(model.Request{Filters: []string{"a/x"}, AsOf: 1})
		s.Step(model.Clock{}, batch)
		s.Step(model.Clock{}, batch)
		if c.trimmed {
			s.Before(3, []string{"a/x"}, s.Expire)
		}

		look := history.Look{
			Kind: c.kind, Filters: []string{"a/x"}, Until: c.until, Horizon: 4,
			Stopped: &history.Expired{Topic: "a/x", Last: 2, Forgotten: true},
		}
		if found := Looks([]history.Look{look}, s.Stream); append(found, Finding{})[0].Check != c.want {
			t.Errorf("%s: got %v, want %q", c.what, found, c.want)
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
