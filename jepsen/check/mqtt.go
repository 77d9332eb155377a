package check

import (
	"slices"
	"strings"

	"chorale/jepsen/history"
)

// MQTT acknowledges without a seq. So each payload of a run is unique, and the checkers find it in the stream. Only the
// empty payload, which clears a retained message, repeats. Accepted, Return and At are logical times, and 0 means
// never. A will is due if its connection was accepted, ended without a DISCONNECT, and nothing can have cancelled it.

// MQTT runs the checkers for the MQTT clients of a history, if it has any. They know nothing about how nodes store
// sessions, and need all messages below history.MQTTRoot, even deleted ones.
func MQTT(h *history.History, stream []history.Message) []Finding {
	if h.MQTT == nil {
		return nil
	}
	t := newTraffic(h, stream)
	return slices.Concat(t.publishes(), t.wills(), t.owners(), t.sessions(), t.deliveries(), t.retained())
}

// traffic is the record of the MQTT clients, and their part of the stream.
type traffic struct {
	*history.MQTT
	stream    []stored
	deletions []history.Message
	copies    []history.Message // of retained messages
	byPayload map[string]*history.Publish
	seqs      map[string][]uint64 // by payload
}

// stored is a message of the stream.
type stored struct {
	seq            uint64
	topic, payload string
	origin         *history.Publish // nil if the payload is empty, or if no client has sent it
	native         bool             // an atomic batch of the history has the message
	history.Fate
}

func newTraffic(h *history.History, stream []history.Message) *traffic {
	t := &traffic{MQTT: h.MQTT, byPayload: map[string]*history.Publish{}, seqs: map[string][]uint64{}}
	t.copies = selectAll(stream, history.RetainedPrefix+"**")
	for i, p := range t.Publishes {
		if p.Payload != "" {
			t.byPayload[p.Payload] = &t.Publishes[i]
		}
	}

	native := map[string]bool{} // by body
	for _, ab := range h.AtomicBatches {
		for _, d := range ab.Messages {
			if strings.HasPrefix(d.Topic, history.MQTTRoot) {
				native[string(d.Body)] = true
			}
		}
	}

	for _, m := range stream {
		if m.Deletion != nil {
			t.deletions = append(t.deletions, m)
		}
		if strings.HasPrefix(m.Topic, history.MQTTRoot) {
			payload := string(m.Payload())
			t.stream = append(t.stream, stored{
				seq: m.Seq, topic: m.Topic, payload: payload, origin: t.byPayload[payload], native: native[string(m.Body)],
				Fate: m.Fate,
			})
			t.seqs[payload] = append(t.seqs[payload], m.Seq)
		}
	}
	return t
}

// retains reports whether the message sets or clears the retained message of its topic.
func (m stored) retains() bool { return m.payload == "" || (m.origin != nil && m.origin.Retain) }

// publishes checks that each acknowledged message is stored. With QoS 2, it may be stored only once. With QoS 1, it may
// be stored once for each time that it was sent. Empty messages can't be told apart, so they are only counted.
func (t *traffic) publishes() []Finding {
	f := findings{name: "mqtt-publish"}
	empty := map[string]int{} // by topic: how many are stored, and not yet matched with an acknowledgement
	for _, m := range t.stream {
		switch {
		case m.native:
		case m.payload == "":
			empty[m.topic]++
		case m.origin == nil || m.origin.Topic != m.topic:
			f.add("seq %d has %q, which no client has published to %s", m.seq, m.payload, m.topic)
		}
	}

	for _, p := range t.Publishes {
		switch seqs := t.seqs[p.Payload]; {
		case p.Will, p.Payload == "" && p.Return == 0:
		case p.Payload == "":
			empty[p.Topic]--
			if empty[p.Topic] == -1 {
				f.add("an acknowledged empty message of %s isn't in the stream", p.Topic)
			}
		case p.Return != 0 && len(seqs) == 0:
			f.add("%q was acknowledged with QoS %d, but isn't in the stream", p.Payload, p.QoS)
		case len(seqs) > len(p.Sends) || (p.QoS == 2 && len(seqs) > 1):
			f.add("%q was sent %d times with QoS %d, and has the seqs %v", p.Payload, len(p.Sends), p.QoS, seqs)
		}
	}
	return f.list
}

// wills checks that no will is published twice, and that each due one is published.
func (t *traffic) wills() []Finding {
	f := findings{name: "mqtt-will"}
	for _, p := range t.Publishes {
		if seqs := t.seqs[p.Payload]; p.Will && len(seqs) > 1 {
			f.add("%q has the seqs %v", p.Payload, seqs)
		}
	}

	for _, p := range t.DueWills() {
		if t.Awaited && len(t.seqs[p.Payload]) == 0 {
			f.add("%q on %s was never published", p.Payload, t.Connections[p.Sends[0].Connection].Node)
		}
	}
	return f.list
}

// owners checks that a session never has two owners. In the stream, the connections of a client must follow each other,
// and each must end with its will. A connection must not store what it sends after a newer one was accepted.
func (t *traffic) owners() []Finding {
	f := findings{name: "mqtt-owner"}
	replaced := make([]uint64, len(t.Connections)) // when a newer connection of the client was accepted
	next := map[string]uint64{}
	for i, c := range slices.Backward(t.Connections) {
		replaced[i] = next[c.Client]
		if c.Accepted != 0 {
			next[c.Client] = c.Accepted
		}
	}

	oldest := map[string]int{} // by client: the oldest connection that can still be the owner
	for _, m := range t.stream {
		if m.origin == nil {
			continue
		}
		first := t.Connections[m.origin.Sends[0].Connection]
		if first.Accepted == 0 {
			continue // a node may handle an abandoned CONNECT at any time, and then publishes its will
		}

		i := slices.IndexFunc(m.origin.Sends, func(s history.Send) bool {
			return s.Connection >= oldest[first.Client] && (replaced[s.Connection] == 0 || s.At < replaced[s.Connection])
		})
		if i < 0 {
			f.add("%q has seq %d, but its connection had lost the session by then", m.payload, m.seq)
			continue
		}

		oldest[first.Client] = m.origin.Sends[i].Connection
		if m.origin.Will {
			oldest[first.Client]++
		}
	}
	return f.list
}

// sessions checks that persistent sessions last, and that the clients saw no forbidden packets.
func (t *traffic) sessions() []Finding {
	f := findings{name: "mqtt-session"}
	exists := map[string]bool{} // by client
	for i, c := range t.Connections {
		switch {
		case c.Violation != "":
			f.add("connection %d of %s on %s: %s", i, c.Client, c.Node, c.Violation)
		case c.Accepted == 0:
		case c.Persistent && exists[c.Client] && !c.Present:
			f.add("connection %d of %s on %s didn't find its session", i, c.Client, c.Node)
		case !c.Persistent && c.Present:
			f.add("connection %d of %s on %s found a session after a clean start", i, c.Client, c.Node)
		}
		exists[c.Client] = exists[c.Client] || c.Accepted != 0
	}
	return f.list
}
