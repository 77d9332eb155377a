package topic

import (
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// Two names are twins if they are different spellings of the same text; see spelling.go. A program that normalizes its
// names doesn't find a topic that an older version has stored as "Zoe" and U+0308. It would take the account for empty,
// and begin a second history. This file finds such topics, so that the node can refuse instead.
//
// The answers depend on the Unicode tables of the build, so the state machine must not use them.

// uncomposed indexes the names that aren't Composed, for one writer and any number of readers. All views of a table
// share it, so it lacks the names that have been forgotten since a view ended.
type uncomposed struct {
	byComposed sync.Map // from the composed name to a []string, which never changes
	used       atomic.Bool
	// likeASCII means that some level has had a twin in ASCII, as the Kelvin sign has K. That hardly ever happens.
	likeASCII atomic.Bool
}

func (u *uncomposed) of(composed string) []string {
	value, _ := u.byComposed.Load(composed)
	names, _ := value.([]string)
	return names
}

// add keeps a copy of a name, unless it is composed.
func (u *uncomposed) add(name string) {
	composed := Compose(name)
	if composed == name {
		return
	}

	u.used.Store(true)
	for level := range strings.SplitSeq(name, "/") {
		if !isASCII(level) && isASCII(Compose(level)) {
			u.likeASCII.Store(true)
		}
	}
	u.byComposed.Store(composed, append(slices.Clip(u.of(composed)), strings.Clone(name)))
}

func (u *uncomposed) remove(name string) {
	composed := Compose(name)
	rest := slices.DeleteFunc(slices.Clone(u.of(composed)), func(other string) bool { return other == name })
	if len(rest) == 0 {
		u.byComposed.Delete(composed)
	} else {
		u.byComposed.Store(composed, rest)
	}
}

// mayMatch is a quick test of whether the index can have another spelling of a name, or of a filter's levels.
func (u *uncomposed) mayMatch(text string) bool {
	return u.used.Load() && (u.likeASCII.Load() || !isASCII(text))
}

// MayHaveUncomposed returns false if all names are certainly Composed. A composed name then has no Twins.
func (v *View) MayHaveUncomposed() bool { return v.uncomposed.used.Load() }

// Uncomposed yields the names that aren't Composed, each with its composed form, in any order.
func (v *View) Uncomposed() iter.Seq2[string, string] {
	return func(yield func(name, composed string) bool) {
		for composed, names := range v.uncomposed.byComposed.Range {
			for _, name := range names.([]string) {
				if !yield(name, composed.(string)) {
					return
				}
			}
		}
	}
}

// Twins returns the topics whose names are other spellings of a name. Its cost doesn't grow with the table.
func (v *View) Twins(name string) (twins []string) {
	composed := Compose(name)
	if composed != name {
		if _, ok := v.Lookup(composed); ok {
			twins = append(twins, composed)
		}
	}

	if v.uncomposed.mayMatch(name) {
		for _, other := range v.uncomposed.of(composed) {
			if other != name {
				twins = append(twins, other)
			}
		}
	}
	return twins
}

// MayMiss is a quick test of whether Missed can yield anything because of a filter. That may be invalid: megabytes of
// combining marks would take seconds to compose.
func (v *View) MayMiss(filter string) bool {
	return len(filter) <= MaxBytes && (v.uncomposed.mayMatch(filter) || !ComposedString(filter))
}

// Missed yields the topics that one of some valid filters would match in another spelling. It leaves out those that
// one of them matches as it is. A topic can appear twice.
func (v *View) Missed(filters ...string) iter.Seq[string] {
	return func(yield func(string) bool) {
		given, err := ParseFilters(filters...)
		if err != nil {
			return
		}

		var composed, changed []string
		for _, f := range filters {
			if c := Compose(f); v.MayMiss(f) && CheckFilters(c) == nil { // composing can make a filter too long
				composed = append(composed, c)
				if c != f {
					changed = append(changed, c)
				}
			}
		}

		if wanted, err := ParseFilters(changed...); err == nil {
			for id := range v.Matching(wanted) {
				if name := v.Name(id); !given.Match(name) && !yield(name) {
					return
				}
			}
		}
		if wanted, err := ParseFilters(composed...); err == nil {
			for name, asComposed := range v.Uncomposed() {
				if wanted.Match(asComposed) && !given.Match(name) && !yield(name) {
					return
				}
			}
		}
	}
}

// HasTwin returns the error for a name without messages, whose twin has some. It wraps ErrTopic.
func HasTwin(name, twin string) error {
	return invalid(ErrTopic, name, fmt.Sprintf("this topic exists in another Unicode spelling: write %+.200q instead of "+
		"%+.200q. %s", twin, name, ComposeAdvice))
}

// FilterMisses returns the error for filters that have Missed a topic. It wraps ErrFilter.
func FilterMisses(filters []string, missed string) error {
	composed := Compose(missed)
	filter := filters[max(0, slices.IndexFunc(filters, func(f string) bool { return Covers(Compose(f), composed) }))]
	return invalid(ErrFilter, filter, fmt.Sprintf("it would leave out topics in another Unicode spelling: add the filter "+
		"%+.200q to %+.200q. %s", spellLike(filter, missed), filter, ComposeAdvice))
}

// ComposeAdvice says how to get rid of names that aren't Composed.
const ComposeAdvice = "To move a topic to its name in Unicode's composed form (NFC), " +
	"see docs/how-to/export.md#move-topics-to-their-composed-names"
