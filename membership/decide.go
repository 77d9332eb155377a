package membership

import (
	"cmp"
	"fmt"
	"slices"
)

// Choice says whether and how a starting node starts Raft.
type Choice string

const (
	// Resume starts Raft with the log in the data directory.
	Resume Choice = "resume"
	// Wait means that nodes are missing, or that another node must bootstrap first. Call Decide again when gossip changes.
	Wait Choice = "wait"
	// Join asks a node of an existing cluster for membership and then starts Raft.
	Join Choice = "join"
	// Bootstrap starts Raft with Decision.Voters as the first configuration.
	Bootstrap Choice = "bootstrap"
	// Follow starts Raft and waits to be contacted. Another node has already bootstrapped Decision.Cluster.
	Follow Choice = "follow"
	// Refuse stops the node, because its flags conflict with what gossip reports about the other nodes.
	Refuse Choice = "refuse"
)

// Decision is the result of Decide.
type Decision struct {
	Choice  Choice
	Why     string   // human-readable
	Voters  []string // for Bootstrap: the initial voters, sorted
	Cluster [16]byte // for Follow: the ID of the new cluster
}

// Decide returns what a starting node must do, given all other nodes that gossip knows. It ignores dead nodes
// unless they have data. It is a pure function.
func Decide(self Member, others []Member) Decision {
	decide := func(c Choice, why string, args ...any) Decision {
		return Decision{Choice: c, Why: fmt.Sprintf(why, args...)}
	}
	expect := self.Expect
	switch {
	case self.HasData:
		return decide(Resume, "the data directory has data")
	case expect == 0:
		return decide(Join, "the data directory is empty and --bootstrap-expect is not set: joining an existing cluster")
	}
	others = slices.SortedFunc(slices.Values(others), func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	empty := []string{self.ID}
	var first *Member // a node that has already bootstrapped this cluster
	for _, m := range others {
		switch {
		case m.HasData && m.Bootstrapping && m.Expect == expect && expect > 1:
			first = &m
		case m.HasData:
			return decide(Refuse,
				"node %s already has data, but this data directory is empty. To join its cluster, "+
					"start without --bootstrap-expect. "+
					"If this node was a member before, remove it first: chorale members remove %s", m.ID, self.ID)
		case !m.alive():
		case m.Expect != 0 && m.Expect != expect:
			return decide(Refuse, "node %s has --bootstrap-expect %d, this node %d", m.ID, m.Expect, expect)
		case m.Expect == expect:
			empty = append(empty, m.ID)
		}
	}
	slices.Sort(empty)
	switch n := len(empty); {
	case first != nil:
		d := decide(Follow, "node %s has already bootstrapped the cluster", first.ID)
		d.Cluster = first.Cluster
		return d
	case n > expect:
		return decide(Refuse, "%d empty nodes have --bootstrap-expect %d", n, expect)
	case n < expect:
		return decide(Wait, "%d of %d nodes are running", n, expect)
	case empty[0] != self.ID:
		return decide(Wait, "all %d nodes are running: waiting for node %s to bootstrap the cluster", n, empty[0])
	}
	d := decide(Bootstrap, "all %d nodes are running and this one has the smallest ID", expect)
	d.Voters = empty
	return d
}
