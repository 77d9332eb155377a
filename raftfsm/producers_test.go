package raftfsm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"testing"

	"chorale/internal/access"
	"chorale/internal/disk"
	"chorale/internal/message"

	"pgregory.net/rapid"
)

// numbered returns a batch of a producer, with one atomic batch for each entry.
func numbered(id message.ProducerID, tenant access.ID, instance, number uint64, entries ...message.Entry) []byte {
	var b message.Builder
	for i, e := range entries {
		b.Add(number+uint64(i), e)
	}
	batch := b.EncodeInstance(nil, id, instance)
	message.SetProducer(batch, id, uint64(tenant))
	return batch
}

func (f *fixture) outcomes(uptime int64, batch []byte) []Outcome {
	return f.must(EncodePublish(at(uptime), [][]byte{batch})).Outcomes[0]
}

// TestOtherContent changes each part of a message in turn, and sends it under a used number.
func TestOtherContent(t *testing.T) {
	withCRC := func(text string) message.Draft {
		return message.Draft{Payload: binary.LittleEndian.AppendUint32([]byte(text), message.Sum([]byte(text)))}
	}
	all := []message.Entry{
		{Topic: "a"}, {Topic: "b"}, {Topic: "a", Expected: new(uint64(0))}, {Topic: "a", Expected: new(uint64(99))},
		{Topic: "a", Draft: message.Draft{Payload: []byte{0}}},
		{Topic: "a", Draft: message.Draft{Headers: []message.Header{{Key: "k"}}}},
		{Topic: "a", Draft: withCRC("one")}, {Topic: "a", Draft: withCRC("two")},
	}
	f, id := newFixture(t, 1<<20), message.ProducerID{1}
	f.outcomes(1, numbered(id, 0, 0, 1, all...))
	for used := range all {
		for sent, e := range all {
			got := f.outcomes(1, numbered(id, 0, 0, uint64(used+1), e))[0]
			if (got.Kind == NumberReused) != (used != sent) {
				t.Errorf("message %d under the number of message %d: got %v", sent, used, got.Kind)
			}
		}
	}
}

// TestShares lets three tenants compete for a small table. A tenant must lose nothing to the others while it holds at
// most an equal share. A second replica restores a snapshot now and then, and must make the same choices.
func TestShares(t *testing.T) {
	const tenants, maxProducers, maxBytes = 3, 6, 600
	rapid.Check(t, func(t *rapid.T) {
		steady := &fixture{tb: t, disk: disk.NewMem(1)}
		restarted := &fixture{tb: t, disk: disk.NewMem(1)}
		both := []*fixture{steady, restarted}
		for _, f := range both {
			f.open()
			f.must(Encode(Genesis{Cluster: testCluster, Settings: Settings{SegmentBytes: 1 << 20, PayloadLimit: 100}}))
		}

		type footprint struct{ producers, bytes int }
		footprints := func() (out [tenants]footprint) {
			for _, slot := range steady.fsm.state.producers.index {
				p := steady.fsm.state.producers.slots.At(slot)
				out[p.tenant] = footprint{out[p.tenant].producers + 1, out[p.tenant].bytes + p.bytes()}
			}
			return out
		}

		for step := range int64(rapid.IntRange(1, 60).Draw(t, "steps")) {
			// Draw an entry that opens a producer, or publishes with mixed outcomes.
			tenant := access.ID(rapid.IntRange(0, tenants-1).Draw(t, "tenant"))
			id := message.ProducerID{1, byte(tenant), byte(rapid.IntRange(0, 4).Draw(t, "producer"))}
			p, _ := steady.fsm.Producer(id)
			entry := Encode(OpenProducer{Producer: id, Tenant: tenant, Instance: p.Instance + 1, Uptime: step / 3})
			if rapid.IntRange(0, 5).Draw(t, "publish") > 0 {
				kinds := rapid.SampledFrom([]message.Entry{{Topic: "a"}, {Topic: "a", Expected: new(uint64(9999))}})
				batch := numbered(id, tenant, p.Instance, p.Last+1, rapid.SliceOfN(kinds, 1, 12).Draw(t, "atomic batches")...)
				entry = EncodePublish(at(step/3), [][]byte{batch})
			}

			if rapid.IntRange(0, 4).Draw(t, "restart") == 0 {
				restarted.restartFromSnapshot()
			}

			before := footprints()
			for _, f := range both {
				f.fsm.state.producers.maxProducers = maxProducers
				f.fsm.state.producers.maxBytes = maxBytes
				f.must(entry)
			}

			// The other tenants have kept their shares, and the table is within its limits.
			var total footprint
			for other, now := range footprints() {
				was := before[other]
				total = footprint{total.producers + now.producers, total.bytes + now.bytes}
				lostProducer := now.producers < min(was.producers, maxProducers/tenants)
				lostOutcomes := now.producers == was.producers && was.bytes <= maxBytes/tenants && now.bytes < was.bytes
				if access.ID(other) != tenant && (lostProducer || lostOutcomes) {
					t.Fatalf("tenant %d made tenant %d go from %+v to %+v", tenant, other, was, now)
				}
			}
			if counted := steady.fsm.state.producers.bytes; total.producers > maxProducers || total.bytes > maxBytes ||
				total.bytes != counted {
				t.Fatalf("the table holds %+v, and has counted %d bytes", total, counted)
			}
		}

		if !bytes.Equal(steady.snapshot(), restarted.snapshot()) {
			t.Fatal("the replicas differ")
		}
	})
}

// TestNeighbourKeepsOutcomes lets one tenant flood the table, while the producer of another tenant is idle.
func TestNeighbourKeepsOutcomes(t *testing.T) {
	f, quiet := newFixture(t, 1<<20), message.ProducerID{1}
	f.fsm.state.producers.maxProducers, f.fsm.state.producers.maxBytes = 10, 500
	pair := []message.Entry{{Topic: "a", Expected: new(uint64(9999))}, {Topic: "a"}}
	f.outcomes(1, numbered(quiet, 1, 0, 1, pair...))
	for i := range byte(30) {
		f.outcomes(2, numbered(message.ProducerID{2, i}, 2, 0, 1, slices.Repeat(pair, 3)...))
	}
	if got := f.outcomes(3, numbered(quiet, 1, 0, 1, pair...)); len(got) != 2 || got[0].Kind != ConditionFailed ||
		got[1].Kind != Duplicate {
		t.Errorf("got %v for the retry", got)
	}
}

func TestFencing(t *testing.T) {
	f, id := newFixture(t, 1<<20), message.ProducerID{1}
	open := func(instance uint64) error {
		return f.apply(Encode(OpenProducer{Producer: id, Instance: instance})).Err
	}
	send := func(instance, number uint64, want OutcomeKind) {
		t.Helper()
		if got := f.outcomes(1, numbered(id, 0, instance, number, message.Entry{Topic: "a"}))[0].Kind; got != want {
			t.Errorf("instance %d, number %d: got %v, want %v", instance, number, got, want)
		}
	}

	// An instance can publish only after it is opened.
	send(5, 1, ProducerUnknown)
	if err := open(5); err != nil {
		t.Fatal(err)
	}
	send(0, 1, Fenced) // a first request that arrives late
	send(5, 1, Stored)

	// A higher instance replaces it. Opening twice does no harm.
	if err := errors.Join(open(5), open(7), open(7)); err != nil {
		t.Fatal(err)
	}
	if err := open(5); !errors.Is(err, ErrFenced) {
		t.Errorf("a delayed command: got %v, want %v", err, ErrFenced)
	}

	// Only instance 7 can publish, also after a restart. It continues the numbers of instance 5.
	f.restartFromSnapshot()
	send(5, 1, Fenced)
	send(5, 2, Fenced)
	send(8, 2, Fenced)
	send(7, 1, Duplicate)
	send(7, 2, Stored)
}
