package scenario

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestParse(t *testing.T) {
	s, err := Parse("# a comment\nseed 7\nsoak 5s\nflags --a 1\nat 1m client\n\n" +
		"at 2.5s power n1,n2 lose=drop progress=yes for=1s # why\nrandom kill")
	want := "seed 7\nnodes 3\nrate 200\npayload 1000\nduration 0s\nsoak 5s\nflags --a 1\nrandom kill\n" +
		"at 2.5s power n1,n2 for=1s progress=yes lose=drop\nat 1m0s client\n"
	if err != nil || s.String() != want {
		t.Errorf("got %v and\n%vwant\n%s", err, s, want)
	}
	for text, want := range map[string]string{
		"\nspeed 3":              `line 2: unknown word "speed"`,
		"nodes three":            "want a whole number",
		"at 2s":                  "missing time or fault",
		"at 2 kill":              `bad time "2"`,
		"at -2s kill":            `bad time "-2s"`,
		"at 2s kill for=0s":      "for is 0",
		"at 2s kill n1 n2":       `bad option "n2"`,
		"at 2s kill progress=no": "want progress=yes",

		"repeat 2 every 1s":                   "nothing to repeat",
		"at 2s kill\nrepeat 2":                "bad repeat line",
		"at 2s kill\nrepeat 0 every 1s":       "from 1 to 10000",
		"at 2s kill\nrepeat 9 every 2000000h": "too long",
	} {
		if _, err := Parse(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestRepeat(t *testing.T) {
	s, err := Parse("at 1s kill\nat 7s pause\nrepeat 3 every 5s\nat 2s client")
	want := "[at 1s kill at 2s client at 6s kill at 7s pause at 11s kill at 12s pause at 17s pause]"
	if got := fmt.Sprint(s.Events); err != nil || got != want {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
}

// FuzzParse checks that String writes what Parse has read.
func FuzzParse(f *testing.F) {
	f.Add("seed 7\nflags --a 1\nat 1m client\nat 2.5s power n1,n2 lose=drop progress=yes for=1s\nrandom kill\n" +
		"repeat 2 every 1s")
	f.Fuzz(func(t *testing.T, text string) {
		s, err := Parse(text)
		if err != nil {
			return
		}
		if again, err := Parse(s.String()); err != nil || !reflect.DeepEqual(s, again) {
			t.Errorf("got %v and\n%v\nwant\n%v", err, again, s)
		}
	})
}

func TestShrink(t *testing.T) {
	s := Default()
	s.Duration = 2 * time.Minute
	for i := range 11 {
		s.Events = append(s.Events, Event{
			At: time.Duration(i) * 10 * time.Second, For: time.Second, Fault: fmt.Sprint("f", i),
		})
	}
	needs := func(names ...string) func(Scenario) (bool, error) {
		return func(s Scenario) (bool, error) {
			return !slices.ContainsFunc(names, func(name string) bool {
				return !slices.ContainsFunc(s.Events, func(e Event) bool { return e.Fault == name })
			}), nil
		}
	}
	for want, fails := range map[string]func(Scenario) (bool, error){
		"[]":                                needs(),
		"[at 2s f10 for=1s]":                needs("f10"),
		"[at 2s f3 for=1s at 5s f8 for=1s]": needs("f3", "f8"),
	} {
		if got, err := Shrink(s, fails); err != nil || fmt.Sprint(got.Events) != want {
			t.Errorf("got %v, %v; want %s", got.Events, err, want)
		}
	}
	stop := errors.New("stop")
	if got, err := Shrink(s, func(Scenario) (bool, error) { return false, stop }); err != stop ||
		len(got.Events) != len(s.Events) {
		t.Errorf("after an error: got %v, %v", got.Events, err)
	}
}
