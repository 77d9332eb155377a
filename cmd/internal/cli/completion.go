package cli

import (
	"context"
	"iter"
	"slices"
	"strings"
	"time"

	"chorale/client"

	"github.com/spf13/cobra"
)

const (
	completionTimeout = 2 * time.Second
	maxCompletions    = 1000
)

// CompleteFlag registers the words as shell completions for a flag's value.
func CompleteFlag(cmd *cobra.Command, flag string, words ...string) {
	if err := cmd.RegisterFlagCompletionFunc(flag,
		cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp)); err != nil {
		panic(err) // there is no such flag
	}
}

// Complete returns a shell completion function. That function gets names from listNames, and offers
// those that start with what the user has typed. It ignores errors from listNames, such as a timeout, because a
// shell can't show them.
func Complete(
	n *Connection, listNames func(ctx context.Context, c *client.Client, word string) ([]string, error),
) cobra.CompletionFunc {
	return func(cmd *cobra.Command, _ []string, word string) ([]string, cobra.ShellCompDirective) {
		// A completion doesn't run the command, so nothing has yet filled its flags from the environment, the config file
		// and the saved context.
		if err := Apply(cmd); err != nil {
			return nil, cobra.ShellCompDirectiveError
		}
		c, err := n.Dial()
		if err != nil {
			return nil, cobra.ShellCompDirectiveError
		}
		defer c.Close()

		ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
		defer cancel()
		names, _ := listNames(ctx, c, word)
		names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, word) })
		return names, cobra.ShellCompDirectiveNoFileComp
	}
}

// FirstArg completes the first argument only.
func FirstArg(complete cobra.CompletionFunc) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return complete(cmd, args, word)
	}
}

// CompleteTopics completes a topic one level at a time, as a shell does with directories. It also offers the filter for
// the whole subtree, such as a/b/**.
func CompleteTopics(n *Connection) cobra.CompletionFunc {
	complete := Complete(n, func(ctx context.Context, c *client.Client, word string) ([]string, error) {
		parent := word[:strings.LastIndexByte(word, '/')+1]
		names := func(yield func(string) bool) {
			for t, err := range c.Topics(ctx, parent+"**") {
				if err != nil || !yield(t.Name) {
					return
				}
			}
		}
		return nextLevels(names, parent, word), nil
	})

	return func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		names, directive := complete(cmd, args, word)
		// Without a space after "a/", the user can go on with the next level.
		return names, directive | cobra.ShellCompDirectiveNoSpace
	}
}

// nextLevels shortens each topic name to one level below parent. The names must be sorted.
func nextLevels(names iter.Seq[string], parent, word string) []string {
	var out []string
	for name := range names {
		rest, ok := strings.CutPrefix(name, parent)
		if !ok { // the parent is a topic, too
			continue
		}

		level, _, deeper := strings.Cut(rest, "/")
		if deeper {
			level += "/"
		}
		name = parent + level
		repeated := len(out) > 0 && out[len(out)-1] == name
		if !strings.HasPrefix(name, word) || repeated {
			continue
		}

		if len(out) == maxCompletions {
			break
		}
		out = append(out, name)
	}
	return append(out, parent+"**")
}
