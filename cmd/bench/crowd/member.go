package crowd

import (
	"bytes"
	"errors"
	"fmt"
	"time"
)

// maxLiveLag is how far a client of a busy crowd may be behind the publisher's schedule when it becomes live.
const maxLiveLag = time.Second

// schedule is what all clients know about the new messages.
type schedule struct {
	liveStream
	topics []string  // see Stream.names
	begun  time.Time // when the first message was due
}

// Part is what one client recovers of a history. It is empty in a busy crowd.
type Part struct {
	Filter   string
	Messages int
	// Message returns the part's message number n, counted from 0. It appends the payload to buf.
	Message func(n int, buf []byte) (topic string, payload []byte)
}

// member is one client of the crowd, without its transport. It expects the messages of its part, then its share of the
// live stream, and then an end marker.
type member struct {
	index  int
	part   Part
	stream *schedule
	onLive func()

	oldMessages, newMessages int  // received and correct
	notified                 bool // the node has said that the subscription is live
	live, done               bool
	want                     []byte
}

func (m *member) subscription() (filters []string, after uint64) {
	live := m.stream.Filter(m.stream.SubtreeOf(m.index))
	if m.stream.Busy {
		return []string{live}, m.stream.After
	}
	return []string{m.part.Filter, live}, 0
}

func (m *member) Done() bool { return m.done }

// nextNew returns the number of the next new message for this client.
func (m *member) nextNew() int { return m.stream.SubtreeOf(m.index) + m.newMessages*m.stream.Subtrees }

// Receive checks the next message.
func (m *member) Receive(seq uint64, topic string, payload []byte) error {
	wantTopic, counter := m.stream.topics[m.nextNew()%m.stream.Topics], &m.newMessages
	switch {
	case m.oldMessages < m.part.Messages:
		wantTopic, m.want = m.part.Message(m.oldMessages, m.want[:0])
		counter = &m.oldMessages
	case bytes.HasPrefix(payload, []byte(endPrefix)) && topic == m.stream.topics[m.stream.SubtreeOf(m.index)]:
		return m.end(payload)
	default:
		m.want = m.stream.AppendPayload(m.want[:0], m.nextNew())
	}

	if topic != wantTopic || !bytes.Equal(payload, m.want) {
		return wrongMessage(seq, topic, payload, wantTopic, m.want)
	}
	*counter++
	m.updateLive()
	return nil
}

func wrongMessage(seq uint64, topic string, payload []byte, wantTopic string, wantPayload []byte) error {
	return fmt.Errorf("wrong message at seq %d: got %s %.24q (%d bytes), want %s %.24q (%d bytes)",
		seq, topic, payload, len(payload), wantTopic, wantPayload, len(wantPayload))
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
	m.notified = true
	m.updateLive()
	return nil
}

// updateLive decides whether the client has become live. The node's notice means only that the client has reached the
// moment of its request. If that took 20 s, a client of a busy subtree is still 20 s behind, and may never catch up.
func (m *member) updateLive() {
	if m.live || !m.notified {
		return
	}
	if m.stream.Busy && time.Since(m.stream.begun)-m.stream.Due(m.nextNew()) > maxLiveLag {
		return
	}

	m.live = true
	m.onLive()
}
