package check

import (
	"slices"
	"strings"
	"testing"

	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// workshop builds a stream with the messages of consumers. The group has one slot.
type workshop struct {
	h      history.History
	stream []history.Message
}

// newWorkshop has the inputs 1 to 3. The first two have the same key.
func newWorkshop() *workshop {
	s := &workshop{h: history.History{Work: &history.Work{Inputs: []string{"in/**"}, Slots: 1, KeyLevels: 2, Done: 3}}}
	for _, topic := range []string{"in/a/x", "in/a/y", "in/b"} {
		s.add(topic, nil)
	}
	return s
}

func (s *workshop) add(topic string, payload []byte) {
	seq := uint64(len(s.stream)) + 1
	s.stream = append(s.stream, history.Message{Seq: seq, Topic: topic, Body: append([]byte{0}, payload...)})
}

// copy commits copies of inputs.
func (s *workshop) copy(member string, lease uint64, inputs ...uint64) {
	for _, seq := range inputs {
		c := history.Copy{Input: seq, Checksum: s.stream[seq-1].Checksum(), Lease: lease, Member: member}
		s.add(history.CopyPrefix+"0", c.Payload())
	}
}

func (s *workshop) lease(member string, number, after uint64) {
	s.h.Leases = append(s.h.Leases, history.Lease{Member: member, Number: number, After: after})
}

func TestWork(t *testing.T) {
	for _, c := range []struct {
		what, want string
		build      func(*workshop)
	}{
		{"a takeover", "", func(s *workshop) { s.copy("a", 1, 1); s.lease("b", 2, 1); s.copy("b", 2, 2, 3) }},
		{"keys overtake each other", "", func(s *workshop) { s.copy("a", 1, 3, 1, 2) }},
		{"a key is out of order", "wrong-output", func(s *workshop) { s.copy("a", 1, 2, 1, 3) }},
		{"a duplicate", "wrong-output", func(s *workshop) { s.copy("a", 1, 1, 2, 2, 3) }},
		{"the last copy is missing", "wrong-output", func(s *workshop) { s.copy("a", 1, 1, 2) }},
		{"the group isn't done", "", func(s *workshop) { s.h.Work.Done = 0; s.copy("a", 1, 1) }},
		{"a gap before it is done", "wrong-output", func(s *workshop) { s.h.Work.Done = 0; s.copy("a", 1, 2) }},
		{"a deleted input has no copy", "", func(s *workshop) {
			s.stream[0].Deleted = 3
			s.copy("a", 1, 2, 3)
		}},
		{"a silent gap", "wrong-output", func(s *workshop) { s.stream[0].Expired = 3; s.copy("a", 1, 2, 3) }},
		{"a skipped gap", "", func(s *workshop) {
			s.stream[0].Expired, s.h.Skips = 3, []history.Skip{{Seq: 1, GapThrough: 1, End: 3}}
			s.copy("a", 1, 2, 3)
		}},
		{"a deletion needs a skip", "false-gap", func(s *workshop) {
			s.stream[0].Deleted, s.h.Skips = 3, []history.Skip{{Seq: 1, GapThrough: 1, End: 3}}
			s.copy("a", 1, 2, 3)
		}},
		{"no member gets an event", "wrong-output", func(s *workshop) { s.stream[0].Deleted = 3; s.copy("a", 1, 1, 2, 3) }},
		{"a seek repeats an input", "", func(s *workshop) {
			s.h.Seeks = []history.Seek{{From: 2, To: 1, Earliest: 5, Latest: 5}}
			s.copy("a", 1, 1, 2, 2, 3)
		}},
		{"a seek repeats too much", "wrong-output", func(s *workshop) {
			s.h.Seeks = []history.Seek{{From: 2, To: 1, Earliest: 5, Latest: 5}}
			s.copy("a", 1, 1, 2, 1, 2, 3)
		}},
		{"a copy differs", "wrong-output", func(s *workshop) { s.copy("a", 1, 1, 2, 3); s.stream[0].Body = []byte{0, 1} }},
		{"a copy of a copy", "wrong-output", func(s *workshop) { s.copy("a", 1, 1, 2, 3, 4) }},
		{"the wrong slot", "wrong-output", func(s *workshop) { s.h.Work.Slots = 256; s.copy("a", 1, 1, 2, 3) }},
		{"leases go back", "stale-commit", func(s *workshop) { s.copy("b", 2, 1); s.copy("a", 1, 2, 3) }},
		{"the former owner commits first", "stale-commit", func(s *workshop) {
			s.lease("b", 2, 1)
			s.copy("a", 1, 1, 2)
			s.copy("b", 2, 3)
		}},
		{"two members share a lease", "stale-commit", func(s *workshop) { s.lease("b", 1, 3); s.copy("a", 1, 1, 2, 3) }},
	} {
		s := newWorkshop()
		c.build(s)
		found := Work(&s.h, s.stream)
		var names []string
		for _, f := range found {
			names = append(names, f.Check)
		}
		slices.Sort(names)
		if strings.Join(slices.Compact(names), " ") != c.want {
			t.Errorf("%s: got %v, want %q", c.what, found, c.want)
		}
	}
}

// TestSlot pins the model to the published XXH64 of "abc".
func TestSlot(t *testing.T) {
	if got := model.Slot(model.Key("abc/x", 1), 256); got != 0x44bc2cf5ad770999%256 {
		t.Errorf("got slot %d", got)
	}
}
