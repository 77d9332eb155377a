package cli

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// This file refuses paths that the operating system would accept, but the user can't have meant. Prepare installs the
// checks in all commands. The help text tells which flags and arguments are paths.

// remotePath matches the start of a URL, or of a path for scp. A single letter before the colon is a drive on Windows.
var remotePath = regexp.MustCompile(`^(?:(?i:s3|gs):|[A-Za-z][\w+.-]+:/|[\w.-]+@[\w.-]+:)`)

// IsURL reports whether a path looks like a URL or a path on another machine.
func IsURL(path string) bool { return remotePath.MatchString(path) }

// checkPath returns an error if the user probably doesn't mean a local file by this path. The operating system would
// accept s3://bucket, and create a directory called "s3:". The error doesn't repeat a URL, which may contain a secret.
func checkPath(path string) error {
	const escape = "If you mean a local name, start it with ./"
	switch {
	case path == "":
		return errors.New("the path is empty")
	case path == "-":
		return errors.New("want a local path: stdin and stdout don't work here. " + escape)
	case IsURL(path):
		return errors.New("want a local path: URLs and other machines don't work here. " + escape)
	case path == "~" || strings.HasPrefix(path, "~/"):
		return errors.New("no shell has expanded the ~: give the full path. " + escape)
	}
	return nil
}

// checkPathFlags checks each flag whose help calls its value a `file` or a `directory`.
func checkPathFlags(cmd *cobra.Command) (err error) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		kind, _ := pflag.UnquoteUsage(f)
		takesPath := kind == "file" || kind == "directory"
		if path := f.Value.String(); err == nil && path != "" && takesPath {
			if bad := checkPath(path); bad != nil {
				err = Usagef("--%s: %w", f.Name, bad)
			}
		}
	})
	return err
}

// checkPathArgs checks the arguments of a command whose usage line calls them FILE or DIR. With FILE|- or DIR|URL, the
// command handles that form itself.
func checkPathArgs(cmd *cobra.Command, args []string) error {
	_, usage, _ := strings.Cut(cmd.Use, " ")
	usage, _, _ = strings.Cut(usage, " ")
	forms := strings.Split(strings.TrimSuffix(usage, "..."), "|")
	if forms[0] != "FILE" && forms[0] != "DIR" {
		return nil
	}

	for _, path := range args {
		allowedStdin := path == "-" && slices.Contains(forms, "-")
		allowedURL := IsURL(path) && slices.Contains(forms, "URL")
		if allowedStdin || allowedURL {
			continue
		}

		if err := checkPath(path); err != nil {
			return Usagef("%s: %w", forms[0], err)
		}
		// Otherwise "chorale backup list" would write a backup into a new directory called list.
		if forms[0] == "DIR" {
			if err := RefuseVerb(cmd, path, fmt.Sprintf("If you mean a directory, write ./%s", path)); err != nil {
				return err
			}
		}
	}
	return nil
}
