package topic

import (
	"slices"
	"strings"
	"testing"

	"golang.org/x/text/unicode/norm"
	"pgregory.net/rapid"
)

// TestComposeLongRuns has the results of Python's unicodedata.normalize, around the length at which package norm
// inserts U+034F.
func TestComposeLongRuns(t *testing.T) {
	const below, acute, joiner = "\u0316", "\u0301", "\u034f"
	for n := 27; n <= 65; n++ {
		marks, vowels := strings.Repeat(below, n), strings.Repeat("\u3160", n)
		for text, want := range map[string]string{
			vowels:                            vowels,
			"e\u0308" + vowels + "\u212a":     "\u00eb" + vowels + "K",
			"a" + marks + acute:               "\u00e1" + marks,
			"x" + acute + marks:               "x" + marks + acute,
			"a" + marks + joiner + acute:      "a" + marks + joiner + acute,
			"a" + marks + acute + acute:       "\u00e1" + marks + acute,
			vowels + "\u1112\u1161\u11ab":     vowels + "\ud55c",
			marks + "\u0958" + "\u1112\u0316": marks + "\u0915\u093c\u1112\u0316",
		} {
			if got := Compose(text); got != want || ComposedString(text) != (text == want) || !Composed([]byte(want)) {
				t.Errorf("%+q: got %+q, want %+q", text, got, want)
			}
			if got := decompose(text); Compose(got) != want || got != decompose(want) {
				t.Errorf("%+q is decomposed to %+q", text, got)
			}
		}
	}
}

// TestComposeAfterLongRun checks that a long run elsewhere in a text changes nothing.
func TestComposeAfterLongRun(t *testing.T) {
	run := strings.Repeat("\u3160", 40) + "/"
	letters := rapid.RuneFrom([]rune("aeo\u00e9\u1e69\u212b\u0301\u0308\u0316\u0323\u0328\u0344\u034f" +
		"\u1112\u1161\u11ab\ud558\u0b47\u0b3e\u0f73"))
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.StringOfN(letters, 0, 12, -1).Draw(t, "text")
		if Compose(run+text) != run+norm.NFC.String(text) || decompose(run+text) != run+norm.NFD.String(text) {
			t.Fatalf("%+q is composed to %+q", text, Compose(run+text))
		}
	})
}

// TestTwinsModel compares the index with a scan of all names, while topics come and go.
func TestTwinsModel(t *testing.T) {
	levels := []string{"K", "\u212a", "\u00e5", "a\u030a", "\u00c5", "\u212b", "A\u030a"}
	path := func(levels ...string) *rapid.Generator[string] {
		return rapid.Map(rapid.SliceOfN(rapid.SampledFrom(levels), 1, 2),
			func(parts []string) string { return strings.Join(parts, "/") })
	}
	names, filters := path(levels...), path(append(levels, "*")...)

	rapid.Check(t, func(t *rapid.T) {
		table, stored := NewTable(), map[string]bool{}
		for _, name := range rapid.SliceOf(names).Draw(t, "added or forgotten") {
			if id, fresh := table.Intern([]byte(name)); !fresh {
				table.Forget([]uint32{id}, 1)
			}
			stored[name] = !stored[name]
		}

		name := names.Draw(t, "name")
		given := []string{filters.Draw(t, "filter") + "/**", filters.Draw(t, "second filter")}
		var twins, missed []string
		for other, exists := range stored {
			matches := func(f string) bool { return Covers(f, other) }
			looksLikeMatch := func(f string) bool { return Covers(norm.NFC.String(f), norm.NFC.String(other)) }
			if exists && other != name && norm.NFC.String(other) == norm.NFC.String(name) {
				twins = append(twins, other)
			}
			if exists && slices.ContainsFunc(given, looksLikeMatch) && !slices.ContainsFunc(given, matches) {
				missed = append(missed, other)
			}
		}

		set := func(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }
		if got := table.View().Twins(name); !slices.Equal(set(got), set(twins)) {
			t.Fatalf("the twins are %+q, want %+q", got, twins)
		}
		if got := slices.Collect(table.View().Missed(given...)); !slices.Equal(set(got), set(missed)) {
			t.Fatalf("missed %+q, want %+q", got, missed)
		}
	})
}
