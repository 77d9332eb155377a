// Command chorale runs nodes, publishes, subscribes, and inspects a cluster and its files.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"syscall"

	"chorale/cmd/bench"
	"chorale/cmd/internal/cli"
	"chorale/node"

	"github.com/spf13/cobra"
	_ "golang.org/x/crypto/x509roots/fallback" // public CAs for a system that has none, such as the container image
)

// Exit codes.
const (
	exitOK       = 0
	exitFailure  = 1
	exitUsage    = 2
	exitFinal    = 3 // restarting a mirror wouldn't help
	exitImported = 4 // an earlier run has imported the whole file
)

func main() {
	os.Exit(run(os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}

// run executes a command and returns the exit code. The first interrupt asks the command to finish. The
// second one kills the process, because the handler is removed by then.
func run(args []string, in io.Reader, out, errs io.Writer) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop)

	root := newRootCmd()
	root.SetArgs(args)
	root.SetIn(in)
	stdout := cli.Watch(out)
	root.SetOut(stdout)
	root.SetErr(cli.Escaped(errs))

	// An error before the command has started comes from parsing its flags and arguments, so it is a usage error.
	started := false
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		started = true
		return cli.Apply(cmd)
	}

	cmd, err := root.ExecuteContextC(ctx)
	defer flushLog(cmd)
	if err == nil {
		started = true
		err = stdout.Err() // incomplete output is a failure, even if the command has ignored the error
	}

	switch {
	case err == nil:
		return exitOK
	case errors.As(err, new(*cli.UsageError)), !started:
		fmt.Fprintf(cmd.ErrOrStderr(), "chorale: %v\nRun '%s --help' for usage.\n", err, cmd.CommandPath())
		return exitUsage
	case errors.Is(err, context.Canceled) && ctx.Err() != nil:
		err = errors.New("interrupted")
	}

	fmt.Fprintf(cmd.ErrOrStderr(), "chorale: %v\n", err)
	switch {
	case errors.As(err, new(finalError)):
		return exitFinal
	case errors.Is(err, errImported):
		return exitImported
	}
	return exitFailure
}

const rootLong = `Chorale is a replicated publish/subscribe log. A cluster keeps all messages in one order, and
gives each message a sequence number (seq). A seq is like a Kafka offset, but counts across all
topics. Topic names form a tree, like paths in a file system. A subscriber chooses topics or
subtrees with filters, and gets only the matching messages, in order, from any point in the past,
from any node.

Filters:  a/b  one topic    a/b/**  a subtree    a/*/c  any one level    **  everything`

// deleteVerbs returns the aliases of a command that deletes, but has a more exact name, such as "tokens revoke".
func deleteVerbs() []string { return append([]string{"delete"}, cli.Verbs["delete"]...) }

// rootRules follow the list of commands.
const rootRules = `The subcommands have the same names and aliases everywhere: list (ls), show (describe), create
(add), set, and delete (rm). Put -- before arguments that begin with a dash, as in "chorale
publish a/b -- -5".

You can also set flags with an environment variable (CHORALE_LOG_LEVEL=warn) or a line in
the --config file (log-level = warn). Flags override the environment, which overrides the
file. For several clusters, see "chorale contexts".

A command that destroys something shows what it would do, and asks for confirmation. Many such
commands have --dry-run, which shows the effect and changes nothing. To skip the confirmation in
a script, use --yes. You can't set --yes in the environment or in the --config file.

An experimental command is less proven, and more likely to change.

With --json, sizes are in bytes, durations in seconds, and times RFC 3339 in UTC.

Exit codes: 0 success, 1 failure, 2 wrong usage. "chorale mirrors run" exits with 3 after an
error that a restart wouldn't fix. "chorale import" exits with 4 if the file is already imported.

To begin, run "chorale dev". The guides are listed in docs/README.md, which is in the release
archive and in the source code. The .deb and .rpm packages install it in /usr/share/doc/chorale.`

func newRootCmd() *cobra.Command {
	root := &cobra.Command{
		Use: "chorale", Short: "A replicated publish/subscribe log", Long: rootLong,
		SilenceErrors: true, SilenceUsage: true, Version: versionString(),
	}
	root.SetVersionTemplate("chorale {{.Version}}\n")
	root.PersistentFlags().String("config", "", "read settings from this `file`")

	for _, group := range []struct {
		title        string
		experimental bool
		commands     []*cobra.Command
	}{
		{"Start here:", false, []*cobra.Command{
			newDevCmd(), newPublishCmd(), newSubscribeCmd(), newGetCmd(), newTopicsCmd(), newGroupsCmd(), newStatusCmd(),
		}},
		{"Run a cluster:", false, []*cobra.Command{
			newServeCmd(), newInitCmd(), newMembersCmd(), newDrainCmd(), newSettingsCmd(), newCertCmd(), newTokenCmd(),
		}},
		{"Keep, move and remove data:", false, []*cobra.Command{
			newRetentionCmd(), newBackupCmd(), newRestoreCmd(),
			cli.Experimental(newDeleteCmd()), cli.Experimental(newExportCmd()), cli.Experimental(newImportCmd()),
		}},
		{"Repair:", false, []*cobra.Command{
			newVerifyCmd(), newResetCmd(), newRecoverQuorumCmd(), cli.Experimental(newObjectsCmd()),
		}},
		{"Your shell:", false, []*cobra.Command{newContextCmd(), newCompletionCmd(), newVersionCmd()}},
		{"More features:", true, []*cobra.Command{
			newDiffCmd(), newErasuresCmd(), newMirrorCmd(), newQuotaCmd(), newLoginCmd(), newLogoutCmd(),
		}},
		{"Diagnosis:", true, []*cobra.Command{newExplainCmd(), newInspectCmd(), newSplitCmd(), bench.NewCommand()}},
	} {
		root.AddGroup(&cobra.Group{ID: group.title, Title: group.title})
		for _, cmd := range group.commands {
			cmd.GroupID = group.title
			if group.experimental {
				cli.Experimental(cmd)
			}
			root.AddCommand(cmd)
		}
	}

	root.SetHelpCommandGroupID("Your shell:")
	root.AddCommand(newChartCmd(), newManCmd())
	cli.Prepare(root)
	root.SetUsageTemplate(root.UsageTemplate() + "{{if not .HasParent}}\n" + rootRules + "\n{{end}}")
	return root
}

func newVersionCmd() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "version",
		Short: "Print version and build information",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if asJSON {
				return cli.JSON(cmd.OutOrStdout(), map[string]any{
					"version":       versionString(),
					"go":            runtime.Version(),
					"os":            runtime.GOOS,
					"arch":          runtime.GOARCH,
					"feature_level": node.FeatureLevel(),
				})
			}
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "chorale %s (%s %s/%s), feature level %d\n",
				versionString(), runtime.Version(), runtime.GOOS, runtime.GOARCH, node.FeatureLevel())
			return err
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print a JSON object")
	return cmd
}

// version is set by the linker: go build -ldflags '-X main.version=v1.2.3'.
var version string

// versionString returns the version from the linker, or else the tag or commit from the build info.
func versionString() string {
	if info, ok := debug.ReadBuildInfo(); ok && version == "" {
		return info.Main.Version
	}
	return version
}

// adminCmd holds --addr and --json for a group of commands. The commands can share one adminCmd, because
// only one of them runs.
type adminCmd struct {
	cli.Connection
	json bool
}

// command adds the flags to cmd, and makes it call run with a connected client. It returns cmd.
func (a *adminCmd) command(cmd *cobra.Command, run cli.ClientFunc) *cobra.Command {
	a.AddFlags(cmd)
	cmd.Flags().BoolVar(&a.json, "json", false, "print a JSON object")
	cmd.RunE = a.Connected(run)
	return cmd
}
