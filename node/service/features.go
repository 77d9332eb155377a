package service

import (
	"context"
	"fmt"
	"time"

	"chorale/internal/wait"
	"chorale/raftfsm"
)

// levelWait is how long a call waits for a feature level. A new cluster starts at level 1, and its first leader raises
// that as soon as all members have answered.
const levelWait = 3 * time.Second

// hasLevel reports whether the cluster uses a feature level, as far as this node knows.
func (s *core) hasLevel(level raftfsm.FeatureLevel) bool {
	return s.replica.State().View().Features >= level
}

// requireLevel refuses a request unless the cluster uses the feature level that it needs. "what" names that part of the
// request. Call it before forwarding, because an older leader ignores the fields that it doesn't know.
func (s *core) requireLevel(ctx context.Context, level raftfsm.FeatureLevel, what string) error {
	limited, cancel := context.WithTimeout(ctx, levelWait)
	defer cancel()
	if wait.Until(limited, 10*time.Millisecond, func() bool { return s.hasLevel(level) }) {
		return nil
	}

	// A node that lags may only not have heard of the level.
	if err := s.replica.Sync(ctx); err != nil || s.hasLevel(level) {
		return err
	}
	return newError(Refused, "REFUSED", fmt.Sprintf("%s needs feature level %d, which the cluster uses only after "+
		"all its nodes have run this version together: finish the upgrade. chorale status names the nodes that it waits for",
		what, level), nil)
}
