package topic

import "testing"

// TestCoversAndOverlap compares all pairs of short filters with the topics that they match.
func TestCoversAndOverlap(t *testing.T) {
	paths := func(depth int, words ...string) (out []string) {
		level := words
		for range depth {
			out = append(out, level...)
			var next []string
			for _, path := range level {
				for _, w := range words {
					next = append(next, path+"/"+w)
				}
			}
			level = next
		}
		return out
	}
	topics, matches := paths(4, "a", "ab", "c"), map[string][]bool{}
	for _, path := range paths(3, "a", "ab", "*") {
		for _, text := range []string{path, path + "/**"} {
			f, err := ParseFilters(text)
			if err != nil {
				t.Fatal(err)
			}
			for _, name := range topics {
				matches[f.Canonical()[0]] = append(matches[f.Canonical()[0]], f.Match(name))
			}
		}
	}
	for f, inF := range matches {
		for g, inG := range matches {
			covers, overlap := true, false
			for i := range topics {
				covers, overlap = covers && (inF[i] || !inG[i]), overlap || inF[i] && inG[i]
			}
			if Covers(f, g) != covers || Overlap(f, g) != overlap {
				t.Errorf("%s and %s: covers %v, overlap %v; want %v, %v", f, g, Covers(f, g), Overlap(f, g), covers, overlap)
			}
		}
	}
}
