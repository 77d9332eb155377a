package service

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/segments"
)

// This file judges whether a change has probably missed its target. That is a warning and not an error: a policy can
// come before its topics, and files can have messages of topics that the cluster has forgotten. Each function returns
// nil if there is nothing to say.

// deletionWarning judges a deletion or an erasure that has found a number of topics.
func (s *Caller) deletionWarning(filter string, topics uint64) *string {
	return also(s.scopeWarning(filter, topics), s.lookalikeWarning(filter))
}

// lookalikeWarning names a few topics that the caller may read, and would expect a filter to match.
func (s *Caller) lookalikeWarning(filter string) *string {
	const shown = 5
	var names []string
	state := s.replica.State()
	for name := range state.Topics().Lookalikes(filter) {
		if s.token.CheckSubscribe(name) != nil || state.LastSeqOf(name) == 0 {
			continue
		}
		if len(names) == shown {
			names = append(names, "and more")
			break
		}
		names = append(names, strconv.QuoteToASCII(name))
	}
	return warnUnless(names == nil, "%+q doesn't match topics that differ from it only in blanks, invisible "+
		"characters or percent-encoding, so they stay readable: %s. To remove them, use their exact names",
		filter, strings.Join(names, ", "))
}

// scopeWarning judges what the filter of a deletion matches. People expect a name to include the topics below it, as a
// directory does. Finding none is no mistake if the cluster remembers matching topics, as after an attempt whose answer
// was lost.
func (s *Caller) scopeWarning(filter string, topics uint64) *string {
	if !strings.HasSuffix(filter, "**") && s.inUse(filter+"/*/**") {
		return new(fmt.Sprintf("%q doesn't match the topics below it: to include them, write %q", filter, filter+"/**"))
	}
	if topics > 0 || s.remembers(filter) {
		return nil
	}
	return s.unmatched(filter)
}

// asOfWarning judges a deletion as of a seq that has found no topics.
func (s *Caller) asOfWarning(filter string, asOf uint64) *string {
	done := s.repeats(raftfsm.Delete{Filter: filter, AsOf: asOf}) || !s.inUse(filter)
	return warnUnless(done, "the topics that match %q began after seq %d, so they weren't deleted: "+
		"to delete them, leave out unless_deleted_since", filter, asOf)
}

// policyWarning judges a change of a retention policy. Call it before the change. The ID can be zero.
func (s *Caller) policyWarning(rule retention.Rule, id raftfsm.ChangeID) *string {
	same := func(r raftfsm.OwnedRule) bool { return r.Filter == rule.Filter }
	state := s.replica.State()
	whole := rule.Filter == retention.WholeStream

	// The cluster remembers the IDs of changes among its producers. A retry finds no policy to remove, and that is fine.
	switch _, repeated := state.Producer(id); {
	case rule.Age == 0 && rule.Bytes == 0 && rule.KeepLast == 0: // this removes the policy
		found := slices.ContainsFunc(state.Subtrees().Rules, same) ||
			(whole && state.View().Retention != raftfsm.Retention{})
		return warnUnless(found || repeated, "there is no policy for %q: see chorale retention list", rule.Filter)
	}

	if !whole {
		return s.unmatched(rule.Filter)
	}
	onlyNewSize := rule.Age == 0 && rule.Bytes != state.View().Retention.Bytes // an age may free the oldest run
	if onlyNewSize && s.token.CheckAdmin(rule.Filter) == nil {
		return oldestRunWarning(s.replica.Catalog().Files(), rule.Bytes)
	}
	return nil
}

// oldestRunWarning warns if the files exceed a new limit on the whole stream, but the limit deletes none of them. The
// oldest sorted run is deleted only when the newer files alone reach the limit, and on a full disk they never do.
func oldestRunWarning(files []segments.FileMeta, limit int64) *string {
	var oldest, newer int64
	for _, f := range files {
		if f.First == files[0].First {
			oldest += f.Bytes
		} else {
			newer += f.Bytes
		}
	}

	const mib = 1 << 20
	freesNothing := newer < limit && limit < oldest+newer
	return warnUnless(!freesNothing || oldest < mib || newer < mib,
		"this limit frees no space yet, because the oldest sorted run (a set of merged data files) has %d MiB, "+
			"and is only deleted as a whole: to delete it now, set a limit of at most %dMiB", oldest/mib, newer/mib)
}

// also joins two warnings. Each can be nil.
func also(first, second *string) *string {
	if first == nil || second == nil {
		return cmp.Or(first, second)
	}
	return new(*first + ". Also, " + *second)
}

// quotaWarning judges a change of a quota. Call it before the change.
func (s *Caller) quotaWarning(c access.Change) *string {
	same := func(l access.Limit) bool { return l.Scope == c.Limit.Scope }
	switch sets := c.Limit.Quota != (access.Quota{}); {
	case sets && c.Limit.Subtree != "":
		return s.unmatched(c.Limit.Subtree)
	case sets || slices.ContainsFunc(s.policy().Limits(s.token), same):
		return nil
	}
	return new("there is no such quota: see chorale quotas list")
}

// warnUnless returns a warning unless the request has found what it names.
func warnUnless(found bool, format string, args ...any) *string {
	if found {
		return nil
	}
	return new(fmt.Sprintf(format, args...))
}

// inUse reports whether the caller administers a filter, and it matches a topic that hasn't been deleted.
func (s *Caller) inUse(filter string) bool {
	wanted, err := topic.ParseFilters(filter)
	if err != nil || s.token.CheckAdmin(filter) != nil {
		return false
	}

	state := s.replica.State()
	topics := state.Topics()
	for id := range topics.Matching(wanted) {
		if state.LastSeqOf(topics.Name(id)) != 0 {
			return true
		}
	}
	return false
}

// unmatched warns if a filter matches no topic, not even one without messages.
func (s *Caller) unmatched(filter string) *string {
	wanted, err := topic.ParseFilters(filter)
	if err != nil || s.token.CheckAdmin(filter) != nil { // the call fails, and its duration must reveal no topic
		return nil
	}
	for range s.replica.State().Topics().Matching(wanted) {
		return nil
	}

	advice := "check its spelling"
	switch {
	case strings.Contains(filter, " "):
		advice = "if you mean a plus instead of the space, write it as %2B in a URL"
	case !strings.HasSuffix(filter, "**"):
		advice += ", or end it with /** to include the topics below it"
	}
	return new(fmt.Sprintf("no topic matches %q: %s", filter, advice))
}
