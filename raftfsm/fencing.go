package raftfsm

import (
	"errors"

	"chorale/internal/access"
	"chorale/internal/message"
)

// ErrFenced is the refusal of an OpenProducer that came after a higher instance.
var ErrFenced = errors.New("a newer instance of the producer has taken over")

var errNoProducer = errors.New("the command names no producer")

// OpenProducer is the command that makes an instance the only one that can publish as a producer. It creates the
// producer if necessary. The instance of a producer never decreases, so a repeated command does no harm.
//
// This is fencing. If a standby opens instance 8 while the old process still runs as instance 5, all later batches of
// the old process are refused. So the standby can continue after the producer's last number without a collision.
//
// The table of producers is bounded, and drops idle ones. The instance is then lost too. Only this command can create
// a producer with an instance, so a late batch of the old process is still refused.
type OpenProducer struct {
	Producer message.ProducerID `json:"producer,omitzero"`
	Tenant   access.ID          `json:"tenant,omitzero"` // a new producer counts toward its share of the table
	Instance uint64             `json:"instance,omitzero"`
	Uptime   int64              `json:"uptime,omitzero"` // the cluster's uptime in ns, to measure idle time
}

// openProducer applies an OpenProducer. It accepts the current instance again, so that a retry succeeds.
func (f *FSM) openProducer(_ uint64, c OpenProducer) error {
	if c.Producer == (message.ProducerID{}) {
		return errNoProducer
	}

	f.advanceUptime(c.Uptime)
	f.mu.Lock()
	defer f.mu.Unlock()

	table := f.state.producers
	now := f.state.clock.uptime
	slot, known := table.index[c.Producer]
	if !known {
		slot = f.addProducer(c.Producer, c.Tenant)
	}
	if c.Instance < table.slots.At(slot).instance {
		return ErrFenced
	}

	table.touch(slot, now) // restarts its idle time
	table.slots.Edit(slot).instance = c.Instance
	return nil
}

// addProducer adds a producer that is active now. The caller must hold f.mu.
func (f *FSM) addProducer(id message.ProducerID, tenant access.ID) (slot uint32) {
	return f.state.producers.add(producer{id: id, tenant: tenant, seen: f.state.clock.uptime})
}

// Producer describes a producer.
type Producer struct {
	Last     uint64 // number of the last atomic batch that was applied
	Instance uint64 // 0 if the producer was never opened
}

// Producer returns what is known about a producer.
func (f *FSM) Producer(id message.ProducerID) (_ Producer, ok bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p, ok := f.state.producers.find(id); ok {
		return Producer{p.last, p.instance}, true
	}
	return Producer{}, false
}
