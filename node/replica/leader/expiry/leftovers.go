package expiry

import (
	"fmt"
	"slices"
	"strings"

	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
)

// This file limits the leftovers: the trim points of removed policies that have deleted messages. raftfsm/leftovers.go
// says why they stay, and when they are dropped.
//
// The problem: only a new filter can add a leftover, so the limit must refuse new filters. But the way to get rid of
// leftovers is a policy for a wider filter, which is new as well. And so is the policy that frees a full disk.
//
// The rules:
//
//  1. A leftover doesn't count while a wider policy has an age limit, because that limit will pass it. So the remedy
//     takes effect at once, even with an age of a year. Only retention.MaxLeftovers counts these too.
//  2. A filter that covers a leftover is accepted, because it is the remedy. At retention.MaxLeftovers, that needs an
//     operator, because a tenant could add a leftover for each level of each name.
//  3. While a disk is full, an operator can set any policy.
//
// The last two rules draw on no reserve that could run out. For example, 5,000 tenants have left, and a policy for
// jobs/** is refused. An operator limits tenants/** to 30 days, and can then set the policy for jobs/**. After 30 days,
// one trim point has replaced the 5,000.
//
// Concurrent calls can pass the check together, but only as many as the cluster can have policies.

// CheckLeftovers returns a retention.ErrBad if a change adds a filter, although there are too many leftovers. It
// leaves all other refusals to the state machine.
func CheckLeftovers(state *raftfsm.FSM, change raftfsm.SetRules, diskIsFull bool) error {
	tokens, _ := state.Access()
	by := tokens.ByCredential(change.By)
	if by == nil || (by.Operator() && diskIsFull) {
		return nil
	}

	all := state.Subtrees().Leftovers(state.Oldest())
	if len(all) <= retention.MaxLastingLeftovers {
		return nil
	}

	rules := rulesOf(state)
	counted := leftovers{filters: all, atMaximum: len(all) >= retention.MaxLeftovers}
	if !counted.atMaximum {
		counted.filters = lasting(all, rules)
	}
	if len(counted.filters) <= retention.MaxLastingLeftovers {
		return nil
	}

	for _, r := range change.Rules {
		hasRule := slices.ContainsFunc(rules, func(old retention.Rule) bool { return old.Filter == r.Filter })
		isNew := !r.Unlimited() && !hasRule && !slices.Contains(all, r.Filter)
		isValid := r.Check() == nil && by.CheckAdmin(r.Filter) == nil
		if isNew && isValid && !counted.isRemedy(r.Filter, by) {
			return fmt.Errorf("%w: %q can't get a policy, because the cluster has to remember what %d removed policies "+
				"have deleted: %s; see docs/how-to/retention.md#removed-policies",
				retention.ErrBad, r.Filter, len(counted.filters), counted.advice(by))
		}
	}
	return nil
}

// lasting returns the leftovers that no age limit will pass.
func lasting(filters []string, rules []retention.Rule) []string {
	hasAge := map[string]bool{}
	for _, r := range rules {
		hasAge[r.Filter] = r.Age > 0
	}

	return slices.DeleteFunc(slices.Clone(filters), func(filter string) bool {
		isPassed := func(wider string) bool { return hasAge[wider] }
		return isPassed(retention.WholeStream) || slices.ContainsFunc(subtreesAround(filter), isPassed)
	})
}

// subtreesAround returns the other filters of rules that cover one. For a/b, those are a/b/** and a/**.
func subtreesAround(filter string) (wider []string) {
	for name := topic.Root(filter); name != ""; name = name[:max(strings.LastIndexByte(name, '/'), 0)] {
		if subtree := name + "/**"; subtree != filter {
			wider = append(wider, subtree)
		}
	}
	return wider
}

// leftovers are those that have exceeded a limit.
type leftovers struct {
	filters   []string
	atMaximum bool // the limit is retention.MaxLeftovers
}

func (l leftovers) mayUseRemedy(by *access.Token) bool { return by.Operator() || !l.atMaximum }

// isRemedy applies rule 2.
func (l leftovers) isRemedy(filter string, by *access.Token) bool {
	isCovered := func(leftover string) bool { return topic.Covers(filter, leftover) }
	return l.mayUseRemedy(by) && slices.ContainsFunc(l.filters, isCovered)
}

// advice says what the caller can do. It names the narrowest of the caller's subtrees that cover the most leftovers.
func (l leftovers) advice(by *access.Token) string {
	covered := map[string]int{}
	var best string
	for _, filter := range l.filters {
		for _, subtree := range subtreesAround(filter) {
			covered[subtree]++
			if covered[subtree] > covered[best] && by.CheckAdmin(subtree) == nil {
				best = subtree
			}
		}
	}

	// A subtree with a few of them would hardly help, and might have messages that must stay.
	const usefulShare = 64
	if covered[best] < len(l.filters)/usefulShare {
		best = retention.WholeStream
		covered[best] = len(l.filters)
	}
	if !l.mayUseRemedy(by) || by.CheckAdmin(best) != nil {
		return "use a filter that has had a policy before, or ask an operator"
	}

	const erase = "or erase the subtrees that you no longer need, with chorale delete --erase"
	if l.atMaximum {
		return fmt.Sprintf("give %q, which covers %d of them, an age limit below the time since their removal, %s",
			best, covered[best], erase)
	}
	return fmt.Sprintf("give %q, which covers %d of them, an age limit that suits all of its topics, %s",
		best, covered[best], erase)
}
