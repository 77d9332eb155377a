package main

import (
	"os"
	"regexp"
	"strings"

	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
	"github.com/spf13/pflag"
)

func newManCmd() *cobra.Command {
	return &cobra.Command{
		Use:               "man DIR",
		Short:             "Write a man page for each command",
		Hidden:            true, // the packages have the pages
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: cli.FirstArg(cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs)),
		RunE: func(_ *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return err
			}

			root := newRootCmd()
			root.Long += "\n\n" + rootRules
			toMarkdown(root)
			return doc.GenManTree(root, &doc.GenManHeader{Source: "Chorale", Manual: "Chorale Manual"}, args[0])
		},
	}
}

var markup = regexp.MustCompile(`[\\*_<>\[\]]`)

// toMarkdown rewrites the help of cmd and its subcommands as Markdown, which cobra/doc expects. Otherwise the pages
// would lose the stars of filters and the alignment of tables.
func toMarkdown(cmd *cobra.Command) {
	const mark = " (experimental)"
	escape := func(s string) string { return markup.ReplaceAllString(s, `\$0`) }

	paragraphs := strings.Split(cmd.Long, "\n\n")
	for i, p := range paragraphs {
		if strings.Contains(p, "  ") || strings.Contains(p, "\t") {
			paragraphs[i] = "```\n" + p + "\n```"
		} else {
			paragraphs[i] = escape(p)
		}
	}
	cmd.Long = strings.Join(paragraphs, "\n\n")
	cmd.Short = escape(cmd.Short)
	if cmd.HasParent() && cli.IsExperimental(cmd.Parent()) {
		cmd.Short = strings.TrimSuffix(cmd.Short, mark) + mark
	}
	cmd.DisableAutoGenTag = true

	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		makePortable(f)
		if cli.IsExperimentalFlag(f) { // a man page lists all flags in one section
			f.Usage += mark
		}
		f.Usage = escape(f.Usage)
	})

	for _, sub := range cmd.Commands() {
		toMarkdown(sub)
	}
}

// makePortable prepares the help of a flag for a page that is read on another machine, without completions.
func makePortable(f *pflag.Flag) {
	if c, ok := f.Value.(*cli.Choice); ok {
		f.Usage += ": " + strings.Join(c.Allowed, ", ")
	}
	// The default of --id is the host name, which here is that of the machine that builds the pages.
	if host, _ := os.Hostname(); f.Name == "id" && f.DefValue == host {
		f.DefValue = "HOSTNAME"
	}
}
