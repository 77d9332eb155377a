package topic

import (
	"cmp"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"
)

// This file has Unicode's normalization forms (UAX #15), as Python, JavaScript and Java compute them. Package norm
// alone differs from those: after 30 combining marks or Korean vowels in a row, it inserts U+034F and starts afresh. So
// it would take 31 times "ㅠ" for another spelling of some other text. Use these functions instead of that package.

// Composed reports whether a name is in Unicode's Normalization Form C. That is cheap for ASCII.
func Composed(name []byte) bool { return ComposedString(borrow(name)) }

// ComposedString is like Composed.
func ComposedString(name string) bool { return Compose(name) == name }

// Compose returns a text in Normalization Form C. It allocates nothing for ordinary text that is composed already.
func Compose(text string) string {
	if norm.NFC.QuickSpanString(text) == len(text) {
		return text
	}
	if composed := norm.NFC.String(text); !hasExtraJoiner(composed, text) {
		return composed
	}

	// A character joins the last starter, unless one in between has the same or a higher class.
	var out []rune
	starter, lastClass := -1, uint8(0)
	for _, r := range decompose(text) {
		class := combiningClass(r)
		if starter >= 0 && (starter == len(out)-1 || lastClass < class) {
			if pair := []rune(norm.NFC.String(string(out[starter]) + string(r))); len(pair) == 1 {
				out[starter] = pair[0]
				continue
			}
		}
		if class == 0 {
			starter = len(out)
		}
		out = append(out, r)
		lastClass = class
	}
	return string(out)
}

// decompose returns a text in Normalization Form D.
func decompose(text string) string {
	if decomposed := norm.NFD.String(text); !hasExtraJoiner(decomposed, text) {
		return decomposed
	}

	var out []rune
	for _, r := range text {
		out = append(out, []rune(norm.NFD.String(string(r)))...)
	}

	// Sort each run of combining marks by their class.
	for start, end := 0, 0; end <= len(out); end++ {
		if end == len(out) || combiningClass(out[end]) == 0 {
			slices.SortStableFunc(out[start:end], func(a, b rune) int {
				return cmp.Compare(combiningClass(a), combiningClass(b))
			})
			start = end + 1
		}
	}
	return string(out)
}

func hasExtraJoiner(normalized, text string) bool {
	return strings.Count(normalized, norm.GraphemeJoiner) > strings.Count(text, norm.GraphemeJoiner)
}

// combiningClass returns 0 for a starter, such as a letter.
func combiningClass(r rune) uint8 { return norm.NFD.PropertiesString(string(r)).CCC() }

func isASCII(text string) bool {
	for i := range len(text) {
		if text[i] >= utf8.RuneSelf {
			return false
		}
	}
	return true
}
