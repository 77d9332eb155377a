package topic

import (
	"slices"
	"strings"
)

// Prefixed returns a name or a filter below a prefix, which is empty or a name. A retained copy follows its topic. The
// result can be too long.
func Prefixed(prefix, name string) string {
	if prefix == "" {
		return name
	}
	if original, isCopy := Original(name); isCopy {
		return Retained(prefix + "/" + original)
	}
	return prefix + "/" + name
}

// PrefixedFilters returns valid filters for the names that Prefixed makes of a filter's topics. There is exactly one,
// unless these names are close to the limits.
func PrefixedFilters(prefix, filter string) []string {
	if prefix != "" && (filter == "**" || filter == Retained("**")) { // the prefix itself is none of these names
		filter = strings.TrimSuffix(filter, "**") + "*/**"
	}
	filter = Prefixed(prefix, filter)
	tooLong := func(f string) bool { return CheckFilters(f) != nil }
	list := []string{filter}
	if root, isSubtree := strings.CutSuffix(filter, "/**"); isSubtree && tooLong(filter) {
		list = []string{root, root + "/*"}
	}
	return slices.DeleteFunc(list, tooLong)
}
