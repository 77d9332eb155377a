package service

import (
	"fmt"
	"slices"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/replica"
)

// This file refuses a retention policy that looks like an exception to a wider one, whichever of the two is new. All
// matching policies apply, so ten years for legal/** keep nothing longer than 30 days for **. The operator would
// believe that the messages are safe, and find out when they are deleted.
//
// The check is on the leader, and not in the state machine, whose rules can't change within a feature level.

// A conflict is a limit of a wider policy that deletes what a narrower policy says to keep.
type conflict struct {
	wide, narrow string // the filters
	limit        string // of the wider policy
	// unnamed means that the narrower policy has no limit of that kind.
	unnamed bool
}

const perTopic = "messages per topic"

func (c conflict) String() string {
	switch {
	case c.unnamed && c.limit == perTopic:
		return fmt.Sprintf("the topics of %[1]q would keep only their last messages, because the limit on %[2]s for %[3]q "+
			"also applies: to keep their history, set that limit on narrower filters instead of %[3]q; "+
			"to accept that, give %[1]q the same limit", c.narrow, c.limit, c.wide)
	case c.unnamed:
		return fmt.Sprintf("even the last messages of %[1]q would be deleted, because the limit on %[2]s for %[3]q also "+
			"applies: to keep them, set that limit on narrower filters instead of %[3]q; "+
			"to accept that, give %[1]q the same limit", c.narrow, c.limit, c.wide)
	}
	return fmt.Sprintf("the limit on %[2]s for %[1]q would have no effect, because the lower one for %[3]q also applies: "+
		"use the same limit for both, or set the lower limit on narrower filters instead of %[3]q",
		c.narrow, c.limit, c.wide)
}

// checkConflicts returns an error if a policy would defeat another, or be defeated.
//
// Version 0.1.0 accepted such policies, so a cluster can have a conflict already. Its wider policy can then still be
// changed, with a warning. Otherwise, nobody could raise its limit in steps, or lower it to free a full disk.
func (s *Caller) checkConflicts(rule retention.Rule) (warning *string, err error) {
	if topic.CheckFilters(rule.Filter) != nil || s.token.CheckAdmin(rule.Filter) != nil { // the call fails later
		return nil, nil
	}

	state := s.replica.State()
	whole := state.View().Retention
	all := []retention.Rule{{Filter: retention.WholeStream, Age: whole.Age, Bytes: whole.Bytes}}
	for _, r := range state.Subtrees().Rules {
		all = append(all, r.Rule)
	}
	return judgeConflicts(rule, all)
}

// judgeConflicts compares a rule with all policies, among which can be the one that it replaces.
func judgeConflicts(rule retention.Rule, all []retention.Rule) (warning *string, err error) {
	var replaced retention.Rule
	if i := slices.IndexFunc(all, func(r retention.Rule) bool { return r.Filter == rule.Filter }); i >= 0 {
		replaced = all[i]
	}

	for _, other := range all {
		for _, c := range slices.Concat(conflicts(other, rule), conflicts(rule, other)) {
			if !slices.Contains(conflicts(replaced, other), c) {
				return nil, fmt.Errorf("%w: %v", replica.ErrInvalid, c)
			}
			warning = new(c.String())
		}
	}
	return warning, nil
}

// conflicts returns the limits of the policy wide that defeat narrow.
func conflicts(wide, narrow retention.Rule) (found []conflict) {
	if wide.Unlimited() || narrow.Unlimited() || !isWider(wide.Filter, narrow.Filter) {
		return nil
	}

	for _, l := range []struct {
		name         string
		wide, narrow int64
		comparable   bool
	}{
		{"age", wide.Age, narrow.Age, true},
		// The policy for ** counts compressed files, and the others count messages.
		{"size", wide.Bytes, narrow.Bytes, wide.Filter != retention.WholeStream},
		{perTopic, wide.KeepLast, narrow.KeepLast, true},
	} {
		isLower := l.comparable && l.wide < l.narrow
		// Keeping the last messages and keeping a history exclude each other, unless the narrower policy names both.
		unnamed := l.narrow == 0
		mixes := unnamed && (l.name == perTopic || narrow.KeepLast > 0)
		if l.wide > 0 && (isLower || mixes) {
			found = append(found, conflict{wide.Filter, narrow.Filter, l.name, unnamed})
		}
	}
	return found
}

// isWider reports whether the policy for the filter wide also applies to all topics of another policy's filter.
// Unlike the filter **, its policy includes the cluster's own records, such as _audit.
func isWider(wide, narrow string) bool {
	return wide != narrow && (topic.Covers(wide, narrow) || (wide == retention.WholeStream && topic.Reserved(narrow)))
}
