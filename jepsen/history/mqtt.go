package history

import (
	"encoding/binary"
	"strings"
)

// MQTTRoot is the subtree to which the MQTT clients of a run publish. Other clients may publish there too, if their
// payloads are unique.
const MQTTRoot = "app/mqtt/"

// RetainedPrefix and a topic are the topic in which the cluster keeps copies of its retained messages.
const RetainedPrefix = "_retained/"

// MQTT has what the MQTT clients of a run sent and received. All times are logical, and 0 means never.
type MQTT struct {
	Connections []Connection `json:"connections"`
	Publishes   []Publish    `json:"publishes"`
	// Awaited means that the cluster has had enough time to publish all wills.
	Awaited bool `json:"awaited,omitempty"`
}

// Connection is one CONNECT, and what followed. A client waits for the CONNACK, or gives up, before it connects again.
type Connection struct {
	Client       string `json:"client"`
	Node         string `json:"node"`
	Persistent   bool   `json:"persistent,omitempty"`   // it resumes a session, which outlasts the run
	Accepted     uint64 `json:"accepted,omitempty"`     // when the CONNACK came
	Present      bool   `json:"present,omitempty"`      // the CONNACK said that the session existed
	Disconnected bool   `json:"disconnected,omitempty"` // the client sent a DISCONNECT

	Subscription Subscription `json:"subscription,omitzero"`
	// Deliveries has what reached the application. It lacks a resent QoS 2 message whose packet ID wasn't released yet.
	Deliveries []Delivery `json:"deliveries,omitempty"`
	// Marker, if not "", is the payload of the last delivery. The client has published it after its SUBACK, to know that
	// it has got all retained messages.
	Marker string `json:"marker,omitempty"`
	// Horizon, if not 0, is a seq that no node had passed when the marker came.
	Horizon uint64 `json:"horizon,omitempty"`
	// Postponed means that retained messages may follow the marker, because the node may have given up reading them.
	Postponed bool `json:"postponed,omitempty"`
	// Violation describes a packet that the node should never have sent.
	Violation string `json:"violation,omitempty"`
}

// Subscription is a SUBSCRIBE. A client repeats the same one until it has the SUBACK, and sends no other.
type Subscription struct {
	Filters []string `json:"filters"` // in Chorale's syntax
	QoS     byte     `json:"qos"`
	Invoke  uint64   `json:"invoke"`
	Return  uint64   `json:"return,omitempty"`
}

// Delivery is a PUBLISH from a node.
type Delivery struct {
	Topic    string `json:"topic"`
	Payload  string `json:"payload"`
	Retained bool   `json:"retained,omitempty"`
}

// Publish is a message or a will. Its payload is unique in the history, or empty if it clears a retained message.
type Publish struct {
	Topic   string `json:"topic"`
	Payload string `json:"payload"`
	QoS     byte   `json:"qos"` // 1 or 2
	Retain  bool   `json:"retain,omitempty"`
	Will    bool   `json:"will,omitempty"`    // it is part of a CONNECT
	Delayed bool   `json:"delayed,omitempty"` // the will has a delay
	Sends   []Send `json:"sends"`             // at least one, and at most one per connection
	Return  uint64 `json:"return,omitempty"`  // when the first PUBACK or PUBREC came
}

// Send says when a message was sent, and on which connection.
type Send struct {
	Connection int    `json:"connection"` // index into MQTT.Connections
	At         uint64 `json:"at"`
}

// DueWills returns the wills that the cluster must publish, once all connections have ended. Other wills may be
// published too: the client can't know whether a node has handled its CONNECT or DISCONNECT, or whether a delay passed.
func (m *MQTT) DueWills() (due []Publish) {
	last := map[string]int{} // by client
	// A node may handle an abandoned CONNECT at any time, which cancels a delayed will.
	abandoned := map[string]bool{}
	for i, c := range m.Connections {
		last[c.Client] = i
		abandoned[c.Client] = abandoned[c.Client] || c.Accepted == 0
	}

	for _, p := range m.Publishes {
		i := p.Sends[0].Connection
		c := m.Connections[i]
		dropped := c.Accepted != 0 && !c.Disconnected
		neverReturned := last[c.Client] == i && !abandoned[c.Client]
		if p.Will && dropped && (!p.Delayed || neverReturned) {
			due = append(due, p)
		}
	}
	return due
}

// IsRetainedCopy reports whether the message is the copy of a retained one. The cluster deletes these by itself.
func (m Message) IsRetainedCopy() bool { return strings.HasPrefix(m.Topic, RetainedPrefix) }

// Payload returns the part of the body that follows the headers. The body must not be shortened.
func (m Message) Payload() []byte {
	headers, size := binary.Uvarint(m.Body)
	return m.Body[size+int(headers):]
}

// Header returns the value of the last header with a key, or "".
func (m Message) Header(key string) (value string) {
	field := func(b []byte) (field, rest []byte) {
		n, size := binary.Uvarint(b)
		return b[size : size+int(n)], b[size+int(n):]
	}

	for rest, _ := field(m.Body); len(rest) > 0; {
		var k, v []byte
		k, rest = field(rest)
		v, rest = field(rest)
		if string(k) == key {
			value = string(v)
		}
	}
	return value
}

// MQTT calls use with the record of the MQTT clients, which it may read and change, and with a new logical time.
func (r *Recorder) MQTT(use func(m *MQTT, now uint64)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.h.MQTT == nil {
		r.h.MQTT = new(MQTT)
	}
	use(r.h.MQTT, r.tick())
}
