package raftfsm

import (
	"chorale/access"
	"chorale/topic"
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
	if c.Limit != nil && c.Limit.Topics == 0 {
		delete(f.topicCounts, c.Limit.Subtree)
	}
	f.setPolicy(next)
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

// topicCount says how many topics with an ID below scanned are in a subtree.
type topicCount struct{ scanned, found uint32 }

// topicsIn counts the topics in a subtree. It only looks at the topics that are new since its last call.
func (f *FSM) topicsIn(subtree string) uint64 {
	c := f.topicCounts[subtree]
	for ; c.scanned < f.state.stats.Len(); c.scanned++ {
		if topic.Covers(subtree, f.topics.Name(c.scanned)) {
			c.found++
		}
	}
	f.topicCounts[subtree] = c
	return uint64(c.found)
}

// overTopicQuota reports whether these new topics would exceed the quota of a subtree.
func (f *FSM) overTopicQuota(created map[string]bool) bool {
	added := map[string]uint64{}
	for name := range created {
		for l := range f.state.policy.SubtreeLimits(name) {
			added[l.Subtree]++
			if l.Topics > 0 && f.topicsIn(l.Subtree)+added[l.Subtree] > l.Topics {
				return true
			}
		}
	}
	return false
}
