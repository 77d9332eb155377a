package main

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/spf13/cobra"
)

// TestJSONEverywhere checks that each command with a result accepts --json.
func TestJSONEverywhere(t *testing.T) {
	var check func(*cobra.Command)
	check = func(cmd *cobra.Command) {
		if slices.Contains([]string{"serve", "dev", "help", "man", "completion", "chart"}, cmd.Name()) {
			return
		}
		if !cmd.HasSubCommands() && cmd.Flag("json") == nil {
			t.Errorf("%s has no --json", cmd.CommandPath())
		}
		for _, sub := range cmd.Commands() {
			check(sub)
		}
	}
	check(newRootCmd())
}

// conforms runs a command without and with --json, and checks the JSON against the rules in DESIGN.md.
func conforms(ts *testscript.TestScript, _ bool, args []string) {
	ts.Check(ts.Exec(args[0], args[1:]...))
	ts.Check(ts.Exec(args[0], append(args[1:], "--json")...))
	d := json.NewDecoder(strings.NewReader(ts.ReadFile("stdout")))
	for more := true; more; more = d.More() {
		var v any
		ts.Check(d.Decode(&v))
		checkJSON(ts, "output", v)
	}
}

var (
	snakeCase   = regexp.MustCompile(`^[a-z][a-z0-9_]*$`)
	timeKey     = regexp.MustCompile(`(^|_)(time|at|since)$`)
	durationKey = regexp.MustCompile(`(^|_)(ns|nanos|us|ms|millis|age|ttl|timeout|duration)$`)
	// A hexadecimal ID can consist of digits, but it is longer than any number.
	quantity = regexp.MustCompile(`^-?[0-9]{1,20}(\.[0-9]+)?( ?[KMGT]?i?B|[nmµ]?s|[dhm])?$`)
)

func checkJSON(ts *testscript.TestScript, key string, v any) {
	text, _ := v.(string)
	_, noTime := time.Parse(time.RFC3339, text)
	number, _ := v.(float64)
	switch {
	case !snakeCase.MatchString(key):
		ts.Fatalf("%s: want a key in snake case", key)
	case v == nil:
		ts.Fatalf("%s is null: leave it out, or print an empty list", key)
	case durationKey.MatchString(key):
		ts.Fatalf("%s: want a number of seconds, with a key that ends in seconds", key)
	case quantity.MatchString(text):
		ts.Fatalf("%s is %q: want a number", key, text)
	case number > 1e18, timeKey.MatchString(key) && noTime != nil, noTime == nil && !strings.HasSuffix(text, "Z"):
		ts.Fatalf("%s is %v: want an RFC 3339 time in UTC", key, v)
	}
	switch v := v.(type) {
	case map[string]any:
		for key, field := range v {
			checkJSON(ts, key, field)
		}
	case []any:
		for _, element := range v {
			checkJSON(ts, key, element)
		}
	}
}
