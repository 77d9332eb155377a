package model

import (
	"cmp"
	"encoding/binary"
	"iter"
	"slices"
	"strings"

	"chorale/jepsen/history"
)

// This file models retention, deletion and erasure. The model never drops a message. It notes in the message's fate
// (history.Fate) when and why the message was removed, so that checkers can tell whether a reader may have missed it.
// "When" is the last seq of the stream at that time, s.End. Conditions on filters ignore the messages in s.traceless,
// because the real cluster keeps no trace of them.

// Before calls the function for each matching message before a seq. It may change the message's fate.
func (s *State) Before(seq uint64, filters []string, f func(*history.Message)) {
	for i := range count(s.Stream, seq-1) {
		if Match(filters, s.Stream[i].Topic) {
			f(&s.Stream[i])
		}
	}
}

// Expire notes that a limit on age or size covers a message.
func (s *State) Expire(m *history.Message) { m.Expired = cmp.Or(m.Expired, s.End) }

// Replace notes that newer messages stand for those of a topic before a seq.
func (s *State) Replace(topic string, seq uint64) {
	for i := count(s.Stream, seq-1) - 1; i >= 0; i-- {
		switch m := &s.Stream[i]; {
		case m.Topic != topic:
		case m.Replaced != 0 || m.Forgotten != 0:
			return
		default:
			m.Replaced = s.End
		}
	}
}

// chain ranges over the messages of a topic since it was last deleted or forgotten, newest first.
func (s *State) chain(topic string) iter.Seq[*history.Message] {
	return func(yield func(*history.Message) bool) {
		for m := At(s.Stream, s.last[topic]); m != nil && yield(m); {
			m = At(s.Stream, m.Prev)
		}
	}
}

// exists reports whether a topic still has a message.
func (s *State) exists(topic string) bool {
	m := At(s.Stream, s.last[topic])
	return m != nil && !m.Removed()
}

// lastKept returns the last seq of a topic, or 0 if it doesn't exist.
func (s *State) lastKept(topic string) uint64 {
	if !s.exists(topic) {
		return 0
	}
	return s.last[topic]
}

// Forget removes the topic with the given ID, unless it still has a message.
func (s *State) Forget(id uint32) {
	if int(id) >= len(s.ids) || s.ids[id] == "" || s.exists(s.ids[id]) {
		return
	}

	for m := range s.chain(s.ids[id]) {
		m.Forgotten = s.End
	}
	delete(s.last, s.ids[id])
	s.ids[id] = ""
}

// Request asks for a deletion.
type Request struct {
	Filters []string // the first one was asked for, and the others have copies
	Erase   bool
	// Nothing happens if the topics that existed at AsOf are deleted, and erased if that is wanted.
	AsOf     uint64
	Announce bool // it also happens if no topic matches
	Clock    Clock

	// Nothing happens either if a register whose key begins with CopiesFrom has a higher version than CopiesVersion.
	CopiesFrom    string
	CopiesVersion uint64
}

// Delete deletes all matching topics, and gives that a seq.
func (s *State) Delete(q Request) {
	s.init()
	for name, version := range s.registers {
		if q.CopiesFrom != "" && strings.HasPrefix(name, "_registers/"+q.CopiesFrom) && version > q.CopiesVersion {
			return
		}
	}

	d := &history.Deletion{Filters: q.Filters, Erase: q.Erase}
	victims := slices.DeleteFunc(slices.Clone(s.ids), func(t string) bool { return !s.exists(t) || !Match(d.Filters, t) })
	if s.needless(q, victims) {
		return
	}

	for i, f := range q.Filters {
		if i == 0 || q.Erase || slices.ContainsFunc(victims, func(t string) bool { return match(f, t) }) {
			d.Announced = append(d.Announced, f)
		}
	}

	if q.Clock != (Clock{}) {
		s.tick(q.Clock)
	}
	seq := s.store(history.AtomicBatch{Messages: []history.Draft{{Topic: history.DeletionTopic, Body: []byte{0}}}}).Seq
	At(s.Stream, seq).Deletion = d

	for _, topic := range victims {
		for m := range s.chain(topic) {
			m.Forgotten = seq
			s.traceless[m.Seq] = true
		}
		s.last[topic] = 0
		s.began[topic] = seq + 1
	}
	s.Before(seq, d.Announced, func(m *history.Message) {
		m.Deleted = cmp.Or(m.Deleted, seq)
		if q.Erase {
			m.Erased = cmp.Or(m.Erased, seq)
		}
	})

	if q.Erase {
		s.erasures = append(s.erasures, seq)
		s.Before(seq+1, []string{history.DeletionTopic}, func(m *history.Message) {
			if len(Intersections(m.Deletion.Filters, d.Filters)) > 0 {
				m.Deletion.Masked = cmp.Or(m.Deletion.Masked, seq)
			}
		})
	}
}

// needless reports whether a request has no effect. The victims are the existing topics that it matches.
func (s *State) needless(q Request, victims []string) bool {
	if q.Announce && len(victims) == 0 {
		return false
	}

	old := slices.ContainsFunc(victims, func(t string) bool { return s.began[t] <= q.AsOf })
	erased := slices.ContainsFunc(s.erasures, func(seq uint64) bool {
		return seq > q.AsOf && slices.Contains(At(s.Stream, seq).Deletion.Announced, q.Filters[0])
	})
	return !old && (erased || !q.Erase)
}

// overtaken reports whether the check of a register names a seq after which a deletion has matched one of the atomic
// batch's messages, or the input of a dead letter among them. Without messages, any deletion counts.
func (s *State) overtaken(check history.Draft, messages []history.Draft) bool {
	since, n := binary.Uvarint([]byte(history.Message{Body: check.Body}.Header("check")))
	return n > 0 && slices.ContainsFunc(Between(s.Stream, since, s.End), func(m history.Message) bool {
		return m.Deletion != nil && (len(messages) == 0 || slices.ContainsFunc(messages, func(d history.Draft) bool {
			return takes(m.Deletion, d.Topic)
		}))
	})
}

// takes reports whether a deletion matches a topic, or what follows one of its levels "_dead".
func takes(d *history.Deletion, topic string) bool {
	levels := strings.Split(topic, "/")
	for i := 2; i < len(levels); i++ {
		if levels[i-1] == "_dead" && Match(d.Announced, strings.Join(levels[i:], "/")) {
			return true
		}
	}
	return Match(d.Announced, topic)
}

// DropNames forgets that the expired topics of some erasures have ever existed. Erasures count from 1.
func (s *State) DropNames(of func(erasure uint64) bool) {
	for i, seq := range s.erasures {
		if of(uint64(i) + 1) {
			s.Before(seq, At(s.Stream, seq).Deletion.Filters, func(m *history.Message) {
				s.traceless[m.Seq] = m.Forgotten != 0
			})
		}
	}
}

// Restore makes the state that of a restored cluster, whose next message gets the given seq.
func (s *State) Restore(firstSeq uint64) { s.End, s.version = firstSeq-1, firstSeq-1 }
