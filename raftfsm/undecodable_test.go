package raftfsm

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"chorale/internal/message"
	"chorale/raftfsm/members"
	"chorale/raftfsm/snapshotfile"

	"github.com/hashicorp/raft"
)

// withUnknownField returns a copy of the JSON for each of its structs, with one more field in that struct.
func withUnknownField(b []byte) (all [][]byte) {
	for i, c := range b {
		isMap := bytes.HasSuffix(b[:i], []byte(`"objects":`)) || bytes.HasSuffix(b[:i], []byte(`],"subtrees":`))
		if c == '{' && !isMap {
			all = append(all, slices.Concat(b[:i+1], []byte(`"future":1,`), b[i+1:]))
		}
	}
	return all
}

// wantStopped checks that the replica has stopped once, with an error that has this advice, and that
// its state is as before.
func (f *fixture) wantStopped(what []byte, err error, before View, advice string) {
	f.tb.Helper()
	if !errors.Is(err, ErrHalted) || len(f.halted) != 1 || !strings.Contains(f.halted[0].Error(), advice) {
		f.tb.Errorf("%q: got %v, want a stop with the advice %q", what, err, advice)
	}
	if after := f.fsm.View(); after != before {
		f.tb.Errorf("%q: the state has changed from %+v to %+v", what, before, after)
	}
}

// TestUndecodableEntry checks that no committed entry is ever skipped, and that the leader wouldn't have proposed it.
func TestUndecodableEntry(t *testing.T) {
	stops := func(data []byte, advice string) {
		t.Helper()
		f := newFixture(t, 1000)
		before, l := f.fsm.View(), &raft.Log{Index: 2, Term: 1, Data: data}
		Seal(l)
		f.wantStopped(data, f.fsm.Apply(l).(Result).Err, before, advice)
		if CheckEntry(data) == nil {
			t.Errorf("%q: CheckEntry accepts it", data)
		}
	}

	// Each command with an unknown field.
	publish := EncodePublish(sampleClock, sampleBatches())
	entries := [][]byte{publish}
	for _, c := range sampleCommands {
		entries = append(entries, Encode(c))
		for _, b := range withUnknownField(Encode(c)) {
			stops(b, "upgrade this node")
		}
	}

	// Each kind of entry with a wrong head or length.
	for _, b := range entries {
		if err := CheckEntry(b); err != nil {
			t.Errorf("%q: %v", b, err)
		}
		stops(slices.Concat([]byte{byte(len(commands))}, b[1:]), "upgrade this node")     // unknown kind
		stops(slices.Concat(b[:1], []byte{entryVersion + 1}, b[2:]), "upgrade this node") // newer version
		stops(slices.Concat(b[:2], []byte{1}, b[3:]), malformedAdvice)                    // a reserved byte is set
		stops(slices.Concat(b, []byte("{}")), malformedAdvice)
		stops(b[:len(b)-1], malformedAdvice)
	}

	// An unknown name, a value of the wrong type, and a batch with a wrong checksum.
	stops(Encode(members.Change{Op: 99, ID: "n1"}), malformedAdvice)
	stops(bytes.Replace(Encode(CancelJob{Index: 1}), []byte(":1"), []byte(`:"1"`), 1), malformedAdvice)
	stops(bytes.Replace(publish, []byte("one"), []byte("two"), 1), malformedAdvice)
}

// TestInvalidTopicHalts applies a batch whose checksums are right, but whose second topic has an invalid name.
func TestInvalidTopicHalts(t *testing.T) {
	var b message.Builder
	b.Add(0, message.Entry{Topic: "a"})
	b.Add(0, message.Entry{Topic: "not//valid"})

	f := newFixture(t, 1000)
	r := f.apply(EncodePublish(sampleClock, [][]byte{b.Encode(nil, message.ProducerID{})}))
	if !errors.Is(r.Err, ErrCorrupt) || f.fsm.End() != 0 {
		t.Errorf("got %v and %d messages, want ErrCorrupt and none", r.Err, f.fsm.End())
	}
}

// emptySnapshot returns a snapshot without topics, producers and messages. It calls more before the last frame.
func emptySnapshot(state, manifest []byte, more func(*snapshotfile.Writer)) []byte {
	var b bytes.Buffer
	w := snapshotfile.NewWriter(&b)
	for s := snapshotfile.State; s <= snapshotfile.Memtables; s++ {
		w.Begin(s)
		text := map[snapshotfile.Section][]byte{snapshotfile.State: state, snapshotfile.Manifest: manifest}[s]
		w.Uvarint(uint64(len(text)))
		w.Bytes(text)
		if s == snapshotfile.Registers { // the section has a version and a count
			w.Uvarint(0)
		}
	}
	more(w)
	w.End()
	return b.Bytes()
}

// TestUndecodableSnapshot checks that a node stops at a snapshot that is intact, but has something
// that it doesn't know.
func TestUndecodableSnapshot(t *testing.T) {
	none, nothing := []byte("{}"), func(*snapshotfile.Writer) {}
	if err := newFixture(t, 0).restore(emptySnapshot(none, none, nothing)); err != nil {
		t.Fatal(err)
	}
	stops := func(snapshot []byte, advice string) {
		t.Helper()
		f := newFixture(t, 1000)
		before := f.fsm.View()
		f.wantStopped(snapshot, f.restore(snapshot), before, advice)
	}
	sections := sampleSections(t)
	for _, b := range withUnknownField(marshal(t, sections["snapshot-state"])) {
		stops(emptySnapshot(b, none, nothing), `upgrade this node: snapshot: unknown field "future"`)
	}
	for _, b := range withUnknownField(marshal(t, sections["snapshot-manifest"])) {
		stops(emptySnapshot(none, b, nothing), `upgrade this node: snapshot: unknown field "future"`)
	}
	stops(emptySnapshot([]byte(`{"features":200,"future":1}`), none, nothing), "feature level 200")
	stops(emptySnapshot([]byte("{}{}"), none, nothing), malformedAdvice)
	stops(emptySnapshot(none, []byte("{}{}"), nothing), malformedAdvice)
	stops(emptySnapshot(none, none, func(w *snapshotfile.Writer) { w.Uvarint(1) }), malformedAdvice)
	stops(emptySnapshot(none, none, func(w *snapshotfile.Writer) { w.Begin(99); w.Uvarint(1) }), malformedAdvice)
}
