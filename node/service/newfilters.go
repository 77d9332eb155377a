package service

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/replica"
	"chorale/node/status"
	"chorale/raftfsm"
)

// This file refuses a new filter that can never match, because it isn't topic.Composed, and no stored topic has its
// spelling. A group or a subscription would silently get nothing, and a right, a policy or a quota would do nothing.
// What exists already can still be used, changed and removed.
//
// It also refuses a new subscription or group that would leave out stored topics only because of their spelling.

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

// mayMiss is a quick test of whether checkSpelling or checkMissed can refuse some filters.
func (s *Caller) mayMiss(filters []string) bool {
	return slices.ContainsFunc(filters, s.replica.State().Topics().MayMiss)
}

// checkMissed refuses filters that miss topics in another spelling. The name of a topic that has messages is always
// accepted, so that each of two stored twins can be read. Topics that the caller may not read don't count, because the
// refusal would reveal them.
func (s *Caller) checkMissed(filters []string) error {
	denied := func(f string) bool { return s.token.CheckSubscribe(f) != nil }
	if topic.CheckFilters(filters...) != nil || slices.ContainsFunc(filters, denied) { // the call fails later
		return nil
	}

	state := s.replica.State()
	named := map[string]bool{}
	for _, f := range filters {
		if state.LastSeqOf(f) != 0 {
			named[topic.Compose(f)] = true
		}
	}

	for name := range state.Topics().Missed(filters...) {
		if !named[topic.Compose(name)] && !denied(name) && state.LastSeqOf(name) != 0 {
			return fmt.Errorf("%w: %w", replica.ErrInvalid, topic.FilterMisses(filters, name))
		}
	}
	return nil
}

// checkReadSpelling checks the filters of a read, unless it continues an earlier one, whose topics may be deleted.
func (s *Caller) checkReadSpelling(ctx context.Context, q *api.SubscribeRequest) error {
	continues := q.Slot != nil || q.GetResume() != nil || q.GetPosition() != "" || q.GetAfterSeq() > 0
	if continues || !s.mayMiss(q.Filters) {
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
	return cmp.Or(s.checkSpelling(q.Filters...), s.checkMissed(q.Filters))
}

// checkGroupSpelling checks the filters that a group doesn't have yet.
func (s *Caller) checkGroupSpelling(ctx context.Context, name string, filters []string) error {
	if !s.mayMiss(filters) {
		return nil
	}
	state, err := s.currentGroups(ctx)
	if err != nil {
		return err
	}

	g, _ := state.Group(name) // a new group has no filters
	has := func(f string) bool { return slices.Contains(g.Filters, f) }
	added := slices.DeleteFunc(slices.Clone(filters), has)
	if len(added) == 0 {
		return nil
	}
	return cmp.Or(s.checkSpelling(added...), s.checkMissed(filters))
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

// spellingProblems names a topic that the caller may read, and whose name isn't composed. Readers that have begun
// before its twin appeared aren't refused, and no policy or right covers both spellings.
func (s *Caller) spellingProblems() []*api.Problem {
	state := s.replica.State()
	for name, composed := range state.Topics().Uncomposed() {
		if !uncomposed(name) || s.token.CheckSubscribe(name) != nil || state.LastSeqOf(name) == 0 {
			continue
		}

		text := fmt.Sprintf("for example, %+q is another topic than %+q, which looks the same. %s",
			name, composed, topic.ComposeAdvice)
		return status.Problems(status.Problem{
			Kind: status.KindUncomposedNames, Severity: status.Warning, Summary: "some names of topics aren't in NFC",
			Text: text,
		})
	}
	return nil
}
