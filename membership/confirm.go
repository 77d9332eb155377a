package membership

import (
	"fmt"
	"slices"
	"time"

	"chorale/membership/voters"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// This file is the part of Step for a node that already runs Raft. The node may have been removed while it was down, or
// started from an outdated copy of its data directory. So it asks the other nodes in turn (a round), until the cluster
// confirms its membership or refuses it for good.

const (
	// confirmEvery is how often a node asks whether it is a member, until it gets an answer.
	confirmEvery = 2 * time.Second
	// roundPause is the shortest time between two rounds. It coalesces changes that arrive in quick succession.
	roundPause = 100 * time.Millisecond
)

// stayMember takes a step of a node that runs Raft. It stops a node that isn't a member with this data directory. It
// also keeps the identity and gossip up to date with what the replica knows.
func (s *State) stayMember(o Observation) []Action {
	if stop, ok := s.mustStop(o); ok {
		return []Action{stop}
	}
	s.HasData = s.HasData || o.Replica.HasLog

	// The request comes first, because the actions after a postponed Save are dropped.
	var actions []Action
	if ask, ok := s.confirm(o); ok {
		actions = append(actions, ask)
	}

	id := o.Identity
	if o.Answer != nil && o.Answer.Err == nil {
		id = s.register(id, o.Answer.Registered)
		if id.Registered != o.Identity.Registered || id.RaftAddress != o.Identity.RaftAddress {
			actions = append(actions, Save{id, Ignore})
		}
	}

	id, changed := s.progress(id, o)
	if changed {
		actions = append(actions, Save{id, Postpone})
	}

	self := o.Gossip.Self
	if a := s.Announcement(id); a != (Announce{self.Cluster, self.HasData, self.Founders}) {
		actions = append(actions, a)
	}
	return actions
}

// mustStop checks the data directory against the Raft log, the member list, and the answer of the cluster.
func (s *State) mustStop(o Observation) (Stop, bool) {
	id, cluster := o.Identity, o.Replica.Cluster
	if cluster != noCluster && id.Cluster != noCluster && id.Cluster != cluster {
		const text = "%w: data directory %s belongs to cluster %x, but its Raft log to cluster %x: " +
			"put the right files back, or run chorale reset"
		return Stop{Err: fmt.Errorf(text, raftfsm.ErrCorrupt, s.Dir, id.Cluster, cluster)}, true
	}

	if record, _ := o.Replica.Members.Find(s.ID); id.Superseded(record) {
		return Stop{Err: FinalRefusal(voters.Superseded(raft.ServerID(s.ID)))}, true
	}

	if o.Answer != nil {
		if refused := FinalRefusal(o.Answer.Err); refused != nil {
			return Stop{Err: refused, Removed: refused.Reason == voters.ReasonRemoved}, true
		}
	}
	return Stop{}, false
}

// stopCopy stops a node because another process runs as this node.
func (s *State) stopCopy() Stop {
	return Stop{Err: FinalRefusal(voters.AlreadyRunning(raft.ServerID(s.ID)))}
}

// confirm asks the cluster to confirm that this node is still a member, and to register its start ID. This may be the
// only way for a node to learn that it was removed, or that its data directory is a copy. If no other node answers,
// this node keeps running.
func (s *State) confirm(o Observation) (Ask, bool) {
	switch {
	case o.Answer != nil && o.Answer.Err == nil:
		s.confirmed = true
		s.registered = o.Answer.Registered
		s.round.end(o.Uptime)
		return Ask{}, false
	case o.Answer != nil:
		return s.askNext(o)
	case !s.roundIsDue(o):
		return Ask{}, false
	}

	s.round.due = o.Uptime + confirmEvery
	// A confirmation ends if it is disputed: another node has taken this one for a copy, or gossips under its ID.
	s.confirmed = s.confirmed && !s.disputed && o.Identity.Registered >= s.registered // the Save may have failed
	s.disputed = false

	switch {
	case s.confirmed && o.Replica.Ready:
		return Ask{}, false
	case o.Replica.Leads:
		s.round.begin([]Member{{ID: s.ID}})
	default:
		s.round.begin(joinTargets(o.Gossip))
	}
	return s.askNext(o)
}

// roundIsDue reports whether a node that runs Raft may begin a round of requests now.
// A passive node, which doesn't know yet whether another process runs as this node, must not register its start.
func (s *State) roundIsDue(o Observation) bool {
	r := s.round
	switch {
	case r.open(), o.Passive, o.Stopping:
		return false
	case !s.HasData && !o.Identity.Joining:
		return false // the cluster would mistake the directory of this initial member for a new one
	case r.ended > 0 && o.Uptime < r.ended+roundPause:
		return false
	}

	mayHaveTargets := r.noTargets && r.news // the last round found no node to ask, but gossip has changed since
	return o.Uptime >= r.due || s.disputed || mayHaveTargets
}

// progress brings an identity up to date with what the replica knows about the cluster.
func (s *State) progress(id Identity, o Observation) (_ Identity, changed bool) {
	r := o.Replica
	if r.Cluster != noCluster && (id.Cluster != r.Cluster || id.Joining) {
		id.Cluster = r.Cluster
		id.Joining = false
		changed = true
	}
	if r.Features > id.Features {
		id.Features = r.Features
		changed = true
	}
	// Founders tells empty initial members that they belong to the new cluster. It has no use once all have data.
	if id.Bootstrapping() && s.bootstrapped(o) {
		id.Founders = Founders{}
		changed = true
	}
	return id, changed
}

// bootstrapped reports whether all voters have data.
func (s *State) bootstrapped(o Observation) bool {
	for _, server := range o.Replica.Servers {
		if server.Suffrage != raft.Voter || string(server.ID) == s.ID {
			continue
		}
		if !slices.ContainsFunc(o.Gossip.Peers, func(m Member) bool { return m.ID == string(server.ID) && m.HasData }) {
			return false
		}
	}
	return len(o.Replica.Servers) > 0 && o.Replica.Cluster != noCluster
}
