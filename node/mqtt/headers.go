package mqtt

import (
	"strconv"
	"strings"
	"time"

	"chorale/internal/message"
	"chorale/node/mqtt/packet"
)

// This file translates between the properties of an MQTT message and the headers of a stored message.

// A user property is a header with the same key. These headers hold the rest of a PUBLISH. A message without them has
// QoS 1, so the usual message needs none.
const (
	headerPrefix = "mqtt-"

	headerContentType     = "content-type"
	headerQoS             = headerPrefix + "qos"
	headerRetain          = message.RetainHeader
	headerExpires         = message.ExpiresHeader
	headerPayloadFormat   = headerPrefix + "payload-format"
	headerResponseTopic   = headerPrefix + "response-topic"
	headerCorrelationData = headerPrefix + "correlation-data"
	headerSender          = headerPrefix + "sender" // see senderHeader
	// headerUser holds a user property whose key can't be that of a header: the key, a zero byte, and the value.
	headerUser = headerPrefix + "user"
)

// maxFieldBytes is the most that a string or binary field of MQTT can have.
const maxFieldBytes = 1<<16 - 1

// headers returns the headers of a message, except for its expiry and its sender.
func headers(qos byte, retain bool, p *packet.Properties) (list []message.Header) {
	add := func(present bool, key, value string) {
		if present {
			list = append(list, message.Header{Key: key, Value: []byte(value)})
		}
	}

	add(qos != 1, headerQoS, strconv.Itoa(int(qos)))
	add(retain, headerRetain, "1")
	add(p.PayloadFormat.Set, headerPayloadFormat, strconv.Itoa(int(p.PayloadFormat.Value)))
	add(p.ContentType != "", headerContentType, p.ContentType)
	add(p.ResponseTopic != "", headerResponseTopic, p.ResponseTopic)
	add(p.CorrelationData != nil, headerCorrelationData, string(p.CorrelationData))

	for _, u := range p.User {
		if u.Key == "" || len(u.Key) > message.MaxHeaderKeyBytes || u.Key == headerContentType ||
			strings.HasPrefix(u.Key, headerPrefix) {
			u = packet.UserProperty{Key: headerUser, Value: u.Key + "\x00" + u.Value}
		}
		add(true, u.Key, u.Value)
	}
	return list
}

// expiryHeader returns the header for a message expiry interval. It has a time, because a retained message can be
// stored again. Even with an interval of 0, connected subscribers get the message.
func expiryHeader(now time.Time, seconds uint32) message.Header {
	expires := now.UnixMilli() + 1000*int64(max(seconds, 1))
	return message.Header{Key: headerExpires, Value: strconv.AppendInt(nil, expires, 10)}
}

// senderHeader names the session that publishes a message. The value also depends on the topic, because programs copy
// headers into their answers, and the session must get those.
//
// The option No Local needs the header: it keeps a session's own messages from its subscription.
func senderHeader(session, name string) message.Header {
	return message.Header{Key: headerSender, Value: []byte(digest(session, name))}
}

// sentBy reports whether a session has published the message to a topic.
func (e *envelope) sentBy(session, name string) bool {
	return e.sender != "" && e.sender == digest(session, name)
}

// stored is a message of the stream.
type stored struct {
	seq, prev uint64
	topic     string
	headers   []message.Header
	payload   []byte
	// succeeds says that the message comes after the latest values of a read, and that its topic's value was deleted
	// before the read got to it.
	succeeds bool
}

// envelope is what the headers of a message say.
type envelope struct {
	qos        byte
	retain     bool
	expires    int64 // in ms since 1970, or 0
	sender     string
	properties packet.Properties // without the expiry
}

// open reads the headers of a message. Any client can have written them, so it leaves out what MQTT can't carry.
func (m *stored) open() envelope {
	e := envelope{qos: 1}
	for _, h := range m.headers {
		if len(h.Value) <= maxFieldBytes {
			e.read(h.Key, string(h.Value))
		}
	}
	return e
}

func (e *envelope) read(key, value string) {
	p := &e.properties
	switch key {
	case headerQoS:
		if value == "0" || value == "2" {
			e.qos = value[0] - '0'
		}
	case headerRetain:
		e.retain = value == "1"
	case headerExpires:
		e.expires, _ = strconv.ParseInt(value, 10, 64) // 0 if it is no number
	case headerSender:
		e.sender = value
	case headerPayloadFormat:
		if value == "0" || value == "1" {
			p.PayloadFormat = packet.Some(value[0] - '0')
		}
	case headerContentType:
		if packet.ValidString(value) {
			p.ContentType = value
		}
	case headerResponseTopic:
		if packet.ValidString(value) && !strings.ContainsAny(value, "+#") {
			p.ResponseTopic = value
		}
	case headerCorrelationData:
		p.CorrelationData = []byte(value)
	default:
		if key == headerUser {
			key, value, _ = strings.Cut(value, "\x00")
			// The leader renames a publisher header that a client has sent, so that nobody can forge it. But it doesn't look
			// into this header.
			if message.IsPublisherHeader([]byte(key)) {
				key = message.ClaimedPublisherHeader
			}
		}
		if packet.ValidString(key) && packet.ValidString(value) {
			p.User = append(p.User, packet.UserProperty{Key: key, Value: value})
		}
	}
}

// secondsLeft returns the expiry interval that remains of a message that has one. It is 0 if the message has expired.
func (e *envelope) secondsLeft(now time.Time) uint32 {
	return uint32(min((max(e.expires, now.UnixMilli())-now.UnixMilli()-1+1000)/1000, never))
}
