package raftfsm

import (
	"bytes"
	"fmt"
	"maps"
	"testing"

	"chorale/internal/access"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/wait"

	"pgregory.net/rapid"
)

func batchWithWrites(tenant access.ID, messages []message.Entry, writes ...message.Write) []byte {
	for _, w := range writes {
		messages = append(messages, w.Entry())
	}
	var b message.Builder
	b.Add(0, messages...)
	batch := b.Encode(nil, message.ProducerID{})
	message.SetProducer(batch, message.ProducerID{}, uint64(tenant))
	return batch
}

// registersModel is a map with a counter.
type registersModel struct {
	values       map[string]string // value@version
	versions     map[string]uint64
	version, seq uint64
}

// draw returns a random batch, and applies it to the model.
func (m *registersModel) draw(rt *rapid.T) (batch []byte, want Outcome) {
	var messages []message.Entry
	want = Outcome{Kind: Stored, Seq: m.seq + 1, AtomicBatches: 1}
	for i := range rapid.IntRange(0, 2).Draw(rt, "messages") {
		messages = append(messages, message.Entry{Topic: "t"})
		if rapid.IntRange(0, 9).Draw(rt, "wrong condition") == 0 && want.Kind == Stored {
			messages[i].Expected = new(m.seq + 1)
			want = Outcome{Kind: ConditionFailed, Seq: m.seq, Index: uint32(i), AtomicBatches: 1}
		}
	}

	// The conditions of writes are checked first, so their failure takes precedence.
	keys := rapid.SliceOfNDistinct(rapid.SampledFrom([]string{"a", "ab", "a/b", "b"}), 1, 3, rapid.ID).Draw(rt, "keys")
	var writes []message.Write
	writeFailed := false
	for i, key := range keys {
		w := message.Write{Key: key, Value: []byte(rapid.SampledFrom([]string{"", "x", "y"}).Draw(rt, "value"))}
		w.CheckOnly = rapid.IntRange(0, 4).Draw(rt, "only check") == 0
		switch rapid.IntRange(0, 9).Draw(rt, "condition") {
		case 0:
			w.Expected = new(m.versions[key] + 1)
			if !writeFailed {
				want = Outcome{Kind: ConditionFailed, Seq: m.version, Index: uint32(len(messages) + i), AtomicBatches: 1}
			}
			writeFailed = true
		case 1, 2, 3, 4:
			w.Expected = new(m.versions[key])
		}
		writes = append(writes, w)
	}

	if want.Kind == Stored {
		m.apply(len(messages), writes)
	}
	return batchWithWrites(0, messages, writes...), want
}

func (m *registersModel) apply(messages int, writes []message.Write) {
	m.seq += uint64(messages)
	m.version++
	for _, w := range writes {
		switch {
		case w.CheckOnly:
		case len(w.Value) == 0:
			delete(m.values, w.Key)
			delete(m.versions, w.Key)
		default:
			m.values[w.Key] = fmt.Sprintf("%s@%d", w.Value, m.version)
			m.versions[w.Key] = m.version
		}
	}
}

func registerValues(r Registers) map[string]string {
	out := map[string]string{}
	for key, register := range r.Below("") {
		out[key] = fmt.Sprintf("%s@%d", register.Value, register.Version)
	}
	return out
}

// TestRegistersAgainstModel also has a node that only gets snapshots. The readers of both must be woken by each change.
func TestRegistersAgainstModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		f, behind := newFixture(rt, 1<<20), newFixture(rt, 1<<20)
		m := registersModel{values: map[string]string{}, versions: map[string]uint64{}}

		// follow makes a change, and compares what readers then see with the model.
		follow := func(f *fixture, change func()) {
			before := f.fsm.Registers()
			was := registerValues(before)
			_, changed := before.Get("a")
			change()

			now := f.fsm.Registers()
			switch {
			case !maps.Equal(registerValues(now), m.values) || now.Version() != m.version || f.fsm.End() != m.seq:
				rt.Fatalf("got %v, version %d, seq %d; want %+v", registerValues(now), now.Version(), f.fsm.End(), m)
			case was["a"] != m.values["a"] && !wait.Closed(changed):
				rt.Fatal("the reader of a changed register wasn't woken")
			case !maps.Equal(registerValues(before), was):
				rt.Fatal("an old value of Registers has changed")
			}
		}

		rt.Repeat(map[string]func(*rapid.T){
			"publish": func(rt *rapid.T) {
				follow(f, func() {
					var batches [][]byte
					var want [][]Outcome
					for range rapid.IntRange(1, 3).Draw(rt, "batches") {
						batch, outcome := m.draw(rt)
						batches, want = append(batches, batch), append(want, []Outcome{outcome})
					}
					if got := f.must(EncodePublish(at(1), batches)).Outcomes; fmt.Sprint(got) != fmt.Sprint(want) {
						rt.Fatalf("got %v, want %v", got, want)
					}
				})
			},
			"send a snapshot": func(rt *rapid.T) {
				follow(behind, func() {
					if err := behind.restore(f.snapshot()); err != nil {
						rt.Fatal(err)
					}
				})
				if got, want := behind.fsm.Registers().bytes, f.fsm.Registers().bytes; got != want {
					rt.Fatalf("the restored registers count %d bytes, want %d", got, want)
				}
			},
		})
	})
}

func TestRegistersAreLimited(t *testing.T) {
	f := newFixture(t, 1<<20)
	f.fsm.state.registers.limit = 80_000

	for _, step := range []struct {
		what, key string
		bytes     int
		want      OutcomeKind
	}{
		{"one register takes almost all", "a", 79_000, Stored},
		{"a new register", "b", 1000, RegistersFull},
		{"an existing one grows beyond the limit", "a", 89_000, Stored},
		{"but not by more than an eighth", "a", 90_000, RegistersFull},
		{"deleting what doesn't exist", "b", 0, Stored},
		{"a deletion", "a", 0, Stored},
		{"it has freed the space", "b", 79_000, Stored},
	} {
		write := message.Write{Key: step.key, Value: make([]byte, step.bytes)}
		if got := f.outcomes(1, batchWithWrites(7, nil, write))[0].Kind; got != step.want {
			t.Errorf("%s: got %v, want %v", step.what, got, step.want)
		}

		if err := f.restore(f.snapshot()); err != nil {
			t.Fatal(err)
		}
	}
}

// TestRefusedMessagesWriteNoRegister checks each reason that isn't the version of a register or a topic.
func TestRefusedMessagesWriteNoRegister(t *testing.T) {
	f := newFixture(t, 1<<20)
	f.publishNames(0, "deleted/a", "few/a")
	before := f.fsm.End()
	f.must(Encode(Delete{Filter: "deleted/**", AsOf: before}))
	after := f.fsm.End()
	for subtree, quota := range map[string]access.Quota{"few/**": {Topics: 1}, "small/**": {StoredBytes: 1}} {
		f.must(Encode(access.Change{Limit: &access.Limit{Scope: access.Scope{Subtree: subtree}, Quota: quota}}))
	}

	for i, c := range []struct {
		what, topic string
		since       uint64
		want        OutcomeKind
	}{
		{"a deletion matches the topic", "deleted/new", before, ConditionFailed},
		{"it matches the input of a dead letter", "failed/_dead/deleted/a", before, ConditionFailed},
		{"or that of an earlier letter", "triage/_dead/failed/_dead/deleted/a", before, ConditionFailed},
		{"even if the dead-letter topic ends in _dead", "failed/_dead/_dead/deleted/a", before, ConditionFailed},
		{"a dead letter of another topic", "failed/_dead/other", before, Stored},
		{"without messages, any deletion counts", "", before, ConditionFailed},
		{"the topic limit", "few/b", after, TooManyTopics},
		{"the quota for stored bytes", "small/a", after, StorageFull},
		{"a deletion of other topics", "other", before, Stored},
		{"an earlier deletion", "deleted/new", after, Stored},
		{"an earlier deletion, without messages", "", after, Stored},
	} {
		var messages []message.Entry
		if c.topic != "" {
			messages = append(messages, message.Entry{Topic: c.topic})
		}
		condition := message.Write{Key: "condition", CheckOnly: true}.UnlessDeleted(c.since)
		write := message.Write{Key: fmt.Sprint(i), Value: []byte("x")}

		end := f.fsm.End()
		got := f.outcomes(1, batchWithWrites(0, messages, condition, write))[0].Kind
		register, _ := f.fsm.Registers().Get(write.Key)
		written := register.Version != 0
		if got != c.want || written != (c.want == Stored) || (!written && f.fsm.End() != end) {
			t.Errorf("%s: got %v, version %d, %d messages; want %v", c.what, got, register.Version, f.fsm.End()-end, c.want)
		}
	}
}

// TestFloorSeparatesInheritedRegisters restores a state into a new cluster, whose writes must be above the floor.
func TestFloorSeparatesInheritedRegisters(t *testing.T) {
	f := newFixture(t, 1<<20)
	write := func(key string) { f.outcomes(1, batchWithWrites(0, nil, message.Write{Key: key, Value: []byte("x")})) }
	inherited := func(key string) bool {
		register, _ := f.fsm.Registers().Get(key)
		if register.Version == 0 {
			t.Fatalf("the register %s doesn't exist", key)
		}
		return register.Version < f.fsm.Registers().Floor()
	}
	write("old")
	write("rewritten")
	must.Equal(t, inherited("old"), false)

	saved := must.Get(ReadSaved(bytes.NewReader(f.snapshot())))
	var to sink
	must.OK(t, must.Get(saved.ForNewCluster(NewCluster{testCluster, 1}, disk.NewMem(1), "segments")).Persist(&to))
	must.OK(t, f.restore(to.Bytes()))
	must.Equal(t, inherited("rewritten"), true)

	write("rewritten")
	must.OK(t, f.restore(f.snapshot()))
	must.Equal(t, inherited("old"), true)
	must.Equal(t, inherited("rewritten"), false)
}
