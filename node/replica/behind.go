package replica

import "cmp"

// This file decides when a node is so far behind that its clients must leave.
//
// The problem: a node with a slow disk or link still hears the leader's heartbeats. Its subscribers get each message
// later and later, although other nodes have it. But if all followers lag because the cluster is busy, sending their
// clients to the leader would make things worse.
//
// The rule: a node compares itself with the median of the members, not with the leader. It is behind once it lacks what
// a majority had lagChecks ago. It stays behind until it has what a majority had recoveredChecks ago, so that a lag
// close to the limit doesn't send clients back and forth. A node that keeps up with the median is never behind, so a
// majority of the members always stays.
//
// For example, if the two followers are 1 s and 15 s behind the leader, the second isn't ready. If they are 12 s and
// 15 s behind, both are ready.

// recoveredChecks is the lag at which a node that was behind is ready again.
const recoveredChecks = 2

// lagMeter applies that rule. The zero value is ready. It isn't safe for concurrent use.
type lagMeter struct {
	majoritySeqs [lagChecks + 1]uint64 // by their age in checks
	behind       bool
}

// check reports whether a node that has applied ownSeq is behind. Call it once per checkEvery. majoritySeq is 0 if it
// is unknown, as during an election.
func (m *lagMeter) check(ownSeq, majoritySeq uint64) bool {
	copy(m.majoritySeqs[1:], m.majoritySeqs[:])
	m.majoritySeqs[0] = cmp.Or(majoritySeq, m.majoritySeqs[1])

	allowed := lagChecks
	if m.behind {
		allowed = recoveredChecks
	}
	m.behind = ownSeq < m.majoritySeqs[allowed]
	return m.behind
}

// Behind reports whether this node isn't ready because it is many seconds behind the others. It is much cheaper than
// Readiness.
func (r *Replica) Behind() bool { return r.progress.behind.Load() }
