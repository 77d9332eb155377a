package service

import (
	"context"
	"fmt"
	"slices"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// This file refuses a new filter that can never match, because it isn't topic.Composed, and no stored topic has its
// spelling. A group or a subscription would silently get nothing, and a right, a policy or a quota would do nothing.
// What exists already can still be used, changed and removed.

// uncomposed reports whether a filter can match only topics that exist. The names of dead letters and of reserved
// topics are made from other names, so new ones can have any spelling.
func uncomposed(filter string) bool {
	return !topic.ComposedString(filter) && !topic.Reserved(filter) && !message.HasLetters(filter)
}

// checkSpelling checks filters against this node's topics. It accepts those that the caller may not read, because the
// answer would reveal topics. The call's own check of the rights refuses them.
func (s *Caller) checkSpelling(filters ...string) error {
	for _, f := range filters {
		if uncomposed(f) && topic.CheckFilters(f) == nil && s.token.CheckSubscribe(f) == nil && !s.asNode().inUse(f) {
			return fmt.Errorf("%w: %w", replica.ErrInvalid, topic.FilterNotComposed(f))
		}
	}
	return nil
}

// checkReadSpelling checks the filters of a read, unless it continues an earlier one, whose topics may be deleted.
func (s *Caller) checkReadSpelling(ctx context.Context, q *api.SubscribeRequest) error {
	continues := q.Slot != nil || q.GetResume() != nil || q.GetPosition() != "" || q.GetAfterSeq() > 0
	if continues || !slices.ContainsFunc(q.Filters, uncomposed) {
		return nil
	}
	if err := topic.CheckSubscriptionSize(q.Filters); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	if !q.AllowStale {
		if err := s.replica.Sync(ctx); err != nil {
			return err
		}
	}
	return s.checkSpelling(q.Filters...)
}

// checkGroupSpelling checks the filters that a group doesn't have yet.
func (s *Caller) checkGroupSpelling(ctx context.Context, name string, filters []string) error {
	if !slices.ContainsFunc(filters, uncomposed) {
		return nil
	}
	state, err := s.currentGroups(ctx)
	if err != nil {
		return err
	}

	g, _ := state.Group(name) // a new group has no filters
	has := func(f string) bool { return slices.Contains(g.Filters, f) }
	return s.checkSpelling(slices.DeleteFunc(slices.Clone(filters), has)...)
}

// checkPolicySpelling checks the filter of a new retention policy.
func (s *Caller) checkPolicySpelling(rule retention.Rule) error {
	same := func(r raftfsm.OwnedRule) bool { return r.Filter == rule.Filter }
	if rule.Unlimited() || slices.ContainsFunc(s.replica.State().Subtrees().Rules, same) {
		return nil
	}
	return s.checkSpelling(rule.Filter)
}

// checkQuotaSpelling checks the subtree of a new quota.
func (s *Caller) checkQuotaSpelling(l access.Limit) error {
	same := func(old access.Limit) bool { return old.Scope == l.Scope }
	if l.Quota == (access.Quota{}) || slices.ContainsFunc(s.policy().Limits(s.token), same) {
		return nil
	}
	return s.checkSpelling(l.Subtree)
}
