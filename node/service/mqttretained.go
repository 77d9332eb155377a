package service

import (
	"cmp"
	"fmt"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/admission/quota"
)

// In MQTT, a retained message is the last value of a topic, which each new subscriber gets. The cluster stores a copy
// of it in a reserved topic, and an empty payload clears it. This file has the checks that the call Store makes.

// retainedLimit limits the bytes of all retained messages of a cluster. Retention doesn't bound them: the leader stores
// them again before they expire.
const retainedLimit = 1 << 30

// checkRetainedLimit refuses messages that would take the retained ones beyond their limit. A value can always be
// replaced by one that isn't larger. Messages that are still on their way don't count, so the limit is approximate.
func (s *core) checkRetainedLimit(posts []Post) error {
	state := s.replica.State()

	var growth int64
	for _, m := range posts {
		if m.Retain && len(m.Draft.Payload) > 0 {
			name := topic.Retained(m.Topic)
			bytes := int64(m.Draft.EncodedBytes() + len(name))
			growth += max(bytes-state.ReservedBytesOf(name), 0)
		}
	}

	limit := cmp.Or(s.options.RetainedLimit, retainedLimit)
	if growth == 0 || state.ReservedBytes()+growth <= limit {
		return nil
	}
	return fmt.Errorf("%w: the cluster can have %s of retained messages: clear some, or publish without the retain flag",
		quota.ErrExceeded, message.Size(limit))
}

// onlyClears reports whether there are messages, and each of them clears a retained message that has a value.
// Such a batch frees space, so Store accepts it even if the tenant's quota for stored bytes is used up.
func (s *core) onlyClears(posts []Post) bool {
	for _, m := range posts {
		clears := m.Retain && len(m.Draft.Payload) == 0
		if !clears || s.replica.State().ReservedBytesOf(topic.Retained(m.Topic)) == 0 {
			return false
		}
	}
	return len(posts) > 0
}
