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
	// Unhealthy has a sentence for each voter that couldn't carry on if another one failed.
	Unhealthy []string `json:",omitempty"`
	// Silent lists the members that don't answer, including those without a vote.
	Silent []raft.ServerID `json:",omitempty"`
	// MajoritySeq is the highest seq that more than half of the members have applied, including those without a vote.
	MajoritySeq uint64 `json:",omitzero"`
}

// Healthy returns how many voters could carry on.
func (q Quorum) Healthy() int { return q.Voters - len(q.Unhealthy) }

// Majority returns how many voters the cluster needs.
func (q Quorum) Majority() int { return q.Voters/2 + 1 }

// Spare returns how many of the healthy voters can fail before publishing stops.
func (q Quorum) Spare() int { return max(q.Healthy()-q.Majority(), 0) }

// Quorum returns the result of this leader's latest round of health requests.
func (vs *Voters) Quorum() Quorum {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if time.Since(vs.counted) > QuorumLifetime {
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

	q := Quorum{Voters: len(v.voters), Unhealthy: v.unhealthyVoters(""), MajoritySeq: v.majoritySeq()}
	unhealthy := make(map[raft.ServerID]string)
	for _, s := range v.servers {
		unhealthy[s.ID] = v.unhealthy(s)
		if r := v.reports[s.ID]; !r.Fresh(v.now) && v.now.Sub(r.Joined) > aliveTime {
			q.Silent = append(q.Silent, s.ID)
		}
	}

	vs.mu.Lock()
	defer vs.mu.Unlock()
	vs.quorum = q
	vs.unhealthy = unhealthy
	vs.counted = v.now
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

// Unhealthy says why a member wasn't healthy when this leader counted its Quorum, or returns "" if it was.
func (vs *Voters) Unhealthy(id raft.ServerID) string {
	vs.mu.Lock()
	defer vs.mu.Unlock()

	why, asked := vs.unhealthy[id]
	if !asked || time.Since(vs.counted) > QuorumLifetime {
		return "hasn't been asked by the leader yet"
	}
	return why
}

// unhealthy says why the cluster can't rely on a member, as the rest of a sentence about it. It returns "" for a
// healthy member.
//
// This is the only definition of a member's health. All reports and guards use it, so that they can't disagree. An
// answer alone isn't enough: a voter with a full disk answers, but publishing stops as soon as the majority needs it.
func (v view) unhealthy(s raft.Server) string {
	return cmp.Or(v.excluded(s), v.reports[s.ID].Unhealthy)
}

// unhealthyVoters returns a sentence for each unhealthy voter, except for the given one.
func (v view) unhealthyVoters(except raft.ServerID) (sentences []string) {
	for _, id := range v.voters {
		s, _ := v.find(id)
		if why := v.unhealthy(s); why != "" && id != except {
			sentences = append(sentences, fmt.Sprintf("%s %s", id, why))
		}
	}
	return sentences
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
