package main

import (
	"cmp"
	"slices"
	"strings"
	"testing"

	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

func translate(line string) (string, error) {
	args, err := habits.Translate(newRootCmd(), strings.Fields(line))
	return strings.Join(slices.DeleteFunc(args, func(arg string) bool { return arg == "--" }), " "), err
}

// guesses are command lines from other tools, and what they mean.
var guesses = map[string]string{
	// Unix
	"ls -lR app":               "topics --depth=0 app",
	"ls groups":                "topics groups",
	"du app":                   "topics --sort=bytes app",
	"cat a/b --raw":            "subscribe --until-tip --output=raw a/b",
	"head -n3 a/b":             "subscribe --until-tip --limit=10 --limit=3 a/b",
	"tail -fn 3 a/b":           "subscribe --until-tip --last=10 --until-tip=false --last=3 a/b",
	"head -3 a/b":              "subscribe --until-tip --limit=10 --limit=3 a/b",
	"tail --since 1h a/b":      "subscribe --until-tip --from=1h a/b",
	"tail --from 7 a/b":        "subscribe --until-tip --from=7 a/b",
	"tail -3 a/b":              "subscribe --until-tip --last=10 --last=3 a/b",
	"rm -f a/b":                "delete --yes a/b",
	"delete groups":            "delete groups",
	"erase a/b -y":             "delete --erase --yes a/b",
	"pub a/temperature -5":     "publish a/temperature -5",
	"pub a/b -- --json":        "publish a/b --json",
	"diff a/** -2h --where -1": "diff --where=-1 a/** -2h",
	"help tail":                "help subscribe",

	// kubectl and Docker
	"status -o json":              "status --json",
	"-o json status":              "status --json",
	"status --format=text -f":     "status --watch",
	"get groups -ojson":           "get --output=json groups",
	"export a/** -o parquet":      "export --format=parquet a/**",
	"list groups":                 "groups list",
	"describe group shop/mail":    "groups show shop/mail",
	"delete topic a/b --force":    "delete --yes a/b",
	"create token shop -y":        "tokens create shop",
	"nodes":                       "members list",
	"groups --addr h:1 --json":    "groups list --addr=h:1 --json",
	"groups --help":               "groups --help",
	"group shop/mail":             "groups show shop/mail",
	"erasure show 7":              "erasures list 7",
	"settings get":                "settings list",
	"token rm shop":               "tokens revoke shop",
	"mirror m a/** --source prod": "mirrors run --source=prod m a/**",
	"sub a/** --since 2h":         "subscribe --from=2h a/**",
	"sub a/** --tail 5 --follow":  "subscribe --last=5 --until-tip=false a/**",
	"backup create ./dir":         "backup ./dir",

	// Kafka
	"topics list --bootstrap-server h:1":                    "topics --addr=h:1",
	"topics describe --topic a/b":                           "topics a/b",
	"produce --topic a/b":                                   "publish a/b",
	"consume --topic a/b --from-beginning --max-messages 5": "subscribe --from=first --limit=5 a/b",
	"consume --topic a/** --group shop/mail":                "groups consume shop/mail a/**",
	"groups describe --group shop/mail":                     "groups show shop/mail",
	"groups create g --filter a/** --partitions 4":          "groups create --slots=4 g a/**",
	"groups reset-offsets --group g --to-latest":            "groups seek --from=tip g",
	"groups seek g -2h":                                     "groups seek g -2h",
	"groups skip g --seq 7":                                 "groups skip g 7",
	"groups dlq shop/mail":                                  "groups dead-letters list shop/mail",
	"lag":                                                   "groups list",

	// NATS and Mosquitto
	"pub a/b x -s h:1 -H k:v --count 2": "publish --addr=h:1 --header=k:v --count=2 a/b x",
	"sub a/** --new --count 2":          "subscribe --from=tip --limit=2 a/**",
	"sub -t a/b -t a/c":                 "subscribe a/b a/c",
	"watch a/**":                        "subscribe --from=latest a/**",
	"consumer info shop/mail":           "groups show shop/mail",
	"retention add a/** --max-age 1h":   "retention set --age=1h a/**",
	"pub -m x -t a/b":                   "publish a/b x",
}

func TestGuesses(t *testing.T) {
	for guess, want := range guesses {
		if got, err := translate(guess); got != want || err != nil {
			t.Errorf("%s: got %q, %v; want %q", guess, got, err, want)
		}
		if err := checkUsage(strings.Fields(guess)...); err != nil {
			t.Errorf("%s: %v", guess, err)
		}
	}
	for _, line := range []string{
		"status -o yaml", "sub a/b --from", "sub a/b --to 5", "groups seek g a/**", "groups seek g --topic a/b", "certs rm x",
		"tail a/** --group g",
		"head a/** --group g",
		"cat a/** --group g",
		// A payload must not become a flag.
		"pub a/b hello -test", "pub a/b -minus",
		// The value of a flag must not become another argument.
		"pub -m hello", "pub -t a/b -t a/c", "groups skip --seq 7", "groups consume --topic a/b",
		"groups create --filter a/b --filter a/c", "mirrors run --filter a/b --filter a/c --source s --target t",
	} {
		if checkUsage(strings.Fields(line)...) == nil {
			t.Errorf("%s is accepted", line)
		}
	}
}

// TestHabitsLeadSomewhere checks that no habit names a command, a flag or an argument that has been renamed.
func TestHabitsLeadSomewhere(t *testing.T) {
	root, known := newRootCmd(), map[string]bool{}
	for habit, means := range habits.Commands {
		cmd, flags, err := root.Find(strings.Fields(means))
		if err := cmp.Or(err, cmd.ParseFlags(flags)); err != nil || cmd.Flags().NArg() > 0 {
			t.Errorf("%s: %s is no command: %v", habit, means, err)
		}
	}
	eachCommand(root, func(cmd *cobra.Command, _, usage []string) {
		cmd.Flags().VisitAll(func(f *pflag.Flag) { known["--"+f.Name] = true })
		for _, argument := range usage {
			known[strings.Trim(argument, "[].")] = true
		}
	})
	for habit, all := range habits.Flags {
		for means := range strings.FieldsSeq(all) {
			if name, _, _ := strings.Cut(means, "="); !known[name] {
				t.Errorf("%s: no command has %s", habit, name)
			}
		}
	}
}

// TestSameWordsEverywhere checks the names of all commands and flags.
func TestSameWordsEverywhere(t *testing.T) {
	massNouns := []string{"chorale", "backup", "bench", "chart", "mqtt", "retention"}
	shortOf, longOf := map[string]string{}, map[string]string{}
	eachCommand(newRootCmd(), func(cmd *cobra.Command, words, _ []string) {
		path := strings.Join(words, " ")
		same := func(spelling string) {
			if got, err := translate(spelling + " --help"); got != path+" --help" || err != nil {
				t.Errorf("%s: got %q, %v; want %s", spelling, got, err, path)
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
		if cmd.Flag("json") != nil && cmd.Name() != "export" { // its --json is for the summary
			if got, _ := translate(path + " -o json"); got != path+" --json" && got != path+" --output=json" {
				t.Errorf("%s -o json: got %q", path, got)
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

// TestUnknownVerbBeforeAName checks that the error is about the verb, and not about one that the user didn't type.
func TestUnknownVerbBeforeAName(t *testing.T) {
	for _, noun := range []string{"groups", "erasures", "holds", "quotas", "retention", "tokens"} {
		if err := checkUsage(noun, "redo", "a/b"); err == nil || !strings.Contains(err.Error(), `unknown command "redo"`) {
			t.Errorf("%s redo a/b: %v", noun, err)
		}
	}
}
