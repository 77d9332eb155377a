package raftfsm

import (
	"errors"

	"chorale/internal/access"
	"chorale/internal/message"
)

// This file keeps throwaway producers from evicting named ones.
//
// The problem: a program that creates a publisher for each request fills the table of producers. Its tenant then gives
// up the producer that has been idle the longest, which may be that of a daily job. The job opens its producer, learns
// that its last number is 0, and publishes everything again.
//
// The rule: a producer that is created by opening it counts toward a second share of its tenant. A full table evicts
// from the largest share, so the throwaways evict each other. The state machine takes that share for one more tenant,
// so only the leader knows the rule.
//
// A share of opened producers can still become the largest. The leader then refuses to open unknown producers in it,
// because it can't tell a new one from one that was evicted.

// ErrProducersFull is the refusal of a producer that is new, or that the table may have evicted.
var ErrProducersFull = errors.New("the tenant has too many named producers")

// openedShare marks the second share of a tenant. No token's ID has this bit.
const openedShare access.ID = 1 << 62

// PrepareOpen returns the command that the leader proposes to open a tenant's producer, or ErrProducersFull.
func (f *FSM) PrepareOpen(c OpenProducer) ([]byte, error) {
	c.Tenant |= openedShare
	if !f.mayOpen(c.Producer, c.Tenant) {
		return nil, ErrProducersFull
	}
	return Encode(c), nil
}

func (f *FSM) mayOpen(id message.ProducerID, share access.ID) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	t := f.state.producers
	own := t.tenants[share]
	if _, known := t.find(id); known || own == nil {
		return true
	}

	// Below half, the share is never the largest in a full table whose other producers belong to one tenant.
	hasHalf := own.producers+1 >= t.maxProducers/2
	// A share that has lost a producer stays about as large as the largest, until many producers expire.
	mayBeEvicted := len(t.index) >= t.maxProducers*9/10 && own.producers+2 >= t.byProducers.first().producers
	return !hasHalf && !mayBeEvicted
}
