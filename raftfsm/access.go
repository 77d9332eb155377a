package raftfsm

import (
	"chorale/internal/access"
	"chorale/internal/topic"
)

// This file applies changes of the tokens and quotas, which package access keeps in one immutable value. It also
// enforces the quotas on the number of topics in a subtree. usage.go enforces those on stored bytes.
// An access.Limit is a quota together with what it limits, such as a subtree.

// accessVersion has the current tokens and quotas. Its channel is closed when they are replaced.
type accessVersion struct {
	access   *access.Policy
	replaced chan struct{}
}

// changeAccess applies a change of a token or a quota. updateUsages then starts or stops counting the stored bytes of
// quotas, and notes which tenant has set a new one.
func (f *FSM) changeAccess(index uint64, c access.Change) error {
	next, err := f.state.access.Apply(index, c)
	if err != nil {
		return err
	}

	if c.Limit != nil { // a quota has changed; see topicCounts
		delete(f.counted, c.Limit.Subtree)
	}
	if c.Create != nil { // it may replace an expired token of the same name, and must not inherit its stored bytes
		f.mu.Lock()
		delete(f.state.usages, access.Scope{Token: c.Create.Name})
		f.mu.Unlock()
	}

	// Look the caller up before the change, which may remove its token.
	tenant := f.state.access.Tenant(f.state.access.ByCredential(c.By))
	f.setAccess(next)
	f.updateUsages(index, tenant)
	return nil
}

func (f *FSM) setAccess(p *access.Policy) {
	f.mu.Lock()
	f.state.access = p
	f.mu.Unlock()

	if old := f.access.Swap(&accessVersion{p, make(chan struct{})}); old != nil {
		close(old.replaced)
	}
}

// Access returns the tokens and quotas, and a channel that is closed when they change. It takes no lock.
func (f *FSM) Access() (*access.Policy, <-chan struct{}) {
	v := f.access.Load()
	return v.access, v.replaced
}

// topicCounts caches the number of topics in subtrees that have a quota. A count is updated only as long as its quota
// exists, so a change of the quota drops it. Only the goroutine that applies entries uses the cache.
type topicCounts map[string]int64

// topicsIn counts the topics in a subtree that has a quota.
func (f *FSM) topicsIn(subtree string) int64 {
	count, known := f.counted[subtree]
	if known {
		return count
	}

	count = int64(f.topics.View().CountWithin(topic.Root(subtree)))
	f.counted[subtree] = count
	return count
}

// countAllTopics fills f.counted after a restore. The topics aren't sorted yet, so topicsIn would go through all of
// them for each quota.
func (f *FSM) countAllTopics() {
	clear(f.counted)
	for _, l := range f.state.access.Limits(access.Root) { // all quotas, because Root may see all
		if l.Subtree != "" && l.Topics > 0 {
			f.counted[l.Subtree] = 0
		}
	}

	for id := uint32(0); len(f.counted) > 0 && id < f.topics.Len(); id++ {
		if name := f.topics.Name(id); name != "" { // a free ID has no name
			f.countTopic(name, 1)
		}
	}
}

// countTopic updates f.counted when a topic is created (1) or forgotten (-1).
func (f *FSM) countTopic(name string, change int64) {
	if len(f.counted) == 0 {
		return
	}

	for l := range f.state.access.SubtreeLimits(name) {
		if count, known := f.counted[l.Subtree]; known {
			f.counted[l.Subtree] = count + change
		}
	}
}

// overTopicQuota reports whether these new topics would exceed the quota of a subtree.
func (f *FSM) overTopicQuota(created map[string]bool) bool {
	added := map[string]uint64{}
	for name := range created {
		for l := range f.state.access.SubtreeLimits(name) {
			added[l.Subtree]++
			if l.Topics > 0 && uint64(f.topicsIn(l.Subtree))+added[l.Subtree] > l.Topics {
				return true
			}
		}
	}
	return false
}
