package topic

import (
	"slices"
	"strings"
)

// Chorale keeps some of its own data in topics. Their names begin with an underscore and are called reserved. All other
// names are ordinary. The rest of the code asks this file instead of spelling such names.

// mark begins all reserved names.
const mark = '_'

// The first levels of Chorale's own topics. The stream has no other reserved names.
const (
	Audit        = "_audit"     // the audit log
	Deletions    = "_deletions" // one record for each deletion, which gives it a seq
	RetainedRoot = "_retained"  // _retained/a/b has the retained MQTT message of a/b
)

// SharedRoot is the first level in the names of the groups of MQTT's shared subscriptions. It has no topics.
const SharedRoot = "_shared"

// RetainedPrefix begins the results of Retained.
const RetainedPrefix = RetainedRoot + "/"

const andBelow = "/" + subtree

var reservedRoots = []string{Audit, Deletions, RetainedRoot}

// Reserved reports whether a name belongs to Chorale, or whether a filter is for such names. A filter matches either
// only reserved names or only ordinary ones. So one that begins with a wildcard matches no reserved name.
func Reserved(nameOrFilter string) bool { return nameOrFilter != "" && nameOrFilter[0] == mark }

// EscapedMark stands for the underscore at the beginning of an MQTT client's topic, which is an ordinary one.
const EscapedMark = "%5F"

// Unreserve returns the ordinary spelling of a name or filter that is reserved although Chorale has no such names. It
// returns any other argument unchanged.
func Unreserve(nameOrFilter string) string {
	root := Head(nameOrFilter, 1)
	if !Reserved(root) || root == SharedRoot || slices.Contains(reservedRoots, root) {
		return nameOrFilter
	}
	return EscapedMark + nameOrFilter[1:]
}

// Everything returns the filters that together match every message of the stream, in canonical order.
func Everything() []string {
	list := []string{subtree}
	for _, root := range reservedRoots {
		list = append(list, root+andBelow)
	}
	return list
}

// EveryTopic returns the set of the filters of Everything.
func EveryTopic() *Filters {
	f, _ := ParseFilters(Everything()...) // they are valid
	return f
}

// Retained returns the topic that has the retained MQTT message of an ordinary topic, or the filter for those of an
// ordinary filter. The result may be too long to be valid.
func Retained(nameOrFilter string) string { return RetainedPrefix + nameOrFilter }

// Original is the inverse of Retained. It returns any other argument unchanged, with false.
func Original(nameOrFilter string) (original string, isCopy bool) {
	if original, ok := strings.CutPrefix(nameOrFilter, RetainedPrefix); ok && !Reserved(original) {
		return original, true
	}
	return nameOrFilter, false
}

// Subject returns the name or filter whose rights and quotas apply: that of the original for retained messages, and
// otherwise the argument itself. So the result is reserved only if the argument belongs to no application.
func Subject(nameOrFilter string) string {
	original, _ := Original(nameOrFilter)
	return original
}

// CheckPublishable is like Validate, but also refuses a reserved name that has no ordinary Subject.
func CheckPublishable(name string) error {
	if err := Validate(name); err != nil {
		return err
	}
	if Reserved(Subject(name)) {
		return invalid(ErrTopic, name, "names that begin with '_' are reserved for Chorale; choose another name")
	}
	return nil
}

// WithRetained returns the filters, followed by those for the retained messages of their topics.
func WithRetained(filters []string) []string {
	all := slices.Clone(filters)
	for _, f := range filters {
		if !Reserved(f) {
			all = appendValid(all, Retained(f))
		}
	}
	return all
}

// appendValid leaves out a filter that has become too long. All names that it could match would be too long as well.
func appendValid(filters []string, filter string) []string {
	if CheckFilters(filter) != nil {
		return filters
	}
	return append(filters, filter)
}
