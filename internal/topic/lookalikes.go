package topic

import (
	"iter"
	"net/url"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Names can look the same and still be different text: "Bob", "Bob " and "Bob" with a zero-width space. Such characters
// are allowed, because emoji and some scripts need them. So these names are separate topics, and a deletion only warns.
// The same holds for "Zoë" and "Zoe%CC%88", the level that the clients and the import from Kafka make of its twin.

// Lookalikes yields the names of topics that look like matches of a valid filter, but match none of its Spellings.
// It visits only the topics whose names differ from their appearance, and the matches of the filter's appearance.
func (v *View) Lookalikes(filter string) iter.Seq[string] {
	composed, plain := Compose(filter), appearance(filter)
	return func(yield func(string) bool) {
		offer := func(name string) bool { return Covers(composed, Compose(name)) || yield(name) }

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

// appearance returns a name or a filter as people read it: decoded, composed, without invisible characters, and without
// blanks around its levels. A level that would become empty or a wildcard stays as it is.
func appearance(name string) string {
	if plainASCII(name) {
		return name
	}

	levels := strings.Split(name, "/")
	for i, level := range levels {
		seen := strings.TrimSpace(strings.Map(visible, decoded(level)))
		if seen != "" && seen != star && seen != subtree {
			levels[i] = seen
		}
	}
	return Compose(strings.Join(levels, "/"))
}

// encodedBeyondASCII matches percent-encoded bytes that are no ASCII.
var encodedBeyondASCII = regexp.MustCompile(`(%[89A-F][0-9A-F])+`)

// decoded undoes the percent-encoding of the characters beyond ASCII.
func decoded(level string) string {
	if !strings.Contains(level, "%") {
		return level
	}
	return encodedBeyondASCII.ReplaceAllStringFunc(level, func(encoded string) string {
		if text, _ := url.PathUnescape(encoded); utf8.ValidString(text) {
			return text
		}
		return encoded
	})
}

// plainASCII reports whether a name is ASCII without blanks and without encoded characters beyond ASCII, whose first
// bytes are %C2 and higher. It keeps adding an ordinary topic fast.
func plainASCII(name string) bool {
	for i := range len(name) {
		if c := name[i]; c == ' ' || c >= utf8.RuneSelf || (c == '%' && name[i+1:] >= "C2") {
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
