package topic

import (
	"fmt"
	"slices"
	"strings"
)

// Unicode can spell one text in several ways: ë is U+00EB, or e followed by U+0308. Names are compared byte by byte, so
// each spelling would be its own topic, and an erasure of one would leave the other readable.
//
// So a new topic must have the composed spelling (NFC), which keyboards produce. The leader refuses the others. It
// doesn't convert them, because clients verify the names that they receive. Topics with other spellings can still
// exist, in data that is older than this rule. Validate therefore accepts them, and a deletion covers all Spellings.
// twins.go keeps a read or a publish from overlooking them.

// NotComposed returns the error for a new topic whose name isn't Composed. It wraps ErrTopic.
func NotComposed(name string) error {
	return invalid(ErrTopic, name, fmt.Sprintf("a new name must be in Unicode's composed form (NFC), so that no other "+
		"name looks the same; normalize %+.80q to %+.80q", name, Compose(name)))
}

// FilterNotComposed returns the error for a new filter that isn't Composed, and matches no topic. It wraps ErrFilter.
func FilterNotComposed(filter string) error {
	return invalid(ErrFilter, filter, fmt.Sprintf("it can never match, because the names of new topics are in Unicode's "+
		"composed form (NFC); normalize %+.80q to %+.80q", filter, Compose(filter)))
}

// Spellings returns other filters that look like a valid filter. Together with it, they match each topic of the view
// that looks like a match. They include its composed and its decomposed form, whether or not those match a topic.
func (v *View) Spellings(filter string) []string {
	composed := Compose(filter)
	all := []string{composed, decompose(filter)}

	for name, asComposed := range v.Uncomposed() {
		if Covers(composed, asComposed) {
			all = append(all, spellLike(filter, name))
		}
	}

	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(s string) bool { return s == filter || CheckFilters(s) != nil })
}

// spellLike replaces each level of a filter, except for the wildcards, by that of a name.
func spellLike(filter, name string) string {
	levels, spelled := strings.Split(filter, "/"), strings.Split(name, "/")
	for i, level := range levels {
		if level != star && level != subtree {
			levels[i] = spelled[i]
		}
	}
	return strings.Join(levels, "/")
}
