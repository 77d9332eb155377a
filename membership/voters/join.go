package voters

import (
	"context"
	"fmt"
	"time"

	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// JoinRequest is sent by a node that wants to become a member. Members also send it each time they start.
type JoinRequest struct {
	ID          raft.ServerID
	Incarnation members.Incarnation
	// Runs has an ID for each recent run (process start) on this data directory, the current run last.
	// See members.Directory.
	Runs []members.Run
	// LogEnd is the index of the last entry that the node's log had when the node started.
	LogEnd  uint64
	Voter   bool
	HasData bool
	Version string
	// Features is the highest feature level that the node's version supports.
	Features raftfsm.FeatureLevel
}

func (q JoinRequest) run() members.Run { return members.Directory{Runs: q.Runs}.Run() }

// Join makes a node a member, and adds it to Raft's configuration as a non-voter. A future voter is promoted after it
// has caught up. Join also registers the node's run ID in the member list, and returns the log index of that change. It
// returns 0 if the list has a different run ID afterwards. Only the leader can accept a request, but any node can
// refuse a request from a removed member.
func (vs *Voters) Join(ctx context.Context, q JoinRequest) (registered uint64, err error) {
	list, _ := vs.Members()
	if m, _ := list.Find(string(q.ID)); m.Removed && m.Incarnation == q.Incarnation {
		return 0, vs.explain(members.ErrRemoved, q.ID)
	}
	unlock, err := vs.begin(ctx)
	if err != nil {
		return 0, err
	}
	defer unlock()
	v := vs.view()
	m, known := v.list.Find(string(q.ID))
	_, configured := v.find(q.ID)
	switch err := v.features.Check(q.Features); {
	case m.Removed && q.HasData:
		// An upgrade wouldn't help. The commit below refuses the node, because a former leader's list may be outdated.
	case err != nil:
		return 0, &Refusal{ReasonFeatures, fmt.Sprintf("node %s runs version %s: %v", q.ID, q.Version, err)}
	case !known && configured && !q.HasData:
		// The sender is an initial member that lost its disk before it registered, or that has not bootstrapped yet.
		return 0, vs.explain(members.ErrOtherDirectory, q.ID)
	case !known && !configured && q.HasData:
		return 0, &Refusal{
			ReasonNotMember,
			fmt.Sprintf("node %s has data but isn't a member of this cluster: empty its data directory and start it with --join",
				q.ID),
		}
	case q.ID == vs.ID && m.Removed && !q.HasData:
		return 0, &Refusal{ReasonMember, fmt.Sprintf("node %s is being removed: try again", q.ID)}
	case m.Removed && configured && !q.HasData:
		// The removed node must leave Raft's configuration, and so lose its vote, before it rejoins with an empty directory.
		if err := vs.Raft.RemoveServer(ctx, q.ID); err != nil {
			return 0, err
		}
		configured = false
	}
	for m.Removed || m.Incarnation != q.Incarnation || m.Run != q.run() {
		if err := vs.checkCopy(ctx, q, m); err != nil {
			return 0, err
		}
		err := vs.commit(ctx, members.Change{
			Op:          members.Join,
			ID:          string(q.ID),
			Incarnation: q.Incarnation,
			Run:         q.run(),
			After:       m.Run,
			Voter:       q.Voter,
			HasData:     q.HasData,
		})
		if err == nil {
			break
		}
		// An earlier request from this node may have timed out and then been applied after all. In that case the commit was
		// refused because m is outdated, so try again with the current record.
		list, _ := vs.Members()
		current, _ := list.Find(string(q.ID))
		if current == m {
			return 0, err
		}
		m = current
	}
	if !configured {
		vs.Log.Info("a node is joining", "node", q.ID, "voter", q.Voter)
		vs.mu.Lock()
		vs.reports[q.ID] = Report{Joined: time.Now()}
		vs.mu.Unlock()
		if err := vs.Raft.AddNonvoter(ctx, q.ID, raft.ServerAddress(q.ID)); err != nil {
			return 0, err
		}
	}
	list, _ = vs.Members()
	if m, _ = list.Find(string(q.ID)); m.Run == q.run() {
		return m.Changed, nil
	}
	return 0, nil
}

// checkCopy refuses a node that runs on a copy of a data directory. There are three signs of a copy: another
// copy is registered, another copy is still running, or the log lacks entries that the node had already applied.
func (vs *Voters) checkCopy(ctx context.Context, q JoinRequest, m members.Member) error {
	switch {
	case q.run() == 0 || q.run() == m.Run || m.Removed || m.Incarnation != 0 && m.Incarnation != q.Incarnation:
		return nil
	case (members.Directory{Incarnation: q.Incarnation, Runs: q.Runs}).Superseded(m):
		return Superseded(q.ID)
	}
	if h, err := vs.ask(ctx, q.ID); err == nil && h.Run != q.run() {
		return AlreadyRunning(q.ID)
	}
	if had := vs.Reports()[q.ID].appliedBefore(q); q.LogEnd < had {
		return copied(q.ID,
			fmt.Sprintf("it is an old copy that ends at entry %d, but the node already had entry %d", q.LogEnd, had))
	}
	return nil
}

// appliedBefore returns the highest applied index that the node reported before its current run.
func (r Report) appliedBefore(q JoinRequest) uint64 {
	switch {
	case r.Incarnation != q.Incarnation || !q.HasData:
		return 0
	case r.Run != q.run():
		return max(r.Former, r.Applied)
	}
	return r.Former
}

// Superseded returns the error for a node whose data directory isn't the newest copy.
func Superseded(id raft.ServerID) error {
	return copied(id, "another copy of it was started since this one was made")
}

// AlreadyRunning returns the error for a node that starts while another copy of its data directory is in use.
func AlreadyRunning(id raft.ServerID) error {
	return copied(id, "another process is running as this node")
}

func copied(id raft.ServerID, why string) error {
	return &Refusal{ReasonCopy, fmt.Sprintf("node %s must not run with this data directory: %s. "+
		"Keep the other copy and delete this one. If the other copy is lost, remove the node (chorale members remove %s), "+
		"empty this directory, and start the node with --join", id, why, id)}
}
