package raftfsm

// Any client that may publish can fill the tables of producers and registers. At their full limits, these take about
// 700 MiB, so a small node would run out of memory, and again at each start. So a cluster of small nodes gets only a
// part of those limits. All nodes must refuse the same writes, so that part can't depend on a node's own memory. It
// follows from Genesis.Capacity, the highest topic limit so far, which already says how much memory the nodes have.
//
// For example, nodes with 1 GiB begin with a limit of 3,000,000 topics, and so with three eighths: 375,000 producers
// and 96 MiB of registers. The part grows when an operator raises the topic limit. It never shrinks, because a lower
// topic limit must not evict producers or stop groups.
const (
	// fullCapacity is the Genesis.Capacity from which on the full limits apply.
	fullCapacity = 8_000_000
	// Even the smallest node has the memory for the limits of minCapacity.
	minCapacity = fullCapacity / 8
)

// partOf returns the part of a full limit that applies to the cluster.
func (g Genesis) partOf(limit int64) int64 {
	return limit * min(max(g.Capacity, minCapacity), fullCapacity) / fullCapacity
}

// followCapacity sets the limits that depend on Genesis.Capacity. The caller must hold f.mu, and call publishRegisters
// afterwards.
func (f *FSM) followCapacity() {
	s := &f.state
	if s.genesis.Capacity == 0 { // the full limits stay
		return
	}

	s.producers.maxProducers = int(s.genesis.partOf(MaxProducers))
	s.producers.maxBytes = int(s.genesis.partOf(MaxOutcomeBytes))

	// begin opens a transaction, so that publishRegisters shows readers the new limit.
	s.registers.begin()
	s.registers.limit = min(s.genesis.partOf(RegistersLimit), f.registersLimit) // tests can set a lower limit
}
