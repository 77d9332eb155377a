package raftfsm

import (
	"fmt"
	"maps"
	"testing"

	"chorale/internal/access"
	"chorale/internal/message"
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
		{"one tenant takes almost all", "a", 79_000, Stored},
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
