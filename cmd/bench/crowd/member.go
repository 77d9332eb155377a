package crowd

import (
	"bytes"
	"errors"
	"fmt"
)

// Part is what one client recovers.
type Part struct {
	Filter   string
	Messages int
	// Message returns the part's message number n, counted from 0. It appends the payload to buf.
	Message func(n int, buf []byte) (topic string, payload []byte)
}

// member is one client of the crowd, without its transport. It expects the messages of its part, then its share of the
// live stream, and then an end marker.
type member struct {
	index     int
	part      Part
	stream    liveStream
	liveTopic string
	onLive    func()

	oldMessages, newMessages int // received and correct
	retries                  int
	live, done               bool
	want                     []byte
}

func newMember(index int, part Part, stream liveStream, onLive func()) *member {
	return &member{index: index, part: part, stream: stream, liveTopic: stream.topic(index), onLive: onLive}
}

func (m *member) filters() []string { return []string{m.part.Filter, m.liveTopic} }

// receive checks the next message.
func (m *member) receive(seq uint64, topic string, payload []byte) error {
	wantTopic, counter := m.liveTopic, &m.newMessages
	switch {
	case m.oldMessages < m.part.Messages:
		wantTopic, m.want = m.part.Message(m.oldMessages, m.want[:0])
		counter = &m.oldMessages
	case topic == m.liveTopic && bytes.HasPrefix(payload, []byte(endPrefix)):
		return m.end(payload)
	default:
		// New messages go to the clients in turn, and each payload follows from its number. Of 10 clients, client 3 gets
		// the numbers 3, 13, 23 and so on.
		m.want = appendPayload(m.want[:0], m.index+m.newMessages*m.stream.Clients, m.stream.Size)
	}

	if topic != wantTopic || !bytes.Equal(payload, m.want) {
		return fmt.Errorf("wrong message at seq %d: got %s %.24q (%d bytes), want %s %.24q (%d bytes)",
			seq, topic, payload, len(payload), wantTopic, m.want, len(m.want))
	}
	*counter++
	return nil
}

// end checks the end marker. It says how many new messages were sent to this client, which reveals a loss of the last
// ones. The publisher sends it only after each client has become live or failed.
func (m *member) end(marker []byte) error {
	if !bytes.Equal(marker, endMarker(m.newMessages)) {
		return fmt.Errorf("got %d new messages, but the publisher says %q", m.newMessages, marker)
	}
	if !m.live {
		return errors.New("got all messages, but was never reported as live")
	}
	m.done = true
	return nil
}

// caughtUp handles the node's notice that the subscription is live. The notice may come again after a reconnect.
func (m *member) caughtUp() error {
	if m.oldMessages < m.part.Messages {
		return fmt.Errorf("reported as live after only %d of %d old messages", m.oldMessages, m.part.Messages)
	}
	if !m.live {
		m.live = true
		m.onLive()
	}
	return nil
}
