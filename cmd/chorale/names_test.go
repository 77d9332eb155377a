package main

import (
	"slices"
	"strings"
	"testing"

	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// TestSuggestions checks that the words of other tools run nothing, and that the error says what to type.
func TestSuggestions(t *testing.T) {
	for line, want := range map[string]string{
		"tail -f a/b":       "subscribe",
		"produce a/b":       "publish",
		"erase a/b":         "delete",
		"nodes":             "members",
		"groups --json":     "missing command: ",
		"groups shop/mail":  "show",
		"topics delete a/b": "chorale delete",
		"topics list":       "alone lists",
		"backup create":     "unknown command",
		"sub a/b --group g": "unknown flag: --group",
		"pub a/b -5":        "put -- before it",
	} {
		if err := checkUsage(strings.Fields(line)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", line, err, want)
		}
	}
}

// TestSameWordsEverywhere checks the names of all commands and flags.
func TestSameWordsEverywhere(t *testing.T) {
	massNouns := []string{"chorale", "backup", "bench", "chart", "retention"}
	shortOf, longOf := map[string]string{}, map[string]string{}
	eachCommand(newRootCmd(), func(cmd *cobra.Command, words, _ []string) {
		path := strings.Join(words, " ")
		same := func(spelling string) {
			if got, _, err := cmd.Root().Find(strings.Fields(spelling)); got != cmd || err != nil {
				t.Errorf("%s: got %q, %v; want %s", spelling, got.CommandPath(), err, path)
			}
		}
		if cmd.HasSubCommands() && !slices.Contains(massNouns, cmd.Name()) {
			singular, isPlural := strings.CutSuffix(path, "s")
			if !isPlural {
				t.Errorf("%s: want a plural", path)
			}
			same(singular)
		}
		for verb, aliases := range cli.Verbs {
			for _, alias := range aliases {
				if cmd.Name() == alias && len(words) > 1 {
					t.Errorf("%s: want the verb %s", path, verb)
				} else if cmd.Name() == verb {
					same(strings.TrimSuffix(path, verb) + alias)
				}
			}
		}
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if short, seen := shortOf[f.Name]; seen && short != f.Shorthand {
				t.Errorf("%s: --%s is -%s here, but -%s elsewhere", path, f.Name, f.Shorthand, short)
			}
			if long, seen := longOf[f.Shorthand]; seen && f.Shorthand != "" && long != f.Name {
				t.Errorf("%s: -%s is --%s here, but --%s elsewhere", path, f.Shorthand, f.Name, long)
			}
			shortOf[f.Name], longOf[f.Shorthand] = f.Shorthand, f.Name
		})
	})
}

func TestDeleteIsAnAlias(t *testing.T) {
	for _, noun := range []string{"tokens", "groups dead-letters"} {
		var out strings.Builder
		if code := run(strings.Fields("help "+noun+" delete"), strings.NewReader(""), &out, &out); code != exitOK {
			t.Errorf("%s: %s", noun, &out)
		}
	}
}
