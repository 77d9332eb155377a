package raftfsm

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"

	"github.com/hashicorp/raft"
)

// entryWith returns an entry with a message for each topic. Its payload is the topic's name.
func entryWith(now int64, names ...string) []byte {
	var b message.Builder
	for _, name := range names {
		b.Add(0, message.Entry{Topic: name, Draft: message.Draft{Payload: []byte(name)}})
	}
	return EncodePublish(at(now), [][]byte{b.Encode(nil, message.ProducerID{})})
}

// TestTopicsChangeAfterParsing lets other entries come between parsing an entry and applying it. The state must be that
// of a node that hasn't parsed ahead.
func TestTopicsChangeAfterParsing(t *testing.T) {
	for name, between := range map[string]func(f *fixture){
		"an unknown topic is created": func(f *fixture) { f.publishNames(0, "a/new") },
		"a known topic is forgotten":  func(f *fixture) { f.forgetAll(tick) },
		"its ID goes to another": func(f *fixture) {
			f.forgetAll(tick)
			f.publishNames(tick, "b/other")
		},
		"a snapshot is restored": func(f *fixture) { must.OK(t, f.restore(f.snapshot())) },
	} {
		begin := func() *fixture {
			f := newFixture(t, 1<<20)
			f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "a/**", Age: 1}}}))
			f.publishNames(0, "a/old")
			return f
		}
		entry := entryWith(2*tick, "a/old", "a/new")
		plain, early := begin(), begin()

		between(plain)
		early.parseAhead(plain.index-early.index, entry)
		between(early)
		must.Equal(t, len(early.fsm.ahead.entries), 1)

		plain.must(entry)
		early.must(entry)
		if !bytes.Equal(early.snapshot(), plain.snapshot()) {
			t.Errorf("%s: the states differ", name)
		}
	}
}

// TestOnlyTheSameBytesAreTaken offers the result for other entries, as when a new leader has replaced one.
func TestOnlyTheSameBytesAreTaken(t *testing.T) {
	entry := entryWith(0, "a")
	for _, c := range []struct {
		what  string
		log   raft.Log
		taken bool
	}{
		{"the same", raft.Log{Index: 2, Data: entry}, true},
		{"other bytes", raft.Log{Index: 2, Data: entryWith(0, "b")}, false},
		{"fewer bytes", raft.Log{Index: 2, Data: entry[:len(entry)-1]}, false},
		{"a later index", raft.Log{Index: 3, Data: entry}, false},
	} {
		f := newFixture(t, 1<<20)
		f.parseAhead(0, entry)
		if taken := f.fsm.ahead.take(&c.log) != nil; taken != c.taken || len(f.fsm.ahead.entries) > 0 {
			t.Errorf("%s: taken: %v, and %d entries remain", c.what, taken, len(f.fsm.ahead.entries))
		}
	}
}

// TestMalformedEntryHaltsAfterParsingAhead checks that Apply reports what the other goroutine has found.
func TestMalformedEntryHaltsAfterParsingAhead(t *testing.T) {
	valid := entryWith(0, "a")
	for _, entry := range [][]byte{entryWith(0, "a", "not//valid"), valid[:len(valid)-1]} {
		f := newFixture(t, 1<<20)
		f.parseAhead(0, entry)
		if r := f.apply(entry); !errors.Is(r.Err, ErrCorrupt) || f.fsm.End() != 0 {
			t.Errorf("got %v and %d messages, want ErrCorrupt and none", r.Err, f.fsm.End())
		}
	}
}

// TestLookaheadIsBounded also checks that it keeps no entry, and so no erased message, that can't be applied any more.
func TestLookaheadIsBounded(t *testing.T) {
	f := newFixture(t, 1<<20)
	indexes := func() (all []uint64) {
		for _, e := range f.fsm.ahead.entries {
			all = append(all, e.index)
		}
		return all
	}

	quarter := slices.Grow(entryWith(0, "a"), mostAheadBytes)[:mostAheadBytes/4]
	for others := range uint64(6) {
		f.parseAhead(others, quarter)
	}
	must.Equal(t, indexes(), []uint64{2, 3, 4, 5})

	f.parseAhead(2, quarter) // from a new leader
	must.Equal(t, indexes(), []uint64{2, 3, 4})

	f.must(Encode(SetRules{})) // from yet another one
	must.Equal(t, indexes(), []uint64{3, 4})

	f.parseAhead(2, Encode(SetRules{}))
	f.fsm.ParseAhead(&raft.Log{Index: 5, Type: raft.LogConfiguration, Data: quarter})
	f.fsm.ParseAhead(&raft.Log{Index: 5})
	must.Equal(t, indexes(), []uint64{3, 4})
}

// TestDamagedEntryIsNotTaken flips each bit of a batch, as on its way to a follower. That must neither cause a panic
// nor give a result.
func TestDamagedEntryIsNotTaken(t *testing.T) {
	var b message.Builder
	draft := message.Draft{Headers: []message.Header{{Key: "k"}}, Payload: []byte("payload")}
	b.Add(1, message.Entry{Topic: "a", Draft: draft})
	valid := EncodePublish(at(0), [][]byte{b.Encode(nil, message.ProducerID{1})})

	f := newFixture(t, 1<<20)
	for bit := 8 * publishHeadBytes; bit < 8*len(valid); bit++ {
		entry := slices.Clone(valid)
		entry[bit/8] ^= 1 << (bit % 8)
		f.parseAhead(0, entry)
		if f.fsm.ahead.take(&raft.Log{Index: f.index + 1, Data: entry}) != nil {
			t.Fatalf("the entry is accepted with bit %d flipped", bit)
		}
	}
}
