package raftfsm

import (
	"chorale/internal/access"
)

// policyVersion is the current access policy. Its channel is closed when the policy is replaced.
type policyVersion struct {
	policy   *access.Policy
	replaced chan struct{}
}

func (f *FSM) changeAccess(index uint64, c access.Change) error {
	next, err := f.state.policy.Apply(index, c)
	if err != nil {
		return err
	}
	if c.Limit != nil && c.Limit.Topics > 0 {
		f.mu.Lock()
		f.counted = nil
		f.mu.Unlock()
	}
	team := f.state.policy.Team(f.state.policy.ByCredential(c.By))
	f.setPolicy(next)
	f.followPolicy(index, team)
	return nil
}

func (f *FSM) setPolicy(p *access.Policy) {
	f.mu.Lock()
	f.state.policy = p
	f.mu.Unlock()
	if old := f.policy.Swap(&policyVersion{p, make(chan struct{})}); old != nil {
		close(old.replaced)
	}
}

// Policy returns the tokens and quotas, and a channel that is closed when they change. It takes no lock.
func (f *FSM) Policy() (*access.Policy, <-chan struct{}) {
	v := f.policy.Load()
	return v.policy, v.replaced
}

// topicCounts caches the number of topics in each subtree that has a quota. The cache is nil until it is needed. It
// must be reset whenever a limit is set on the number of topics in a subtree.
type topicCounts map[string]int64

// topicsIn counts the topics in a subtree that has a quota.
func (f *FSM) topicsIn(subtree string) int64 {
	if f.counted == nil {
		f.counted = topicCounts{}
		for id := range f.topics.Len() {
			if name := f.topics.Name(id); name != "" {
				f.countTopic(name, 1)
			}
		}
	}
	return f.counted[subtree]
}

// countTopic updates f.counted when a topic is created (1) or forgotten (-1).
func (f *FSM) countTopic(name string, change int64) {
	if f.counted != nil {
		for l := range f.state.policy.SubtreeLimits(name) {
			f.counted[l.Subtree] += change
		}
	}
}

// overTopicQuota reports whether these new topics would exceed the quota of a subtree.
func (f *FSM) overTopicQuota(created map[string]bool) bool {
	added := map[string]uint64{}
	for name := range created {
		for l := range f.state.policy.SubtreeLimits(name) {
			added[l.Subtree]++
			if l.Topics > 0 && uint64(f.topicsIn(l.Subtree))+added[l.Subtree] > l.Topics {
				return true
			}
		}
	}
	return false
}
