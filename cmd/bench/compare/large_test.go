package main

import "testing"

func TestDeskCheckNoticesEachMistake(t *testing.T) {
	stream := newDeskStream()
	topic, payload := stream.message(nil, 1)
	nextTopic, nextPayload := stream.message(nil, 1+desks)

	for _, c := range []struct {
		name    string
		seq     uint64
		topic   string
		payload []byte
		right   bool
	}{
		{"the next message", 1 + desks, nextTopic, nextPayload, true},
		{"a repeated message", 1, topic, payload, false},
		{"a wrong seq", 2, nextTopic, nextPayload, false},
		{"a wrong topic", 1 + desks, topic, nextPayload, false},
		{"a wrong payload", 1 + desks, nextTopic, payload, false},
	} {
		check := &deskCheck{stream: stream}
		if err := check.next(1, topic, payload); err != nil {
			t.Fatal(err)
		}
		if err := check.next(c.seq, c.topic, c.payload); (err == nil) != c.right {
			t.Errorf("%s: got the error %v", c.name, err)
		}
	}
}
