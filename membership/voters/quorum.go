package voters

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// QuorumLifetime is how long a Quorum is valid. The leader normally counts twice per second.
const QuorumLifetime = 10 * time.Second

// Quorum says which members the leader can count on. It is zero if that is unknown. It is immutable.
type Quorum struct {
	Voters int
	// Faults has a sentence for each voter whose Condition is Faulty. Copying lists the voters in that condition.
	Faults  []string        `json:",omitempty"`
	Copying []raft.ServerID `json:",omitempty"`
	// Joining lists the running members that should vote, but don't yet.
	Joining []raft.ServerID `json:",omitempty"`
	// Copies is how many running members have the least-copied file, including those without a vote. A member that lacks
	// one store of a sorted run counts for none of them, so the true number can be higher.
	Copies int
	// Silent lists the members that don't answer, including those without a vote.
	Silent []raft.ServerID `json:",omitempty"`
	// MajoritySeq is the highest seq that more than half of the members have applied, including those without a vote.
	MajoritySeq uint64 `json:",omitzero"`
}

// Working returns how many voters could carry on.
func (q Quorum) Working() int { return q.Voters - len(q.Faults) }

// Healthy returns how many of the working voters have the whole history.
func (q Quorum) Healthy() int { return q.Working() - len(q.Copying) }

// Majority returns how many voters the cluster needs.
func (q Quorum) Majority() int { return q.Voters/2 + 1 }

// Spare returns how many of the working voters can fail before publishing stops.
func (q Quorum) Spare() int { return max(q.Working()-q.Majority(), 0) }

// Quorum returns the result of this leader's latest round of health requests.
func (vs *Voters) Quorum() Quorum {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if time.Since(vs.counted.now) > QuorumLifetime {
		return Quorum{}
	}
	return vs.quorum
}

// count updates the quorum after a round of health requests.
func (vs *Voters) count(running map[raft.ServerID]bool, took time.Duration) {
	v := vs.view()
	if took < askTimeout { // otherwise a node may only have been slow, and gets aliveTime
		v = v.withAliveOnly(running)
	}

	q := v.countVoters("")
	q.MajoritySeq = v.majoritySeq()
	q.Copies = v.leastCopies()
	for _, s := range v.servers {
		if v.isSilent(s) {
			q.Silent = append(q.Silent, s.ID)
		}
	}

	vs.mu.Lock()
	defer vs.mu.Unlock()
	vs.quorum = q
	vs.counted = v
}

// majoritySeq returns Quorum.MajoritySeq. A silent member counts with its last report, because it can't take the
// clients of a slow one.
func (v view) majoritySeq() uint64 {
	var seqs []uint64
	for _, s := range v.servers {
		seqs = append(seqs, v.reports[s.ID].LastSeq)
	}
	if len(seqs) == 0 {
		return 0
	}

	slices.Sort(seqs)
	return seqs[(len(seqs)-1)/2]
}

// Condition returns that of a member when this leader counted its Quorum. Unless the member was healthy, why is the
// rest of a sentence about it.
func (vs *Voters) Condition(id raft.ServerID) (c Condition, why string) {
	vs.mu.Lock()
	v := vs.counted
	vs.mu.Unlock()

	s, asked := v.find(id)
	if !asked || time.Since(v.now) > QuorumLifetime {
		return Faulty, "hasn't been asked by the leader yet"
	}
	return v.condition(s), v.unhealthy(s)
}

// unhealthy says why the cluster can't rely on a member, as the rest of a sentence about it. It returns "" for a
// healthy member.
func (v view) unhealthy(s raft.Server) string {
	if v.condition(s) == Copying {
		return "is still copying data files"
	}
	return v.fault(s)
}

// fault says why a member couldn't carry on if another one failed, as the rest of a sentence about it, or returns "".
//
// All reports and guards use this one definition, so that they can't disagree. An answer alone isn't enough: a voter
// with a full disk answers, but publishing stops as soon as the majority needs it.
func (v view) fault(s raft.Server) string {
	return cmp.Or(v.excluded(s), v.reports[s.ID].Fault)
}

// countVoters returns a Quorum with the conditions of the voters. It takes the given one for healthy.
func (v view) countVoters(except raft.ServerID) Quorum {
	q := Quorum{Voters: len(v.voters), Joining: v.joining()}
	for _, id := range v.voters {
		s, _ := v.find(id)
		switch {
		case id == except:
		case v.condition(s) == Faulty:
			q.Faults = append(q.Faults, fmt.Sprintf("%s %s", id, v.fault(s)))
		case v.condition(s) == Copying:
			q.Copying = append(q.Copying, id)
		}
	}
	return q
}

// Names joins IDs for a sentence.
func Names(ids []raft.ServerID) string {
	var names []string
	for _, id := range ids {
		names = append(names, string(id))
	}
	return strings.Join(names, " and ")
}

// Explain says which voters WithMajority waits for, and why. For a voter that answers, the callback returns the rest of
// a sentence about it, or "" if the voter has done its part.
func (vs *Voters) Explain(lacks func(Health) string) string {
	v := vs.view()
	var sentences []string
	for _, id := range v.voters {
		s, _ := v.find(id)
		why := v.excluded(s)
		if why == "" {
			why = lacks(v.reports[id].Health)
		}
		if why != "" {
			sentences = append(sentences, fmt.Sprintf("%s %s", id, why))
		}
	}
	return strings.Join(sentences, "; ")
}

// excluded says why the report of a member doesn't count, or returns "" if it does.
//
// A voter that the member list has removed or demoted (it doesn't "stay") can leave at any time. An incarnation is the
// ID of a data directory, so a report with another one comes from a node that lacks the member's log and votes.
func (v view) excluded(s raft.Server) string {
	m, _ := v.list.Find(string(s.ID))
	switch r := v.reports[s.ID]; {
	case !r.Fresh(v.now):
		return "doesn't answer"
	case s.Suffrage == raft.Voter && !v.stays(s):
		return "is giving up its vote"
	case m.Incarnation != 0 && m.Incarnation != r.Incarnation:
		return "has lost its data directory"
	}
	return ""
}
