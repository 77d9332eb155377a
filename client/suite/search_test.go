package suite

import "strings"

// search subscribes with a condition. It continues after a broken connection and from a position, and stops before a
// message that takes too much work, or that it can't judge.
func search(s *scene) {
	d := s.dial()
	read := func(where, position string, want ...event) string {
		s.t.Helper()
		return s.receive(follow(d, reading{Filter: s.all(), Where: where, Position: position, UntilTip: true}), want...)
	}
	const large = `json.total > 100 || headers.h == "é&+"`
	s.put(s.message("t", `{"total": 1}`))
	a := s.put(s.message("t", `{"total": 101}`))
	s.put(s.message("u", `{"total": null}`))
	position := read(large, "", a, event{Kind: end})

	events := follow(s.dial(), reading{Filter: s.all(), Where: large})
	s.receive(events, a)
	s.put(s.message("t", `{}`))
	read(large, position, event{Kind: end}) // the condition fails for all remaining messages, but that is no typo
	s.relay.cut()
	b := s.put(message{Topic: a.Topic, Payload: []byte{0xff}, Header: []byte("é&+")})
	s.receive(events, b)

	d = s.dial()
	read(large, position, b, event{Kind: end})
	read("", position, event{Kind: invalid})
	read("total > 100", "", event{Kind: invalid})

	// The payload of b isn't JSON.
	judge := func(onError string, want ...event) {
		s.t.Helper()
		o := reading{Filter: s.all(), Where: "json.total > 100", WhereErrors: onError, UntilTip: true}
		s.receive(follow(d, o), want...)
	}
	judge("", a, event{Kind: invalid})
	judge("skip", a, event{Kind: end})
	judge("match", a, b, event{Kind: end})

	s.put(s.message("t", strings.Repeat("1", 100_000)))
	read(`payload.matches("101|x{900}")`, "", a, event{Kind: invalid})
}
