package raftfsm

import (
	"testing"

	"chorale/internal/access"
	"chorale/internal/message"

	"pgregory.net/rapid"
)

// TestOpenedProducersAreNeverLostSilently lets tenants open producers and leave throwaways. An open must find the last
// number or be refused. With one tenant, no opened producer is evicted at all.
func TestOpenedProducersAreNeverLostSilently(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f := newFixture(t, 1<<20)
		f.fsm.state.producers.maxProducers = 20
		tenants := rapid.IntRange(1, 6).Draw(t, "tenants")
		last := map[message.ProducerID]uint64{}

		for step := range 150 {
			tenant := access.ID(rapid.IntRange(0, tenants-1).Draw(t, "tenant"))
			if rapid.Bool().Draw(t, "throwaway") {
				f.outcomes(1, numbered(message.ProducerID{2, byte(step)}, tenant, 0, 1, message.Entry{Topic: "a"}))
				continue
			}

			id := message.ProducerID{1, byte(tenant), byte(rapid.IntRange(0, 12).Draw(t, "name"))}
			command, err := f.fsm.PrepareOpen(OpenProducer{Producer: id, Tenant: tenant, Instance: 1})
			if err != nil {
				if tenants == 1 && (last[id] > 0 || len(last) < 8) {
					t.Fatalf("producer %x with last number %d is refused, after %d others", id, last[id], len(last))
				}
				continue
			}

			f.must(command)
			if p, _ := f.fsm.Producer(id); p.Last != last[id] {
				t.Fatalf("producer %x has the last number %d, want %d", id, p.Last, last[id])
			}
			last[id]++
			f.outcomes(1, numbered(id, tenant, 1, last[id], message.Entry{Topic: "a"}))
		}
	})
}
