package raftfsm

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"

	"pgregory.net/rapid"
)

// model is the state machine in maps and slices. It knows nothing of batches'
// encoding, runs, pages or files, and forgets producers as slowly as it likes.
type model struct {
	clock     Clock
	confirmed int64 // the newest time that was confirmed
	messages  []modelMessage
	topics    []string // in order of id
	last      map[string]uint64
	producers []*modelProducer // by last activity
	retention int64
	limit     int
}

type modelMessage struct {
	topic, payload string
	prev           uint64
	time           int64
}

type modelProducer struct {
	id            string
	seen          int64
	atomicBatches []modelAtomicBatch
	outcomes      []Outcome // of each number; Stored as a retry sees it: Duplicate
}

type modelAtomicBatch []modelEntry

type modelEntry struct {
	topic, payload string
	expected       *uint64
}

type modelBatch struct {
	producer      string
	number        uint64
	atomicBatches []modelAtomicBatch
}

func (b modelBatch) encode() []byte {
	var builder message.Builder
	var id message.ProducerID
	copy(id[:], b.producer)
	for i, ab := range b.atomicBatches {
		var entries []message.Entry
		for _, e := range ab {
			entries = append(entries, message.Entry{
				Topic: e.topic, Draft: message.Draft{Payload: []byte(e.payload)}, Expected: e.expected,
			})
		}
		number := uint64(0)
		if b.producer != "" {
			number = b.number + uint64(i)
		}
		builder.Add(number, entries...)
	}
	return builder.Encode(nil, id)
}

// publish returns one outcome per atomic batch in each batch.
func (m *model) publish(now Clock, batches []modelBatch) [][]Outcome {
	m.tick(now)
	m.producers = slices.DeleteFunc(m.producers, func(p *modelProducer) bool {
		return p.seen < m.clock.Uptime-m.retention
	})
	var out [][]Outcome
	for _, b := range batches {
		out = append(out, m.batch(b))
	}
	return out
}

// lastTime returns the time of the newest message.
func (m *model) lastTime() int64 {
	if len(m.messages) == 0 {
		return 0
	}
	return m.messages[len(m.messages)-1].time
}

// tick takes a leader's clock.
func (m *model) tick(now Clock) {
	before := m.clock
	m.clock.Uptime = max(before.Uptime, now.Uptime)
	late := now.Time < before.Time-int64(time.Minute)
	wrong := late && !now.Confirmed && now.Time < m.confirmed
	switch {
	case wrong:
		m.clock.Time += m.clock.Uptime - before.Uptime
	case late || now.Time > before.Time:
		m.clock.Time = now.Time
	}
	if newest := m.lastTime(); m.clock.Time >= newest-int64(time.Minute) {
		m.clock.Time = max(m.clock.Time, newest)
	}
	if now.Confirmed {
		m.confirmed = m.clock.Time
	}
}

func (m *model) batch(b modelBatch) []Outcome {
	if b.producer == "" {
		var out []Outcome
		for _, ab := range b.atomicBatches {
			out = append(out, m.atomicBatch(ab))
		}
		return out
	}

	// Find or add the producer, and make it the most recently active.
	i := slices.IndexFunc(m.producers, func(p *modelProducer) bool { return p.id == b.producer })
	var p *modelProducer
	switch {
	case i >= 0:
		p = m.producers[i]
		m.producers = slices.Delete(m.producers, i, i+1)
	case b.number != 1:
		return slices.Repeat([]Outcome{{Kind: ProducerUnknown}}, len(b.atomicBatches))
	default:
		p = &modelProducer{id: b.producer}
		if len(m.producers) == m.limit {
			m.producers = m.producers[1:]
		}
	}
	p.seen = m.clock.Uptime
	m.producers = append(m.producers, p)

	// A used number with other content refuses the whole batch.
	for j, ab := range b.atomicBatches {
		if i := int(b.number) - 1 + j; i < len(p.atomicBatches) && !reflect.DeepEqual(ab, p.atomicBatches[i]) {
			return slices.Repeat([]Outcome{{Kind: NumberReused, Seq: uint64(len(p.atomicBatches) + 1), Index: uint32(j)}},
				len(b.atomicBatches))
		}
	}

	var out []Outcome
	for j, ab := range b.atomicBatches {
		number := b.number + uint64(j)
		switch last := uint64(len(p.outcomes)); {
		case number > last+1:
			out = append(out, Outcome{Kind: NumberGap, Seq: last + 1})
		case number <= last:
			out = append(out, p.outcomes[number-1])
		default:
			v := m.atomicBatch(ab)
			out = append(out, v)
			if v.Kind == Stored {
				v.Kind = Duplicate
			}
			p.atomicBatches, p.outcomes = append(p.atomicBatches, ab), append(p.outcomes, v)
		}
	}
	return out
}

func (m *model) atomicBatch(ab modelAtomicBatch) Outcome {
	for i, e := range ab {
		if e.expected != nil && m.last[e.topic] != *e.expected {
			return Outcome{Kind: ConditionFailed, Seq: m.last[e.topic], Index: uint32(i)}
		}
	}
	v := Outcome{Kind: Stored, Seq: uint64(len(m.messages) + 1)}
	for _, e := range ab {
		if m.last[e.topic] == 0 {
			m.topics = append(m.topics, e.topic)
		}
		m.messages = append(m.messages, modelMessage{e.topic, e.payload, m.last[e.topic], m.clock.Time})
		m.last[e.topic] = uint64(len(m.messages))
	}
	return v
}

// expand converts the merged outcomes of a batch to one per atomic batch, as a client does.
func expand(list []Outcome, atomicBatches []modelAtomicBatch) ([]Outcome, error) {
	var out []Outcome
	for _, o := range list {
		seq := o.Seq
		for range o.AtomicBatches {
			if len(atomicBatches) == 0 {
				return nil, fmt.Errorf("outcomes for more atomic batches than there are: %v", list)
			}
			v := Outcome{Kind: o.Kind, Seq: seq, Index: o.Index}
			if o.Kind == Stored || o.Kind == Duplicate {
				seq += uint64(len(atomicBatches[0]))
			}
			out, atomicBatches = append(out, v), atomicBatches[1:]
		}
	}
	if len(atomicBatches) > 0 {
		return nil, fmt.Errorf("%d atomic batches without an outcome", len(atomicBatches))
	}
	return out, nil
}

// TestModel compares the state machine with the model through random entries,
// retries, conditions, cuts, builds and restarts from snapshots.
func TestModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f := &fixture{tb: t, disk: disk.NewMem(1)}
		f.open()
		f.must(Encode(Genesis{
			Cluster: testCluster, Settings: Settings{SegmentBytes: 600, PayloadLimit: 1 << 20}, ProducerRetention: 40,
		}))
		m := &model{last: make(map[string]uint64), retention: 40, limit: 3}
		f.fsm.state.producers.maxProducers = m.limit
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			switch rapid.IntRange(0, 9).Draw(t, "step") {
			case 0:
				f.build()
			case 1:
				snapshot := f.snapshot()
				f.open()
				if err := f.restore(snapshot); err != nil {
					t.Fatal(err)
				}
				f.fsm.state.producers.maxProducers = m.limit
			default:
				comparePublish(t, f, m)
			}
		}
		compareState(t, f, m)
	})
}

func comparePublish(t *rapid.T, f *fixture, m *model) {
	now := at(m.clock.Uptime + int64(rapid.IntRange(-5, 20).Draw(t, "time")))
	ahead := rapid.SampledFrom([]time.Duration{0, 0, 0, time.Second, time.Hour, 24 * time.Hour}).Draw(t, "ahead")
	now.Time = max(now.Time, 0) + int64(ahead)
	now.Confirmed = rapid.Bool().Draw(t, "confirmed")
	var batches []modelBatch
	var encoded [][]byte
	for range rapid.IntRange(1, 3).Draw(t, "batches") {
		b := drawBatch(t, m)
		batches = append(batches, b)
		encoded = append(encoded, b.encode())
	}
	entry := EncodePublish(now, encoded)
	before := slices.Clone(entry)
	r := f.must(entry)
	if !slices.Equal(entry, before) {
		t.Fatal("the entry's bytes were changed")
	}
	for i, want := range m.publish(now, batches) {
		got, err := expand(r.Outcomes[i], batches[i].atomicBatches)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(got, want) {
			t.Fatalf("batch %v: got %v, want %v", batches[i], got, want)
		}
	}
}

func drawBatch(t *rapid.T, m *model) modelBatch {
	b := modelBatch{producer: rapid.SampledFrom([]string{"", "p", "q", "r", "s"}).Draw(t, "producer")}
	var used []modelAtomicBatch
	if b.producer != "" {
		next := uint64(1)
		for _, p := range m.producers {
			if p.id == b.producer {
				next, used = uint64(len(p.outcomes))+1, p.atomicBatches
			}
		}
		back := rapid.IntRange(-1, 4).Draw(t, "back")
		b.number = uint64(max(1, int(next)-back))
	}
	for j := range rapid.IntRange(1, 4).Draw(t, "atomic batches") {
		if i := int(b.number) - 1 + j; i >= 0 && i < len(used) && rapid.IntRange(0, 5).Draw(t, "same") > 0 {
			b.atomicBatches = append(b.atomicBatches, used[i])
		} else {
			b.atomicBatches = append(b.atomicBatches, drawAtomicBatch(t, m))
		}
	}
	return b
}

func drawAtomicBatch(t *rapid.T, m *model) (ab modelAtomicBatch) {
	for range rapid.IntRange(1, 3).Draw(t, "messages") {
		e := modelEntry{
			topic:   rapid.SampledFrom([]string{"a", "b/c", "b/d", "b/c/e", "f/g/h", "f/g/i"}).Draw(t, "topic"),
			payload: rapid.SampledFrom([]string{"", "x", "some longer payload"}).Draw(t, "payload"),
		}
		switch rapid.IntRange(0, 7).Draw(t, "condition") {
		case 0, 1:
			last := m.last[e.topic]
			e.expected = &last
		case 2:
			e.expected = new(uint64)
			*e.expected = uint64(rapid.IntRange(0, 9).Draw(t, "expected"))
		}
		ab = append(ab, e)
	}
	return ab
}

func compareState(t *rapid.T, f *fixture, m *model) {
	// The messages.
	var got []modelMessage
	volumes := make(map[string]TopicStats)
	for i, r := range f.stream() {
		if err := r.Check(); err != nil || r.Seq() != uint64(i+1) {
			t.Fatalf("message %d has seq %d: %v", i, r.Seq(), err)
		}
		name := f.topics.Name(r.Topic())
		got = append(got, modelMessage{name, string(r.Payload()), r.Prev(), r.Time()})
		v := volumes[name]
		volumes[name] = TopicStats{
			Messages: v.Messages + 1, Bytes: v.Bytes + uint64(message.Stride(len(r))), LastSeq: r.Seq(),
		}
	}
	if !slices.Equal(got, m.messages) {
		t.Fatalf("stream is %v, want %v", got, m.messages)
	}

	// The topics and their stats.
	var names []string
	stats, _ := f.fsm.AllTopicStats()
	for id := range stats.Len() {
		s := stats.At(id)
		name := f.topics.Name(id)
		names = append(names, name)
		if s != volumes[name] {
			t.Fatalf("topic %s has %+v, want %+v", name, s, volumes[name])
		}
	}
	if !slices.Equal(names, m.topics) || int(f.topics.Len()) != len(names) {
		t.Fatalf("topics are %v, want %v", names, m.topics)
	}

	// The view and the producers.
	v := f.fsm.View()
	if v.LastSeq != uint64(len(m.messages)) || v.LastTime != m.lastTime() || v.Uptime != m.clock.Uptime ||
		v.Producers != len(m.producers) || f.tip.Head() != v.LastSeq {
		t.Fatalf("view is %+v, tip ends at %d", v, f.tip.Head())
	}
	for _, p := range m.producers {
		var id message.ProducerID
		copy(id[:], p.id)
		if last, ok := f.fsm.Producer(id); !ok || last.Last != uint64(len(p.outcomes)) {
			t.Fatalf("producer %s has come to %d, want %d", p.id, last, len(p.outcomes))
		}
	}
}
