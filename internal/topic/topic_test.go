package topic

import (
	"math/rand/v2"
	"strings"
	"testing"
)

// TestPlainNamesFollowTheRules compares the shortcut of Validate with the rules that it skips.
func TestPlainNamesFollowTheRules(t *testing.T) {
	names := []string{"", " ", "~"}
	for extra := range 2 {
		names = append(names, strings.Repeat("a", MaxBytes+extra), strings.Repeat("a/", MaxLevels-1+extra)+"a")
	}
	rng := rand.New(rand.NewPCG(1, 1))
	for range 100_000 {
		name := make([]byte, 1+rng.IntN(5))
		for i := range name {
			name[i] = []byte{'a', '/', '.', byte(rng.IntN(256))}[rng.IntN(4)]
		}
		names = append(names, string(name))
	}

	for _, name := range names {
		isASCII := !strings.ContainsFunc(name, func(r rune) bool { return r > 127 })
		want := violation(name) == "" && isASCII && !strings.ContainsAny(name, "*#+>")
		if isPlain(name) != want {
			t.Errorf("isPlain(%.40q) = %v", name, !want)
		}
	}
}
