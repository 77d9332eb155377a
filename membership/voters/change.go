package voters

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"chorale/internal/wait"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// This file has the changes that operators ask the leader for: remove, promote or demote a node, or transfer
// leadership. Each is checked under one lock, because two removals can be safe alone and lose the majority together. A
// change of a member only edits the replicated member list. Voters.Lead then makes Raft's configuration follow.
//
// The checks use a view: a copy of the member list, Raft's configuration and the nodes' health. view.mayLose demands
// that a majority of the remaining voters is healthy, and view.mayLoseFiles that no file loses its last copy.

// Refusal says why a change was refused, and what to do instead.
type Refusal struct {
	Reason string // machine-readable; one of the constants below
	Text   string
}

func (e *Refusal) Error() string { return e.Text }

// Reasons for refusals.
const (
	ReasonUnknown        = "UNKNOWN_NODE"
	ReasonLastVoter      = "LAST_VOTER"
	ReasonQuorum         = "QUORUM_AT_RISK"
	ReasonRemoved        = "REMOVED"
	ReasonOtherDirectory = "OTHER_DIRECTORY"
	ReasonOtherCluster   = "OTHER_CLUSTER"
	ReasonCopy           = "COPIED_DIRECTORY"
	ReasonNotMember      = "NOT_A_MEMBER"
	ReasonMember         = "MEMBER_ALREADY"
	ReasonFull           = "CLUSTER_FULL"
	ReasonNotVoter       = "NOT_A_VOTER"
	ReasonBehind         = "BEHIND"
	ReasonFiles          = "FILES_AT_RISK"
	ReasonLastCopy       = "LAST_COPY" // api.ReasonLastCopy
	ReasonFeatures       = "UNKNOWN_FEATURES"
	ReasonClock          = "WRONG_CLOCK"
	ReasonRevoked        = "CERTIFICATE_REVOKED" // api.ReasonRevoked
	// ReasonReplacing means that an empty node must ask again for the place of the member with its ID.
	ReasonReplacing = "REPLACEMENT_PENDING"
	// ReasonUnfinished means that the member list was changed, but the cluster still needs the node's vote.
	ReasonUnfinished = "UNFINISHED"
)

// Patiently repeats an attempt for a few seconds while it is refused because of the state of other voters. During a
// rolling restart, the previous node often needs a moment until it is healthy, and until the others have reconnected.
func Patiently(ctx context.Context, attempt func() error) error {
	for until := time.Now().Add(patience); ; {
		err := attempt()
		refusal, refused := errors.AsType[*Refusal](err)
		mayPass := refused && slices.Contains([]string{ReasonQuorum, ReasonBehind, ReasonFiles}, refusal.Reason)
		if !mayPass || time.Now().After(until) || !wait.Sleep(ctx, retryEvery) {
			return err
		}
	}
}

// Remove removes a node permanently. It returns when the other nodes no longer need the node's vote. The node
// can then be switched off.
func (vs *Voters) Remove(ctx context.Context, id raft.ServerID) error {
	if err := vs.remove(ctx, id); err != nil {
		return err
	}
	return vs.finish(ctx, id, "removed")
}

func (vs *Voters) remove(ctx context.Context, id raft.ServerID) error {
	vs.listFiles(ctx)
	return vs.change(ctx, members.Change{Op: members.Remove, ID: string(id)}, func(v view) error {
		return cmp.Or(v.mayRemove(id), v.mayLoseFiles(id))
	})
}

// ForceRemove is like Remove, but also removes a stopped node that may have the last copy of a file.
func (vs *Voters) ForceRemove(ctx context.Context, id raft.ServerID) error {
	vs.listFiles(ctx)
	err := vs.change(ctx, members.Change{Op: members.Remove, ID: string(id)}, func(v view) error {
		return v.mayRemove(id)
	})
	if err != nil {
		return err
	}
	return vs.finish(ctx, id, "removed")
}

// listFiles makes the running nodes notice deleted files now. They would otherwise take up to a minute.
func (vs *Voters) listFiles(ctx context.Context) {
	if !vs.Raft.IsElected() {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()

	var all sync.WaitGroup
	v := vs.view()
	for _, id := range v.voters {
		if r, asked := v.reports[id]; !asked || r.Fresh(v.now) {
			all.Go(func() { vs.ListFiles(ctx, id) })
		}
	}
	all.Wait()
}

// MayRemove runs the safety checks of Remove without changing anything.
func (vs *Voters) MayRemove(ctx context.Context, id raft.ServerID) error {
	vs.listFiles(ctx)
	unlock, err := vs.begin(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	return vs.checkNow(ctx, func(v view) error { return cmp.Or(v.mayRemove(id), v.mayLoseFiles(id)) })
}

func (v view) mayRemove(id raft.ServerID) error {
	if err := v.known(id); err != nil {
		return err
	}
	return v.mayLose(id)
}

// SetVoter promotes or demotes a member. For a demotion, it waits until the other nodes no longer
// need the member's vote.
func (vs *Voters) SetVoter(ctx context.Context, id raft.ServerID, voter bool) error {
	check := func(v view) error {
		if s, _ := v.find(id); voter || !v.stays(s) { // no vote is lost
			return v.known(id)
		}
		return v.mayRemove(id)
	}

	err := vs.change(ctx, members.Change{Op: members.SetVoter, ID: string(id), Voter: voter}, check)
	if err != nil || voter {
		return err
	}
	return vs.finish(ctx, id, "demoted")
}

// finish waits until the other nodes no longer need the vote of a node that was removed or demoted.
func (vs *Voters) finish(ctx context.Context, id raft.ServerID, done string) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	if err := vs.awaitNotNeeded(ctx, id); err != nil {
		return &Refusal{ReasonUnfinished, fmt.Sprintf(
			"node %s was %s, but the other nodes still need its vote: %v. "+
				"Keep it running until it no longer votes (see chorale members list)", id, done, err)}
	}
	return nil
}

// Transfer transfers leadership to the given voter, or to the best successor if id is "". It returns the new leader.
// It refuses a voter that isn't healthy.
func (vs *Voters) Transfer(ctx context.Context, id raft.ServerID) (raft.ServerID, error) {
	unlock, err := vs.begin(ctx)
	if err != nil {
		return "", err
	}
	defer unlock()
	if id == vs.ID {
		return id, nil
	}

	running := vs.Running(ctx) // refresh the reports: a newly elected leader knows nothing about the other nodes
	v := vs.view().withAliveOnly(running)
	target, err := v.successor(id)
	if err != nil {
		return "", err
	}
	if v.unhealthy(target) != "" {
		return "", v.unhealthySuccessor(target)
	}

	to := target.ID
	err = vs.transferTo(ctx, target)
	if errors.Is(err, raft.ErrNotLeader) { // an attempt that seemed to fail has succeeded after all
		err = wait.Retry(ctx, retryEvery, func() error {
			to = vs.Raft.Elected()
			if to == "" {
				return errors.New("no leader has been elected yet")
			}
			return nil
		})
	}

	if to != "" && err != nil && vs.Raft.IsElected() && ctx.Err() == nil {
		return to, &Refusal{ReasonBehind, fmt.Sprintf(
			"node %s still leads, because node %s did not take over: %v. "+
				"Wait until that node has caught up (see chorale members list), or choose another one", vs.ID, to, err)}
	}
	return to, err
}

// begin is like lock, but returns an error if this node doesn't lead. It also waits for an abandoned change, so that
// the caller's checks see that change.
func (vs *Voters) begin(ctx context.Context) (unlock func(), err error) {
	if err := vs.Raft.CheckLeader(); err != nil {
		return nil, err
	}
	if unlock, err = vs.lock(ctx); err != nil || !vs.unsettled {
		return unlock, err
	}

	// The barrier returns after all earlier entries.
	if err := vs.Raft.CommitBarrier(ctx, raftfsm.ForMembership); err != nil {
		unlock()
		return nil, err
	}
	vs.unsettled = false
	return unlock, nil
}

// change commits a change to the member list if the check callback returns nil.
func (vs *Voters) change(ctx context.Context, c members.Change, check func(view) error) error {
	unlock, err := vs.begin(ctx)
	if err != nil {
		return err
	}
	defer unlock()

	demotes := c.Op == members.SetVoter && !c.Voter
	if c.Op == members.Remove || demotes {
		err = vs.checkNow(ctx, check)
	} else {
		err = check(vs.view())
	}
	if err != nil {
		return err
	}
	return vs.commit(ctx, c)
}

// checkNow asks all nodes for their health before it calls check, so that a node that just died doesn't
// count towards the remaining majority. If the check fails because running nodes lag or aren't healthy, checkNow
// retries for up to catchUpTimeout.
func (vs *Voters) checkNow(ctx context.Context, check func(view) error) error {
	for until := time.Now().Add(catchUpTimeout); ; {
		running := vs.Running(ctx)
		err := check(vs.view().withAliveOnly(running))

		// These refusals can end by themselves. One about the quorum is only worth waiting for if all nodes run.
		var refused *Refusal
		passing := []string{ReasonFiles, ReasonLastCopy, ReasonBehind}
		if len(running) == len(vs.Raft.Servers()) {
			passing = append(passing, ReasonQuorum)
		}
		if !errors.As(err, &refused) || !slices.Contains(passing, refused.Reason) || time.Now().After(until) {
			return err
		}
		if !wait.Sleep(ctx, askEvery) {
			return err
		}
	}
}

// commit adds a change to the Raft log. The caller holds the lock.
func (vs *Voters) commit(ctx context.Context, c members.Change) error {
	result, err := vs.Raft.Commit(ctx, raftfsm.Encode(c))
	if err != nil {
		vs.unsettled = true
		return err
	}

	// The advice of explain is for the removed node, not for an operator who repeats a command.
	if c.Op != members.Join && errors.Is(result.Err, members.ErrRemoved) {
		return &Refusal{ReasonRemoved, fmt.Sprintf("node %s was already removed from the cluster", c.ID)}
	}
	return vs.explain(result.Err, raft.ServerID(c.ID))
}

// explain turns an error of the member list into a refusal that says what to do.
func (vs *Voters) explain(err error, id raft.ServerID) error {
	switch {
	case errors.Is(err, members.ErrRemoved):
		return &Refusal{ReasonRemoved, (&RemovedError{id}).Error()}
	case errors.Is(err, members.ErrOtherDirectory):
		return &Refusal{ReasonOtherDirectory, fmt.Sprintf(
			"node %s is already a member, with a different data directory, which has replaced this one. "+
				"That happens if the node once started without its disk. Unless it runs elsewhere, "+
				"stop it, run chorale reset, and start it again", id)}
	case errors.Is(err, members.ErrOtherCopy):
		return Superseded(id)
	case errors.Is(err, members.ErrFull):
		return &Refusal{ReasonFull, err.Error() + ": remove a member that isn't needed"}
	}
	return err
}
