package main

import (
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// eachCommand calls f with the words that name a command, and the arguments in its usage line.
func eachCommand(cmd *cobra.Command, f func(cmd *cobra.Command, words, usage []string)) {
	f(cmd, strings.Fields(cmd.CommandPath())[1:], strings.Fields(cmd.Use)[1:])
	for _, sub := range cmd.Commands() {
		eachCommand(sub, f)
	}
}

// checkUsage parses a command line and runs all checks, but not the command.
func checkUsage(args ...string) error {
	root := newRootCmd()
	eachCommand(root, func(cmd *cobra.Command, _, _ []string) {
		if cmd.Runnable() {
			cmd.RunE = func(*cobra.Command, []string) error { return nil }
		}
	})
	root.SetArgs(args)
	root.SetOut(io.Discard)
	return root.Execute()
}

// TestStrayArguments checks that no command ignores an argument, or takes an unknown subcommand for one.
func TestStrayArguments(t *testing.T) {
	// These commands take any number of topics or filters, and print what they did with each.
	anyWords := []string{
		"publish", "subscribe", "get", "export", "mirrors create", "explain", "bench subscribe", "bench recover",
	}
	eachCommand(newRootCmd(), func(cmd *cobra.Command, words, usage []string) {
		if slices.Contains(anyWords, strings.Join(words, " ")) {
			return
		}
		stray := [][]string{slices.Repeat([]string{"stray"}, len(usage)+1)}
		if strings.Contains(cmd.Use, "...") {
			stray = [][]string{{"purge", "a/b"}, {"a/b", "rm"}}
		}
		if cmd.HasSubCommands() && !strings.Contains(cmd.Use, "FILTER") || strings.Contains(cmd.Use, "DIR") {
			stray = append(stray, []string{"prune"})
		}
		for _, args := range stray {
			if cmd.Name() == "inspect" { // it fails at a file that doesn't exist
				continue
			}
			err := checkUsage(slices.Concat(words, args)...)
			if err == nil || strings.Contains(err.Error(), "flag") {
				t.Errorf("%s %s: got %v, want an error about the arguments", cmd.CommandPath(), args, err)
			}
		}
	})
	for _, line := range []string{"backup verfy", "help topics purge", "topics create a/b", "mirror lsit a/**"} {
		if checkUsage(strings.Fields(line)...) == nil {
			t.Errorf("%s succeeds", line)
		}
	}
	for _, line := range []string{"backup ./verfy", "help token create", "topics list/** a", "publish a b c"} {
		if err := checkUsage(strings.Fields(line)...); err != nil {
			t.Errorf("%s: %v", line, err)
		}
	}
}

// TestPathsAreLocal gives URLs and streams to every argument and flag that is a local path.
func TestPathsAreLocal(t *testing.T) {
	t.Chdir(t.TempDir())
	refused := func(args ...string) {
		t.Helper()
		var errs strings.Builder
		code := run(args, strings.NewReader(""), io.Discard, &errs)
		if text := errs.String(); code != exitUsage || strings.Contains(text, "hunter2") || !strings.Contains(text, "./") {
			t.Errorf("%s: exit code %d: %s", args, code, text)
		}
	}
	urls := []string{"s3://bucket/x", "s3:bucket", "https://me:hunter2@host/x", "me@host:x", "host:/x"}
	eachCommand(newRootCmd(), func(cmd *cobra.Command, words, usage []string) {
		if len(usage) > 0 && (strings.HasPrefix(usage[0], "FILE") || strings.HasPrefix(usage[0], "DIR")) {
			for _, path := range append(urls, "-", "~/x") {
				if !(path == "-" && strings.HasSuffix(usage[0], "|-") ||
					slices.Contains(urls, path) && strings.HasSuffix(usage[0], "|URL")) {
					refused(append(words, path)...)
				}
			}
		}
		var valid []string // arguments that pass the command's checks
		for _, valid = range [][]string{{}, {"x"}, {"payload-limit", "1MiB"}, {"x", "1", "2"}} {
			if cmd.ValidateArgs(valid) == nil {
				break
			}
		}
		if cmd.ValidateFlagGroups() != nil { // it needs other flags; its paths are those of any client
			return
		}
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if kind, _ := pflag.UnquoteUsage(f); cmd.Runnable() && (kind == "file" || kind == "directory") {
				refused(slices.Concat(words, valid, []string{"--" + f.Name, urls[2]})...)
			}
		})
	})
	refused("status", "--config", "-")
	t.Setenv("CHORALE_DATA", urls[0])
	refused("serve")
	if left, _ := os.ReadDir("."); len(left) > 0 {
		t.Errorf("the commands have created %v", left)
	}
}
