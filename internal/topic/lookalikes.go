package topic

import (
	"iter"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"
)

// Names can look the same and still be different text: "Bob", "Bob " and "Bob" with a zero-width space. Such characters
// are allowed, because emoji and some scripts need them. So these names are separate topics, and a deletion only warns.

// Lookalikes yields the names of topics that look like matches of a valid filter, but match none of its Spellings.
// It visits only the topics whose names differ from their appearance, and the matches of the filter's appearance.
func (v *View) Lookalikes(filter string) iter.Seq[string] {
	composed, plain := norm.NFC.String(filter), appearance(filter)
	return func(yield func(string) bool) {
		offer := func(name string) bool { return Covers(composed, norm.NFC.String(name)) || yield(name) }

		for id := range v.disguised.all() {
			if name := v.Name(id); Covers(plain, appearance(name)) && !offer(name) {
				return
			}
		}

		if wanted, err := ParseFilters(plain); err == nil && plain != composed {
			for id := range v.Matching(wanted) {
				if !v.disguised.has(id) && !offer(v.Name(id)) {
					return
				}
			}
		}
	}
}

// appearance returns a name or a filter as people see it: composed, without invisible characters, and without blanks
// around its levels. A level that would become empty or a wildcard stays as it is.
func appearance(name string) string {
	if plainASCII(name) {
		return name
	}

	levels := strings.Split(name, "/")
	for i, level := range levels {
		if seen := strings.TrimSpace(strings.Map(visible, level)); seen != "" && seen != star && seen != subtree {
			levels[i] = seen
		}
	}
	return norm.NFC.String(strings.Join(levels, "/"))
}

// plainASCII reports whether a name is ASCII without blanks. It keeps adding an ordinary topic fast.
func plainASCII(name string) bool {
	for i := range len(name) {
		if name[i] == ' ' || name[i] >= utf8.RuneSelf {
			return false
		}
	}
	return true
}

// visible returns a space for each kind of blank, and -1 for a character that has no glyph.
func visible(r rune) rune {
	switch {
	case unicode.IsSpace(r):
		return ' '
	case r >= utf8.RuneSelf &&
		unicode.In(r, unicode.Cf, unicode.Variation_Selector, unicode.Other_Default_Ignorable_Code_Point):
		return -1
	}
	return r
}
