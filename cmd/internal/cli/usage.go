package cli

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"chorale/internal/human"
)

// UsageError is a mistake in how the program was called. The exit code is 2.
type UsageError struct{ Err error }

func (e *UsageError) Error() string { return e.Err.Error() }

func (e *UsageError) Unwrap() error { return e.Err }

// Usagef returns a UsageError. It formats like fmt.Errorf.
func Usagef(format string, args ...any) error {
	return &UsageError{fmt.Errorf(format, args...)}
}

// Verbs are the subcommands that mean the same after each noun, with their aliases.
var Verbs = map[string][]string{
	"list":   {"ls"},
	"show":   {"describe", "info", "get"},
	"create": {"add"},
	"delete": {"rm", "remove"},
}

// verbOf returns the verb of which a word is an alias, or else the word.
func verbOf(word string) string {
	for verb, aliases := range Verbs {
		if slices.Contains(aliases, word) {
			return verb
		}
	}
	return word
}

// Prepare replaces cobra's argument and flag errors with clearer ones, in root and all its subcommands. It also adds
// shell completion to every Choice flag, its aliases to each of the Verbs, and the singular to each plural noun.
//
// A command takes no arguments unless its usage line has some. Arguments and flags that are local paths
// refuse anything else. Integers are decimal.
func Prepare(root *cobra.Command) {
	root.SetFlagErrorFunc(flagError)
	prepareHelp(root)
	root.InitDefaultHelpCmd()
	if help, _, err := root.Find([]string{"help"}); err == nil && help != root {
		help.Args = wantHelpTopic
	}
	prepare(root)
}

func prepare(cmd *cobra.Command) {
	switch check := cmd.Args; {
	case cmd.HasParent() && cmd.HasSubCommands() && !cmd.Runnable():
		cmd.Args = wantSubcommand
		// In "groups --json", the mistake is the missing subcommand, not the flag.
		cmd.FParseErrWhitelist.UnknownFlags = true
		// never called, but without it cobra ignores Args
		cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	case cmd.Runnable():
		if check == nil && cmd.Use == cmd.Name() {
			check = cobra.NoArgs
		} else if check == nil {
			check = cobra.ArbitraryArgs
		}
		cmd.Args = func(cmd *cobra.Command, args []string) error {
			return cmp.Or(argsError(cmd, args, check(cmd, args)), checkPathArgs(cmd, args), refuseEmpty(cmd, args))
		}

		before := cmd.PreRunE
		cmd.PreRunE = func(cmd *cobra.Command, args []string) error { // by now, Apply has set the flags
			if err := checkPathFlags(cmd); err != nil || before == nil {
				return err
			}
			return before(cmd, args)
		}
	}

	cmd.Aliases = append(cmd.Aliases, Verbs[cmd.Name()]...)
	if singular, ok := strings.CutSuffix(cmd.Name(), "s"); ok && cmd.HasParent() && cmd.HasSubCommands() {
		cmd.Aliases = append(cmd.Aliases, singular)
	}

	if cmd.Use == cmd.Name() {
		cmd.ValidArgsFunction = cobra.NoFileCompletions
	}
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if c, ok := f.Value.(*Choice); ok {
			CompleteFlag(cmd, f.Name, c.Allowed...)
		}
		if _, done := f.Value.(decimal); !done && integerType.MatchString(f.Value.Type()) {
			f.Value = decimal{f.Value}
		}
	})

	for _, sub := range cmd.Commands() {
		prepare(sub)
	}
}

var integerType = regexp.MustCompile(`^u?int\d*$`)

// decimal parses one of pflag's integers with human.ParseCount, because pflag reads 010 as eight.
type decimal struct{ pflag.Value }

func (d decimal) Set(text string) error {
	digits := strings.TrimPrefix(text, "-")
	n, err := human.ParseCount(digits)
	if err != nil {
		return err
	}
	return d.Value.Set(strings.TrimSuffix(text, digits) + strconv.FormatUint(n, 10))
}

// refuseEmpty refuses an empty argument, which usually comes from a variable that isn't set. A command could take it
// for a missing one, and act on something else.
func refuseEmpty(cmd *cobra.Command, args []string) error {
	// Only a payload of "chorale publish" may be empty.
	if i := slices.Index(args, ""); i >= 0 && !strings.Contains(cmd.Use, "PAYLOAD") {
		return Usagef("argument %d is empty. Usage: %s", i+1, strings.TrimSuffix(cmd.UseLine(), " [flags]"))
	}
	return nil
}

// InsteadOfCreate is the annotation of a noun without the verb create. It says what to do instead.
const InsteadOfCreate = "instead-of-create"

// wantSubcommand returns the usage error for a missing or unknown subcommand.
func wantSubcommand(cmd *cobra.Command, args []string) error {
	var names []string
	for _, sub := range cmd.Commands() {
		names = append(names, sub.Name())
	}

	if len(args) == 0 {
		return Usagef("missing command: %s", strings.Join(names, ", "))
	}
	hint := cmp.Or(didYouMean(args[0], names, ""), ": want "+strings.Join(names, ", "))
	if instead := cmd.Annotations[InsteadOfCreate]; instead != "" && verbOf(args[0]) == "create" {
		hint = ": " + instead
	}
	return Usagef("unknown command %q for %q%s", args[0], cmd.CommandPath(), hint)
}

// wantHelpTopic checks the arguments of the help command, which would otherwise succeed with any.
func wantHelpTopic(help *cobra.Command, args []string) error {
	cmd, rest, _ := help.Root().Find(args)
	if len(rest) > 0 {
		return Usagef("unknown command %q for %q", rest[0], cmd.CommandPath())
	}
	return nil
}

// verbs are the subcommands that people expect from other tools.
var verbs = []string{
	"check", "clear", "create", "del", "delete", "drop", "help", "inspect", "list", "prune", "purge", "restore", "run",
	"set", "show", "start", "status", "take", "truncate", "verify",
}

// RefuseVerb returns a UsageError if an argument looks like a subcommand. Use it where any word would be a
// valid argument, so that "chorale topics purge X" doesn't seem to succeed. escapeHint says how to give
// such a word as an argument.
func RefuseVerb(cmd *cobra.Command, word, escapeHint string) error {
	var names []string
	for _, sub := range cmd.Commands() {
		names = append(names, sub.Name())
	}

	if hint := didYouMean(word, names, ""); hint != "" && !strings.ContainsAny(word, "./") {
		return Usagef("unknown command %q for %q%s %s", word, cmd.CommandPath(), hint, escapeHint)
	}
	if slices.Contains(verbs, verbOf(strings.ToLower(word))) {
		return Usagef("unknown command %q for %q. %s", word, cmd.CommandPath(), escapeHint)
	}
	return nil
}

// argsError replaces cobra's errors, which only count the arguments.
func argsError(cmd *cobra.Command, args []string, err error) error {
	if err == nil || errors.As(err, new(*UsageError)) {
		return err
	}

	_, want, _ := strings.Cut(cmd.Use, " ")
	usage := strings.TrimSpace(cmd.CommandPath() + " " + want)
	if len(args) == 0 {
		return Usagef("missing argument: %s. Usage: %s", strings.TrimSuffix(want, "..."), usage)
	}
	return Usagef("wrong number of arguments: %d. Usage: %s", len(args), usage)
}

// flagError returns a UsageError. If the flag is unknown, the error suggests similar flags.
func flagError(cmd *cobra.Command, err error) error {
	var unknown *pflag.NotExistError
	if !errors.As(err, &unknown) {
		return &UsageError{err}
	}

	if negativeNumber := strings.ContainsAny(unknown.GetSpecifiedShortnames(), "0123456789"); negativeNumber {
		return Usagef("%w. If it is an argument, put -- before it", err)
	}

	var names []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
	return Usagef("%w%s", err, didYouMean(unknown.GetSpecifiedName(), names, "--"))
}

// didYouMean returns an error suffix that suggests names similar to word, or "". It reuses cobra's command suggestions.
func didYouMean(word string, names []string, prefix string) string {
	if len(word) < 3 {
		return ""
	}

	all := cobra.Command{SuggestionsMinimumDistance: 2}
	for _, name := range names {
		all.AddCommand(&cobra.Command{Use: name, Run: func(*cobra.Command, []string) {}})
	}
	similar := all.SuggestionsFor(word)
	if len(similar) == 0 {
		return ""
	}
	return "; did you mean " + prefix + strings.Join(similar, " or "+prefix) + "?"
}
