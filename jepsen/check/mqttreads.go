package check

import (
	"math"
	"slices"

	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// This file checks what MQTT clients have received. An MQTT delivery has no seq, so the checkers find it in the stream
// by its topic and payload. A connection's marker is a message that it publishes to itself, to see where its retained
// messages end. Its horizon is a seq that no node had passed when the marker came.

// deliveries checks that each session gets the matching messages without a gap, in the order of the stream. It must
// start no later than with the first message that was sent after its SUBACK. Only QoS 1 messages may come again, and
// only deleted ones may be missing.
func (t *traffic) deliveries() []Finding {
	f := findings{name: "mqtt-delivery"}
	persistent := map[string]*subscriber{} // by client
	for i, c := range t.Connections {
		s := persistent[c.Client]
		if s == nil || !c.Persistent {
			s = new(subscriber)
			persistent[c.Client] = s
		}
		if c.Subscription.Invoke != 0 {
			s.subscribe(c.Subscription, t.stream)
		}

		for _, d := range c.Deliveries {
			if d.Retained || s.failed {
				continue
			}
			if problem, m := s.deliver(d); problem != "" {
				s.failed = true
				f.add("connection %d of %s on %s got %q of %s, "+problem+": seq %d, %q",
					i, c.Client, c.Node, d.Payload, d.Topic, m.seq, m.payload)
			}
		}
	}
	return f.list
}

// subscriber follows the deliveries of one session.
type subscriber struct {
	qos      byte
	matching []stored
	due      int // index in matching: the session must get this message and all later ones
	// next has the indexes in matching that can follow the newest delivered message, in ascending order. A message with
	// QoS 1 can be stored several times, and a delivery doesn't say which copy it is.
	next   []int
	copies map[history.Delivery][]int // indexes in matching
	got    map[history.Delivery]stored
	failed bool // later findings would follow from the first one
}

func (s *subscriber) subscribe(to history.Subscription, stream []stored) {
	if s.got == nil {
		s.qos = to.QoS
		s.matching = matching(stream, to.Filters)
		s.next = []int{0}
		s.got = map[history.Delivery]stored{}
		s.copies = map[history.Delivery][]int{}
		for i, m := range s.matching {
			d := history.Delivery{Topic: m.topic, Payload: m.payload}
			s.copies[d] = append(s.copies[d], i)
		}
	}

	s.due = slices.IndexFunc(s.matching, func(m stored) bool {
		return to.Return != 0 && m.origin != nil && m.origin.Sends[0].At > to.Return
	})
	if s.due < 0 {
		s.due = len(s.matching)
	}
}

// deliver returns what is wrong with a delivery, or "". The problem refers to the message that deliver returns.
func (s *subscriber) deliver(d history.Delivery) (problem string, about stored) {
	// Below QoS 2, the delivery may be a repetition, which leaves the session where it was.
	var next []int
	first, again := s.got[d]
	if again && (s.qos < 2 || first.origin == nil || first.origin.QoS < 2) {
		next = slices.Clone(s.next)
	}

	problem = "which isn't in the stream after its newest message"
	if len(s.next) > 0 && s.next[0] > 0 {
		about = s.matching[s.next[0]-1]
	}
	for _, at := range s.copies[d] {
		for _, from := range s.next {
			if from > at {
				break
			}
			if m, ok := s.missed(from, at); ok {
				problem, about = "but missed an earlier message", m
			} else {
				s.got[d] = s.matching[at]
				next = append(next, at+1)
			}
		}
	}

	switch {
	case len(next) == 0 && again:
		return "although it already had it with QoS 2", first
	case len(next) == 0:
		return problem, about
	}

	slices.Sort(next)
	s.next = slices.Compact(next)
	return "", stored{}
}

// missed returns the first message of s.matching[from:to] that the session must get.
func (s *subscriber) missed(from, to int) (_ stored, ok bool) {
	for _, m := range s.matching[min(max(from, s.due), to):to] {
		if !m.Removed() {
			return m, true
		}
	}
	return stored{}, false
}

func matching(stream []stored, filters []string) (out []stored) {
	for _, m := range stream {
		if model.Match(filters, m.topic) {
			out = append(out, m)
		}
	}
	return out
}

// retained checks the retained messages that clean sessions got for their SUBSCRIBE. For each topic, they must show a
// state that is as new as all earlier acknowledgements, and the live messages must continue from it without a gap.
func (t *traffic) retained() []Finding {
	f := findings{name: "mqtt-retained"}
	for i, c := range t.Connections {
		end := t.seqs[c.Marker]
		if c.Marker == "" || len(end) == 0 {
			continue
		}

		var topics []string
		stream, got, live := map[string][]stored{}, map[string]string{}, map[string]int{} // by topic
		for _, m := range matching(t.stream, c.Subscription.Filters) {
			if m.seq <= end[0] {
				stream[m.topic] = append(stream[m.topic], m)
				if len(stream[m.topic]) == 1 {
					topics = append(topics, m.topic)
				}
			}
		}

		for _, d := range c.Deliveries {
			switch {
			case !d.Retained:
				live[d.Topic]++
			case got[d.Topic] != "" || d.Payload == "" || stream[d.Topic] == nil:
				f.add("connection %d on %s got the extra retained message %q of %s", i, c.Node, d.Payload, d.Topic)
			default:
				got[d.Topic] = d.Payload
			}
		}

		for _, topic := range topics {
			if want := t.states(stream[topic], live[topic], c); !slices.Contains(want, got[topic]) {
				f.add("connection %d on %s got the retained message %q of %s, want one of %q", i, c.Node, got[topic], topic, want)
			}
		}
	}
	return f.list
}

// states returns the retained payloads that a topic may have had for a connection, with "" for none. The connection got
// the last messages of the topic live, unless they were removed.
func (t *traffic) states(topic []stored, live int, c history.Connection) []string {
	var known uint64 // the newest seq that was acknowledged before the SUBSCRIBE
	for _, m := range t.stream {
		// Only the first copy of a message is sure to precede its acknowledgement.
		if p := m.origin; p != nil && p.Return != 0 && p.Return < c.Subscription.Invoke && t.seqs[m.payload][0] == m.seq {
			known = m.seq
		}
	}

	for _, m := range slices.Backward(topic) {
		if !m.By(c.Horizon).Removed() {
			live--
		}
		if live < 0 {
			known = max(known, m.seq)
			break
		}
	}

	allowed := []string{""}
	for _, m := range topic {
		if !m.retains() {
			continue
		}
		if m.seq <= known {
			allowed = nil
		}

		deleted := t.deletionAfter(m)
		if deleted > known {
			allowed = append(allowed, m.payload)
		}
		// Postponed means that the node may have let the marker go ahead of the retained messages.
		if deleted <= c.Horizon || c.Postponed || t.overtaken(m, c.Horizon) {
			allowed = append(allowed, "")
		}
	}
	return allowed
}

// overtaken reports whether a client has replaced a retained message, and its last copy was removed between then and
// the horizon. A subscription that was still waiting for that copy gets only the new message, as a live one.
func (t *traffic) overtaken(m stored, horizon uint64) bool {
	i := slices.IndexFunc(t.stream, func(o stored) bool { return o.seq > m.seq && o.topic == m.topic && o.retains() })
	if i < 0 {
		return false
	}

	next := t.stream[i].seq
	copies := model.Select(t.copies, []string{history.RetainedPrefix + m.topic}, m.seq, next)
	if len(copies) == 0 {
		return false
	}

	last := copies[len(copies)-1]
	return !last.By(next).Removed() && last.By(horizon).Removed()
}

// deletionAfter returns the seq of the next deletion that matches the topic of a message, or the highest seq.
func (t *traffic) deletionAfter(m stored) uint64 {
	for _, d := range t.deletions {
		if d.Seq > m.seq && model.Match(d.Deletion.Filters, m.topic) {
			return d.Seq
		}
	}
	return math.MaxUint64
}
