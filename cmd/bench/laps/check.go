package laps

import (
	"bytes"
	"fmt"
)

// This file lets a benchmark check its readers without storing what was published: a Stream computes each message from
// its seq. A stream either repeats one lap of lines, or has a shape, which draws each message from a hash of the seq. A
// Part is the topics of a reader's filters: an interval in tree order, or the list in its field only.

// History is the messages (after, end] of a stream. It is immutable.
type History struct {
	s          *Stream
	after, end uint64
	before     []uint64 // by topic: how many messages the earlier topics have
	last       []uint64 // by topic: the seq of its last message, or 0
}

// History returns the messages up to endSeq.
func (s *Stream) History(endSeq uint64) *History { return s.Between(0, endSeq) }

// Between returns the messages (after, end]. If the stream repeats, it visits at most one lap.
func (s *Stream) Between(after, end uint64) *History {
	h := &History{s, after, end, make([]uint64, len(s.topics)+1), make([]uint64, len(s.topics))}
	if s.shape != nil {
		for seq := after + 1; seq <= end; seq++ {
			id := s.shape.topic(seq)
			h.before[id+1]++
			h.last[id] = seq
		}
	} else {
		for seq := after + 1; seq <= min(end, after+s.Lap()); seq++ {
			id := s.lines[(seq-1)%s.Lap()].topic
			repeats := (end - seq) / s.Lap()
			h.before[id+1] += 1 + repeats
			h.last[id] = max(h.last[id], seq+repeats*s.Lap())
		}
	}

	// With prefix sums, counting the messages of a subtree takes one subtraction.
	for i := range s.topics {
		h.before[i+1] += h.before[i]
	}
	return h
}

// Count returns the number of messages in a part.
func (h *History) Count(p Part) (n uint64) {
	if p.only == nil {
		return h.before[p.hi] - h.before[p.lo]
	}
	for _, id := range p.only {
		n += h.before[id+1] - h.before[id]
	}
	return n
}

// Check compares the messages of one reader with the stream. It is not safe for concurrent use.
//
// Each message must be one that the reader should get, and must have a higher seq than the previous one. If their
// number is right too, the reader has received exactly the right messages.
type Check struct {
	// Messages and Bytes count what Next has accepted. A message has the size of its topic and its payload, plus 16
	// bytes for seq and time.
	Messages, Bytes uint64

	h       *History
	part    Part
	want    uint64
	after   uint64 // the next message must have a higher seq
	latest  bool
	payload []byte
}

// First returns a check for a reader of all messages of a part.
func (h *History) First(p Part) *Check {
	return &Check{h: h, part: p, want: h.Count(p), after: h.after}
}

// AllBetween returns a check for a reader of all messages (after, end]. Unlike Between, it needn't count them.
func (s *Stream) AllBetween(after, end uint64) *Check {
	return &Check{h: &History{s: s, after: after, end: end}, part: s.All(), want: end - after, after: after}
}

// Latest returns a check for a reader of the last message of each topic in a part.
func (h *History) Latest(p Part) *Check {
	c := &Check{h: h, part: p, latest: true}
	for id := p.lo; id < p.hi; id++ {
		if p.has(id) && h.last[id] > 0 {
			c.want++
		}
	}
	return c
}

// Last returns a check for a reader of the newest n messages of a part. It takes time in proportion to a lap. The
// stream must repeat, and the history must begin with its first message.
func (h *History) Last(p Part, n uint64) *Check {
	c := h.First(p)
	if c.want <= n {
		return c
	}

	var seqs []uint64 // in the first lap
	for i, l := range h.s.lines {
		if p.has(l.topic) {
			seqs = append(seqs, uint64(i+1))
		}
	}

	skipped := c.want - n - 1 // index of the last message that the reader doesn't get
	perLap := uint64(len(seqs))
	c.want = n
	c.after = skipped/perLap*h.s.Lap() + seqs[skipped%perLap]
	return c
}

// Filters returns the filters that the reader must use.
func (c *Check) Filters() []string { return c.part.Filters }

// Next checks the reader's next message.
func (c *Check) Next(seq uint64, name string, payload []byte) error {
	if seq <= c.after || seq > c.h.end {
		return fmt.Errorf("%s: got message %d, want one from %d to %d", c.part, seq, c.after+1, c.h.end)
	}

	s := c.h.s
	var id uint32
	id, c.payload = s.message(c.payload[:0], seq)
	switch {
	case name != s.topics[id] || !bytes.Equal(payload, c.payload):
		return fmt.Errorf("%s: message %d is %s %q, but %s %q was published",
			c.part, seq, name, payload, s.topics[id], c.payload)
	case !c.part.has(id):
		return fmt.Errorf("%s: message %d of %s doesn't match the filter", c.part, seq, name)
	case c.latest && seq != c.h.last[id]:
		return fmt.Errorf("%s: message %d is not the last one of %s", c.part, seq, name)
	}

	c.after = seq
	c.Messages++
	c.Bytes += uint64(len(name) + len(payload) + 16)
	return nil
}

// End returns an error if a message is missing. Call it after the reader's last message.
func (c *Check) End() error {
	if c.Messages != c.want {
		return fmt.Errorf("%s: got %d of %d messages", c.part, c.Messages, c.want)
	}
	return nil
}
