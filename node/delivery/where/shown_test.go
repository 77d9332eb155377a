package where

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"chorale/internal/message"
)

func TestMentions(t *testing.T) {
	for _, test := range []struct {
		payload, part string
		want          bool
	}{
		{`{"status":"failed"}`, `"status": "failed"`, true},
		{"{ \"status\" :\n\t\"failed\" }", `{"STATUS":"failed"}`, true},
		{`{"a":[1,2],"b":{}}`, `"a": [   1,   2 ], "b"`, true},
		{`{"status":"paid","last":"failed"}`, `"status": "failed"`, false},
		{`"K\u00f6ln"`, `KÖLN`, true},
		{`"K\u00F6ln"`, `k\u00f6ln`, true},
		{`"K\u00f6ln"`, `f6ln`, true},
		{`"K\u00f6ln"`, `Koln`, false},
		{`C:\users\bob`, `C:\uxxxx\bob`, false},
		{`"K\\u00f6ln"`, `Köln`, false},
		{`"\ud83d\ude00 \u003cb\u003e a\/b"`, `😀 <b> a/b`, true},
		{`"\ud83d\u0041 \uzzzz \u00`, `a \uzzzz \u00`, true},
		{"two\n  lines", "two lines", true},
		{"notfound", "not found", false},
		{"not found", "notfound", false},
		{"\xff\x1b[31m", `\u001b[31m`, true},
		{strings.Repeat("x", 6<<20) + `"\u03b1\u03b2"`, strings.Repeat("x", 60) + `"ΑΒ`, true},
	} {
		c := compile(t, fmt.Sprintf("payload.mentions(%q)", test.part))
		if got, _, err := c.Match("a", record(test.payload)); got != test.want || err != nil {
			t.Errorf("%.40q in %.40q: got %t, %v", test.part, test.payload, got, err)
		}
	}
}

func TestIncludes(t *testing.T) {
	r := record(`{"tag":"a"}`, message.Header{Key: "tag", Value: []byte("a")},
		message.Header{Key: "tag", Value: []byte("b")}, message.Header{Key: "type", Value: []byte("c")})
	for text, want := range map[string]bool{
		`headers.includes("tag", "a")`:  true,
		`headers.includes("tag", "b")`:  true,
		`headers.includes("tag", "c")`:  false,
		`headers.includes("none", "a")`: false,
	} {
		if got, _, err := compile(t, text).Match("a", r); got != want || err != nil {
			t.Errorf("%s: got %t, %v", text, got, err)
		}
	}

	for _, text := range []string{`json.includes("tag", "a")`, `json.mentions("a")`} {
		if _, _, err := compile(t, text).Match("a", r); !errors.Is(err, ErrUndecided) {
			t.Errorf("%s: got %v", text, err)
		}
	}
}
