package service

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"chorale/api"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/replica"
	"chorale/node/status"
)

// This file refuses a retention policy that looks like an exception to a wider one, whichever of the two is new. All
// matching policies apply, so ten years for legal/** keep nothing longer than 30 days for **. The operator would
// believe that the messages are safe, and find out when they are deleted.
//
// A wider size limit can defeat any age, because other topics share it: with 50 GiB for app/**, a flood in app/debug
// pushes out the only contract in app/legal. A limit of 1 GiB for app/legal/** doesn't say so, but one of 50 GiB does.
// So a policy with an age or a number of messages must repeat the size limit above it.
//
// The check is on the leader, and not in the state machine, whose rules can't change within a feature level.

// A conflict is a limit of a wider policy that deletes what a narrower policy says to keep.
type conflict struct {
	wide, narrow string // the filters
	limit        string // of the wider policy
	own          ownLimit
}

// The kinds of limits.
const ageLimit, sizeLimit, perTopic = "age", "size", "messages per topic"

// ownLimit compares the narrower policy's limit with the wider one's of the same kind.
type ownLimit int

const (
	ownMissing ownLimit = iota
	ownLower
	ownHigher
)

func (c conflict) String() string {
	var what string
	switch {
	case c.own == ownHigher:
		return fmt.Sprintf("the limit on %[2]s for %[1]q would have no effect, because the lower one for %[3]q also "+
			"applies: use the same limit for both, or set the lower limit on narrower filters instead of %[3]q",
			c.narrow, c.limit, c.wide)
	case c.limit == perTopic:
		what = "the topics of %q would keep only their last messages"
	case c.limit == sizeLimit:
		what = "other topics could push out all messages of %q"
	default:
		what = "even the last messages of %q would be deleted"
	}
	return fmt.Sprintf(what+", because the limit on %[2]s for %[3]q also applies: to prevent that, set that limit on "+
		"narrower filters instead of %[3]q; to accept it, give %[1]q the same limit", c.narrow, c.limit, c.wide)
}

// policies returns all retention policies that this node knows. That for the whole stream can be unlimited.
func (s *core) policies() []retention.Rule {
	state := s.replica.State()
	whole := state.View().Retention
	all := []retention.Rule{{Filter: retention.WholeStream, Age: whole.Age, Bytes: whole.Bytes}}
	for _, r := range state.Subtrees().Rules {
		all = append(all, r.Rule)
	}
	return all
}

// checkConflicts returns an error if a policy would defeat another, or be defeated.
func (s *Caller) checkConflicts(rule retention.Rule) (warning *string, err error) {
	if topic.CheckFilters(rule.Filter) != nil || s.token.CheckAdmin(rule.Filter) != nil { // the call fails later
		return nil, nil
	}
	return judgeConflicts(rule, s.policies())
}

// judgeConflicts compares a rule with all policies, among which can be the one that it replaces.
//
// Two kinds of conflicts get only a warning. Earlier versions accepted more, so a conflict can exist already, and
// nobody could otherwise resolve it in steps, or lower a limit to free a full disk. And two policies with the same size
// limit can only be changed one after the other, so in between, the narrower one's is lower. That deletes nothing but
// what the old limit or the one just given allows.
func judgeConflicts(rule retention.Rule, all []retention.Rule) (warning *string, err error) {
	before := map[string]retention.Rule{}
	after := []retention.Rule{rule}
	for _, r := range all {
		if r.Filter == rule.Filter {
			before[r.Filter] = r
		} else if isWider(r.Filter, rule.Filter) || isWider(rule.Filter, r.Filter) {
			before[r.Filter] = r
			after = append(after, r)
		}
	}

	stored := map[conflict]bool{}
	for _, c := range conflicts(slices.Collect(maps.Values(before))) {
		stored[c] = true
	}

	// A narrower policy has accepted the shared size only for what it said to keep at that time.
	old := before[rule.Filter]
	keepsTheSame := rule.Age == old.Age && rule.KeepLast == old.KeepLast
	for _, c := range conflicts(after) {
		involved := c.wide == rule.Filter || c.narrow == rule.Filter
		isVain := c.narrow == rule.Filter && c.own == ownHigher
		partner := c.narrow
		if c.narrow == rule.Filter {
			partner = c.wide
		}
		leavesSharedSize := c.own == ownLower && rule.Bytes != old.Bytes && before[partner].Bytes == old.Bytes
		inBetween := leavesSharedSize && (c.narrow != rule.Filter || keepsTheSame)

		switch {
		case stored[c] && !involved:
		case (stored[c] && !isVain) || inBetween:
			warning = new(c.String())
		default:
			return nil, fmt.Errorf("%w: %v", replica.ErrInvalid, c)
		}
	}
	return warning, nil
}

// conflicts returns the conflicts among some policies, in the tree order of the narrower ones.
func conflicts(all []retention.Rule) (found []conflict) {
	all = slices.DeleteFunc(slices.Clone(all), retention.Rule.Unlimited)
	slices.SortFunc(all, func(a, b retention.Rule) int { // a/** comes before a
		return cmp.Or(topic.Compare(topic.Root(a.Filter), topic.Root(b.Filter)), len(b.Filter)-len(a.Filter))
	})

	var wider []retention.Rule
	for _, narrow := range all {
		wider = slices.DeleteFunc(wider, func(r retention.Rule) bool { return !isWider(r.Filter, narrow.Filter) })
		found = append(found, conflictsOf(narrow, wider)...)
		wider = append(wider, narrow)
	}
	return found
}

// conflictsOf returns the limits of the wider policies that defeat narrow.
func conflictsOf(narrow retention.Rule, wider []retention.Rule) (found []conflict) {
	isLowestSize := func(size int64) bool {
		return !slices.ContainsFunc(wider, func(r retention.Rule) bool { return r.Bytes > 0 && r.Bytes < size })
	}
	onlyCaps := narrow.Age == 0 && narrow.KeepLast == 0

	for _, wide := range wider {
		for _, l := range []struct {
			name         string
			wide, narrow int64
			mustName     bool // the narrower policy needs such a limit too
			mustRepeat   bool // and a lower one isn't enough
		}{
			// Keeping the last messages and keeping a history exclude each other, unless the narrower policy names both.
			{ageLimit, wide.Age, narrow.Age, narrow.KeepLast > 0, false},
			{perTopic, wide.KeepLast, narrow.KeepLast, true, false},
			{sizeLimit, wide.Bytes, narrow.Bytes, true, !onlyCaps && isLowestSize(wide.Bytes)},
		} {
			add := func(own ownLimit) { found = append(found, conflict{wide.Filter, narrow.Filter, l.name, own}) }
			switch {
			case l.wide == 0:
			case l.narrow > l.wide:
				add(ownHigher)
			case l.narrow == 0 && l.mustName:
				add(ownMissing)
			case l.narrow < l.wide && l.mustRepeat:
				add(ownLower)
			}
		}
	}
	return found
}

// isWider reports whether the policy for the filter wide also applies to all topics of another policy's filter.
// Unlike the filter **, its policy includes the cluster's own records, such as _audit.
func isWider(wide, narrow string) bool {
	return wide != narrow && (topic.Covers(wide, narrow) || (wide == retention.WholeStream && topic.Reserved(narrow)))
}

// conflictProblems names the conflicts of the stored policies that concern the caller.
func (s *Caller) conflictProblems() []*api.Problem {
	found := slices.DeleteFunc(conflicts(s.policies()), func(c conflict) bool { return !s.token.Concerns(c.narrow) })
	if len(found) == 0 {
		return nil
	}

	const shown = 5
	text := []string{found[0].String()}
	for _, c := range found[1:min(len(found), shown)] {
		text = append(text, fmt.Sprintf("The limit on %s for %q also defeats the policy for %q", c.limit, c.wide, c.narrow))
	}
	if len(found) > shown {
		text = append(text, fmt.Sprintf("There are %d conflicts in all: see chorale retention list", len(found)))
	}
	return status.Problems(status.Problem{
		Kind: status.KindPolicyConflict, Severity: status.Warning, Summary: "retention policies conflict",
		Text: strings.Join(text, ". "),
	})
}
