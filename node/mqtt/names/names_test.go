package names

import (
	"errors"
	"strings"
	"testing"

	"chorale/internal/topic"
	"chorale/node/mqtt/packet"

	"pgregory.net/rapid"
)

// pairs maps names in MQTT to topics. Stored topics depend on it, so it must never change.
var pairs = map[string]string{
	"a/b":        "a/b",
	"$SYS/ä ö":   "$SYS/ä ö",
	"_a/_b":      "%5Fa/_b",
	"_audit":     "%5Faudit",
	"%5F/%5F":    "%255F/%5F",
	"%255F*":     "%25255F%2A",
	"/":          "%/%",
	"/a//b":      "%/a/%/b",
	"%":          "%25",
	"%25":        "%2525",
	"50%/%41":    "50%/%41",
	"a*b/**":     "a%2Ab/%2A%2A",
	"a%2Ab":      "a%252Ab",
	"a%2ab":      "a%2ab",
	"a%2Bb%23":   "a+b#",
	">/a.>/a>":   "%3E/a.%3E/a>",
	"%3E/a%3E":   "%253E/a%3E",
	"%2B/%2523":  "%2B/%2523",
	"a%252Bb":    "a%2Bb",
	"\uFEFFa":    "%EFBBBFa",
	"a%EFBFBF":   "a\uFFFF",
	"a%F48FBFBE": "a\U0010FFFE",
}

func TestPairs(t *testing.T) {
	for name, want := range pairs {
		if got, err := Topic(name); got != want || MQTT(want) != name {
			t.Errorf("%q gives %q, %v; %q gives %q", name, got, err, want, MQTT(want))
		}
	}
}

func reasonOf(err error) packet.Reason {
	if e, ok := errors.AsType[*packet.Error](err); ok {
		return e.Reason
	}
	return packet.Success
}

func TestInvalid(t *testing.T) {
	both := []string{"", "a\x00", "a\n", "\xff", "\uFFFF", strings.Repeat("/", 32), strings.Repeat("*", 342), "a+", "#/a"}
	for _, name := range append(both, "+", "a/#") {
		if got, err := Topic(name); reasonOf(err) != packet.TopicNameInvalid {
			t.Errorf("the topic %.20q gives %.20q, %v", name, got, err)
		}
	}
	for _, filter := range both {
		if got, err := Filter(filter); reasonOf(err) != packet.TopicFilterInvalid {
			t.Errorf("the filter %.20q gives %.20q, %v", filter, got, err)
		}
	}
}

// checkRoundTrip treats a string as a name of each side. If it is valid there, it must come back unchanged.
func checkRoundTrip(t interface{ Fatalf(string, ...any) }, s string) {
	if name, err := Topic(s); err == nil && (topic.CheckPublishable(name) != nil || MQTT(name) != s) {
		t.Fatalf("%q in MQTT is the topic %q, and comes back as %q", s, name, MQTT(name))
	} else if legal := s != "" && packet.ValidString(s) && !strings.ContainsAny(s, "+#"); err != nil && legal &&
		len(s) < 300 && strings.Count(s, "/") < topic.MaxLevels {
		t.Fatalf("%q is refused: %v", s, err)
	}
	if topic.Validate(s) != nil || topic.Reserved(s) || MQTT(s) == "" && Hidden("**", s) {
		return
	}
	if back, err := Topic(MQTT(s)); back != s {
		t.Fatalf("the topic %q is %q in MQTT, and comes back as %q, %v", s, MQTT(s), back, err)
	}
}

func TestRoundTrip(t *testing.T) {
	parts := rapid.SampledFrom([]string{
		"a", "/", "%", "%", "25", "2", "5", "2A", "2B", "23", "*", "+", "#", "EFBBBF", "EFBFBF", "\uFEFF", "\uFFFF",
		"_", "5F", ">", "3E", ".",
	})
	rapid.Check(t, func(t *rapid.T) { checkRoundTrip(t, strings.Join(rapid.SliceOf(parts).Draw(t, "parts"), "")) })
}

func FuzzRoundTrip(f *testing.F) {
	for name, stored := range pairs {
		f.Add(name)
		f.Add(stored)
	}
	f.Fuzz(func(t *testing.T, s string) { checkRoundTrip(t, s) })
}

// matches is the model: section 4.7 of the specification.
func matches(filter, name []string) bool {
	if (filter[0] == "+" || filter[0] == "#") && strings.HasPrefix(name[0], "$") {
		return false
	}
	for i, level := range filter {
		if level == "#" {
			return true
		}
		if i == len(name) || level != "+" && level != name[i] {
			return false
		}
	}
	return len(filter) == len(name)
}

func TestFiltersMatchAsInMQTT(t *testing.T) {
	levels := []string{"a", "", "%", "*", "**", "%2A", "%2B", "$s"}
	rapid.Check(t, func(t *rapid.T) {
		name := rapid.SliceOfN(rapid.SampledFrom(levels), 1, 3).Draw(t, "name")
		var filter []string // mostly like the name, so that many pairs match
		for _, level := range append(name[:len(name):len(name)], "a")[:rapid.IntRange(0, len(name)+1).Draw(t, "levels")] {
			other := rapid.SampledFrom(levels).Draw(t, "other")
			filter = append(filter, rapid.SampledFrom([]string{level, level, "+", other}).Draw(t, "level"))
		}
		if rapid.Bool().Draw(t, "subtree") {
			filter = append(filter, "#")
		}
		if strings.Join(name, "/") == "" || strings.Join(filter, "/") == "" {
			return
		}
		stored, err1 := Topic(strings.Join(name, "/"))
		translated, err2 := Filter(strings.Join(filter, "/"))
		set, err3 := topic.ParseFilters(translated)
		if err := errors.Join(err1, err2, err3); err != nil {
			t.Fatal(err)
		}
		if got := set.Match(stored) && !Hidden(translated, stored); got != matches(filter, name) {
			t.Fatalf("%q matches %q: %v", translated, stored, got)
		}
	})
}
