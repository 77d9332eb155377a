package voters

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"chorale/internal/wait"

	"github.com/hashicorp/raft"
)

// This file decides when a node may stop. A removed voter can't just exit: the others count its vote until they have
// Raft's new configuration. If one of two voters left before that, the other could never be elected. In this file, a
// node "stays" if it votes and the member list says that it should go on voting.

const (
	// A removed node waits up to removalTimeout until the cluster no longer needs its vote. Remove and SetVoter wait up to
	// changeTimeout for the same condition.
	removalTimeout = time.Minute
	changeTimeout  = 10 * time.Second
	retryEvery     = 100 * time.Millisecond
)

// RemovedError stops a node that was removed from its cluster.
type RemovedError struct{ ID raft.ServerID }

func (e *RemovedError) Error() string {
	return fmt.Sprintf("node %s was removed from the cluster and can't run with this data directory. To add it again, "+
		"empty the directory (chorale reset) and start the node with --join", e.ID)
}

// ErrStillNeeded accompanies the error of a removed node that stops before it has seen the other nodes work without it.
// That node must be able to run again, or the cluster may never elect a leader.
var ErrStillNeeded = errors.New("the other nodes may still need its vote")

// Removed reports whether this node was removed.
func (vs *Voters) Removed() bool {
	list, _ := vs.Members()
	m, _ := list.Find(string(vs.ID))
	return m.Removed && vs.Incarnation != 0 && m.Incarnation == vs.Incarnation
}

// Watch blocks until this node has been removed and the other nodes no longer need its vote. Then it returns a
// *RemovedError; see AwaitRemoval. It returns nil if ctx ends before the removal.
func (vs *Voters) Watch(ctx context.Context) error {
	for {
		_, changed := vs.Members()
		if vs.Removed() {
			break
		}
		if !wait.For(ctx, changed) {
			return nil
		}
	}

	vs.Log.Info("this node was removed from the cluster")
	return vs.AwaitRemoval(ctx, &RemovedError{vs.ID})
}

// AwaitRemoval is called on a removed node. It waits up to a minute until the other nodes no longer
// need this node's vote, and returns the given error. If it gives up, the result also wraps ErrStillNeeded.
func (vs *Voters) AwaitRemoval(ctx context.Context, removed error) error {
	ctx, cancel := context.WithTimeout(ctx, removalTimeout)
	defer cancel()
	if err := vs.awaitNotNeeded(ctx, vs.ID); err != nil {
		return fmt.Errorf("%w. But %w (%v): first make sure that they run, and start this node once more with its data",
			removed, ErrStillNeeded, err)
	}
	return removed
}

// awaitNotNeeded waits until the other nodes no longer need the vote of the given node. If ctx ends first, the
// error says why the vote is still needed.
func (vs *Voters) awaitNotNeeded(ctx context.Context, id raft.ServerID) error {
	return wait.Retry(ctx, retryEvery, func() error { return needed(id, vs.everyHealth(ctx)) })
}

// needed returns an error if the cluster still needs the vote of node id. It returns nil if three conditions hold:
// another node leads, id is not among that leader's voters, and a majority of those voters reports the same leader and
// voters. The function relies only on what the nodes report, because messages from a leaving node can be lost.
func needed(id raft.ServerID, nodes map[raft.ServerID]Health) error {
	err := errors.New("no other node leads")
	for leader, l := range nodes {
		if leader == id || l.Leader != leader {
			continue
		}
		if slices.Contains(l.Voters, id) {
			err = fmt.Errorf("the leader, node %s, still counts it as a voter", leader)
			continue
		}

		followers := 0
		for _, v := range l.Voters {
			if n := nodes[v]; n.Leader == leader && slices.Equal(n.Voters, l.Voters) {
				followers++
			}
		}
		if followers >= len(l.Voters)/2+1 {
			return nil
		}
		err = fmt.Errorf("only %d of %d voters follow node %s without it", followers, len(l.Voters), leader)
	}
	return err
}

// Leave prepares this node for shutdown. A leader transfers leadership if enough other voters are running. A
// node that was removed or demoted waits until the other nodes no longer need its vote.
func (vs *Voters) Leave(ctx context.Context) error {
	v := vs.view()
	self, _ := v.find(vs.ID)
	led := vs.Raft.IsElected()
	ordinaryFollower := v.stays(self) && !led
	if self.Suffrage != raft.Voter || v.others(vs.ID) == 0 || ordinaryFollower {
		return nil
	}

	return wait.Retry(ctx, retryEvery, func() error {
		nodes := vs.everyHealth(ctx)
		if v.stays(self) && !v.canElectWithout(vs.ID, nodes) {
			return nil // no other node can be elected: the cluster must wait for this node, or all nodes are stopping
		}

		if vs.Raft.IsElected() { // this node can be re-elected if its successor fails to win the election
			if err := vs.handOver(ctx); err != nil {
				return fmt.Errorf("leadership was not transferred: %w", err)
			}
		}

		if !v.stays(self) {
			return needed(vs.ID, vs.everyHealth(ctx))
		}
		if leader := vs.Raft.Elected(); leader != "" && leader != vs.ID {
			return nil
		}
		return errors.New("no other node leads")
	})
}

// MayStop returns a *Refusal unless the healthy voters are a majority without this node. It asks the nodes itself, so
// it also works on a node that Raft doesn't reach.
func (vs *Voters) MayStop(ctx context.Context) error {
	v := vs.view()
	if self, member := v.find(vs.ID); !member || !v.stays(self) {
		return nil
	}
	if v.others(vs.ID) == 0 {
		return &Refusal{ReasonLastVoter, fmt.Sprintf(
			"node %s is the only voter, and nothing can be published without it: add others first, or stop it with SIGTERM",
			vs.ID)}
	}

	q := v.withAnswers(vs.everyHealth(ctx)).countVoters(vs.ID)
	if q.Healthy() > q.Majority() {
		return nil
	}
	if q.Spare() > 0 {
		return &Refusal{ReasonFiles, fmt.Sprintf(
			"without node %s, publishing would go on, but only %d of %d voters would have all data files: "+
				"wait for the copy to %s (see chorale status). If the node can't wait, stop it with SIGTERM, and keep its disk",
			vs.ID, q.Healthy()-1, q.Voters, Names(q.Copying))}
	}

	advice := "add another voter first"
	if len(q.Faults) > 0 {
		advice = strings.Join(q.Faults, "; ") + ". Repair that first (see chorale status)"
	} else if len(q.Joining) > 0 {
		advice = "wait for the copy to " + Names(q.Joining)
	}
	return &Refusal{ReasonQuorum, fmt.Sprintf(
		"without node %s, too few voters would be healthy (%d of %d, but the cluster needs %d): %s",
		vs.ID, q.Healthy()-1, q.Voters, q.Majority(), advice)}
}

// withAnswers returns a copy of the view whose reports are the given answers. It leaves out those that the leader
// wouldn't count: of nodes that are stopping, and of nodes that only answer others.
func (v view) withAnswers(nodes map[raft.ServerID]Health) view {
	v.reports = make(map[raft.ServerID]Report)
	for id, h := range nodes {
		if !h.Ends && !slices.Contains(nodes[h.Leader].Silent, id) {
			v.reports[id] = Report{Health: h, Heard: v.now}
		}
	}
	return v
}

// canElectWithout reports whether enough other voters keep running to elect a leader. They needn't be healthy: a node
// that stops in any case should hand over whenever an election can succeed.
func (v view) canElectWithout(id raft.ServerID, nodes map[raft.ServerID]Health) bool {
	run := 0
	for _, s := range v.servers {
		if h, answers := nodes[s.ID]; answers && !h.Ends && s.ID != id && s.Suffrage == raft.Voter {
			run++
		}
	}
	return run >= (v.others(id)+1)/2+1
}

// handOver transfers leadership to the best successor. If no voter is known to have caught up, Raft chooses the
// node with the longest log.
func (vs *Voters) handOver(ctx context.Context) error {
	err := vs.transfer(ctx)
	if _, ok := errors.AsType[*Refusal](err); ok {
		err = vs.Raft.TransferLeadership(ctx, "", "")
	}
	if errors.Is(err, raft.ErrNotLeader) {
		return nil
	}
	return err
}
