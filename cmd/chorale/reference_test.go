package main

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

var rewrite = flag.Bool("rewrite", false, "let TestCommandsPage write the page instead of checking it")

const commandsPage = "../../docs/reference/commands.md"

// TestCommandsPage checks that the reference of commands says the same as their help.
func TestCommandsPage(t *testing.T) {
	want := referencePage(newRootCmd())
	if *rewrite {
		if err := os.WriteFile(commandsPage, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(commandsPage)
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != want {
		t.Errorf("%s differs from the help of the commands: run make generate", commandsPage)
	}
}

// referencePage returns the help of all commands as Markdown. It changes the flags of the commands.
func referencePage(root *cobra.Command) string {
	var page strings.Builder
	page.WriteString("# Commands and flags\n\n" +
		"`chorale help COMMAND` prints the same text. `make generate` writes this page, so don't edit it.\n" +
		"Any version can change what is marked as [experimental](compatibility.md).\n\n" +
		"| command | purpose |\n| --- | --- |\n")
	for _, cmd := range root.Commands() {
		if cmd.IsAvailableCommand() {
			fmt.Fprintf(&page, "| [%s](#chorale-%[1]s) | %s |\n", cmd.Name(), cmd.Short)
		}
	}
	status, _, _ := root.Find([]string{"status"})
	page.WriteString("\n## All commands\n" + fenced(root.Long, rootRules, root.PersistentFlags().FlagUsages()))
	page.WriteString("\nThe sections below leave out three things. Each command with a result has `--json`. " +
		"Each one that asks for confirmation has `-y, --yes`. Each one that talks to a cluster has these flags:\n" +
		fenced(cli.FlagHelp(status, cli.ConnectionFlags)))
	for _, cmd := range root.Commands() {
		describeCommand(&page, cmd, "##")
	}
	return page.String()
}

// describeCommand writes the sections of cmd and its subcommands.
func describeCommand(page *strings.Builder, cmd *cobra.Command, heading string) {
	if !cmd.IsAvailableCommand() {
		return
	}
	fmt.Fprintf(page, "\n%s %s\n", heading, cmd.CommandPath())
	if cmd.GroupID == diagnosisTitle {
		fmt.Fprintf(page, "\n%s. See `%s --help`.\n", cmd.Short, cmd.CommandPath())
		return
	}
	if cli.IsExperimental(cmd) {
		page.WriteString("\nThis command is experimental.\n")
	}
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		f.Hidden = f.Hidden || f.Name == "yes" || f.Name == "json"
		makePortable(f)
	})
	usage, examples := strings.TrimSuffix(cmd.UseLine(), " [flags]"), ""
	if cmd.HasSubCommands() && cmd.Use == cmd.Name() {
		usage = ""
	}
	if cmd.Example != "" {
		examples = "Examples:\n" + cmd.Example
	}
	page.WriteString(fenced(usage, cmp.Or(cmd.Long, cmd.Short+"."), examples,
		cli.FlagHelp(cmd, cli.OwnFlags, cli.OtherFlags, cli.TuningFlags)))
	for _, sub := range cmd.Commands() {
		describeCommand(page, sub, "###")
	}
}

// fenced returns a code block with the paragraphs that aren't empty.
func fenced(paragraphs ...string) string {
	var kept []string
	for _, p := range paragraphs {
		if p != "" {
			kept = append(kept, strings.TrimRight(p, "\n"))
		}
	}
	return "\n```text\n" + strings.Join(kept, "\n\n") + "\n```\n"
}
