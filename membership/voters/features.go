package voters

import (
	"context"
	"fmt"
	"strings"

	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// This file completes a rolling upgrade. The feature level says which commands and formats the Raft log may contain.
// The leader raises it only when every member's version can read them.
// vs.Features and v.newest are the highest level that this node supports. View().Features and v.features are the level
// that the cluster uses now.

// nextFeatures returns the highest feature level that all members support, and whether it is higher than the
// current level. All members must be running, because a member that is down may come back with any version.
func (v view) nextFeatures(running map[raft.ServerID]bool) (l raftfsm.FeatureLevel, due bool) {
	l = v.newest
	for _, s := range v.servers {
		if !running[s.ID] {
			return 0, false
		}
		l = min(l, v.reports[s.ID].Features)
	}
	return l, l > v.features
}

// raiseFeatures raises the feature level if all members support a higher level. This can't be undone.
func (vs *Voters) raiseFeatures(ctx context.Context, running map[raft.ServerID]bool) error {
	if vs.View().Features >= vs.Features {
		return nil
	}

	unlock, err := vs.lock(ctx) // so that no node joins meanwhile
	if err != nil {
		return err
	}
	defer unlock()

	next, due := vs.view().nextFeatures(running)
	if !due {
		return nil
	}

	result, err := vs.Raft.Commit(ctx, raftfsm.Encode(raftfsm.RaiseFeatures{Level: next}))
	if err == nil {
		err = result.Err
	}
	if err == nil {
		vs.Log.Info("raised the feature level, because all members support it", "level", next)
	}
	return err
}

// FeaturesWaitReason explains why the cluster can't move to the leader's highest feature level yet. It returns "" if
// there is no blocker, or if this node isn't the leader.
func (vs *Voters) FeaturesWaitReason() string {
	if vs.View().Features >= vs.Features || vs.Raft.CheckLeader() != nil {
		return ""
	}
	return vs.view().featuresWaitReason()
}

func (v view) featuresWaitReason() string {
	var out []string
	for _, s := range v.servers {
		switch n := v.reports[s.ID]; {
		case s.ID == v.self:
		case !n.Fresh(v.now):
			out = append(out, fmt.Sprintf("node %s doesn't answer", s.ID))
		case n.Features < v.newest:
			out = append(out,
				fmt.Sprintf("node %s runs version %s, which supports levels up to %d", s.ID, n.Version, n.Features))
		}
	}

	if len(out) == 0 {
		return "" // the leader is about to raise the level
	}
	return fmt.Sprintf("level %d waits: %s", v.newest, strings.Join(out, "; "))
}
