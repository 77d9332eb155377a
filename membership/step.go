package membership

import (
	"slices"
	"time"

	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// Settings describe one process of a node. They don't change while the node runs.
type Settings struct {
	ID          string
	Expect      int // --bootstrap-expect, or 0
	NonVoter    bool
	HasSeeds    bool   // --join is set
	Dir         string // the data directory, for error messages
	RaftAddress string // as advertised
	Version     string
	// Features is the highest feature level that this version supports.
	Features raftfsm.FeatureLevel
	// NewCluster is a random ID. The cluster gets it if this node bootstraps one.
	NewCluster raftfsm.ClusterID
	// LogEnd is the index of the last Raft entry that the node had when it started.
	// The leader takes the directory for an old copy if it knows that the node once had a later entry.
	LogEnd uint64
}

// State is how far one process of a node has come in becoming and staying a member. Whatever must outlive the process
// is in the Identity instead. The first State has only its exported fields set.
type State struct {
	Settings
	// HasData is true if the Raft log or a snapshot has data.
	HasData bool

	stepped  bool          // this isn't the first step
	began    time.Duration // the uptime at the first step
	running  bool          // Raft was started
	reported string        // the reason in the last Report
	round    joinRound

	// confirmed is true if the cluster has accepted a request of this process, and nobody has disputed that since.
	confirmed bool
	// registered is Answer.Registered of the last accepted request.
	registered uint64
	// disputed is true if Observation.Disputed was set since the last round began.
	disputed bool
}

// Observation is what a node knows at one moment.
type Observation struct {
	Uptime   time.Duration // since the process started
	Identity Identity      // as it is on disk
	Stopping bool          // the node has begun to shut down

	// Passive is true until the node knows that no other process runs as this node. Copied is true if one does.
	Passive, Copied bool

	Gossip  GossipView
	Replica ReplicaView // only read after StartRaft

	// Init is the number of nodes from which an operator wants to create a cluster now, or 0. Unless the node stops, the
	// step has a Reply.
	Init int
	// Answer is the result of the open Ask, if it has arrived since the last step.
	Answer *Answer
	// Disputed is true if, since the last step, another node has taken this one for an outdated copy, or another
	// process has gossiped under its ID.
	Disputed bool
}

// GossipView is what gossip says about the nodes.
type GossipView struct {
	Self Member
	// Others has all other nodes, including dead ones.
	Others []Member
	// Peers has those of Others that belong to this node's cluster or to none, running nodes first. If this node has
	// no cluster, it has all of them.
	Peers []Member
	// Seeds has the IDs of the nodes that --join names, among those of State.PossibleSeeds.
	Seeds []string
	// Changed is true if another node has changed since the last step.
	Changed bool
}

// ReplicaView is what the node's replica knows about the cluster.
type ReplicaView struct {
	Cluster  raftfsm.ClusterID // zero until the replica has applied the first command
	Features raftfsm.FeatureLevel
	Members  members.List
	Servers  []raft.Server // Raft's newest configuration; empty while Raft starts
	HasLog   bool
	Leads    bool
	Ready    bool
}

// Step is the state machine by which a node forms or joins a cluster, and keeps checking that it is a member. It is a
// pure function. The caller performs the actions in order, and calls Step again when gossip changes, when an Answer
// arrives, and at the latest after State.Interval.
func Step(s State, o Observation) (State, []Action) {
	if !s.stepped {
		s.stepped = true
		s.began = o.Uptime
	}

	// These events appear in only one observation, so keep them until the next round of join requests.
	s.disputed = s.disputed || o.Disputed
	s.round.news = s.round.news || o.Gossip.Changed

	var actions []Action
	switch {
	case o.Copied:
		actions = []Action{s.stopCopy()}
	case s.running:
		if o.Init > 0 {
			actions = []Action{Reply{decision(Resume, "node %s belongs to cluster %x", s.ID, o.Identity.Cluster)}}
		}
		actions = append(actions, s.stayMember(o)...)
	case !o.Stopping:
		actions = s.form(o)
	}
	return s, actions
}

const (
	formEvery  = time.Second
	watchEvery = 100 * time.Millisecond
)

// Interval returns the longest time until the next step.
func (s State) Interval() time.Duration {
	if s.running {
		return watchEvery
	}
	return formEvery
}

// PossibleSeeds returns the nodes for which the next step must know whether --join names them. Finding that out can
// take DNS lookups.
//
// There are two cases. A joining node prefers the cluster that --join names, if gossip finds several. And a node with
// --join may create a cluster alone only if --join names the node itself, because the others may already have one.
func (s State) PossibleSeeds(o Observation) []Member {
	switch {
	case s.running || s.HasData:
		return nil
	case slices.ContainsFunc(o.Gossip.Others, func(m Member) bool { return m.HasData }):
		if s.decide(o, 0).Choice == Join {
			return o.Gossip.Peers
		}
	case s.Expect == 1 || o.Init == 1:
		return []Member{o.Gossip.Self}
	}
	return nil
}

// Announcement returns what a node with the given identity tells the others by gossip.
func (s State) Announcement(id Identity) Announce {
	a := Announce{Cluster: id.Cluster, HasData: s.HasData}
	if s.HasData {
		a.Founders = id.Founders
	}
	return a
}
