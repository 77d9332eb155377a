package deterministic

import (
	"strings"
	"testing"
)

func TestEdit(t *testing.T) {
	for _, c := range []struct{ old, text, want string }{
		{"b", "abc", "aXc"},
		{"", "abc", "abcX"},
		{"b", "abb", ""},
		{"b", "ac", ""},
	} {
		got, err := Edit{File: "f.go", Old: c.old, New: "X"}.Apply(c.text)
		if got != c.want || (err != nil) != (c.want == "") {
			t.Errorf("%q in %q: got %q, %v, want %q", c.old, c.text, got, err, c.want)
		}
		if err != nil && !strings.Contains(err.Error(), "f.go") {
			t.Errorf("got error %v, want the name of the file", err)
		}
	}
}
