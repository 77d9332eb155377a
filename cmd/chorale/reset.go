package main

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"chorale/cmd/internal/cli"
	"chorale/internal/human"
	"chorale/node/replica/datadir"

	"github.com/spf13/cobra"
)

const resetLong = `Empty the data directory of a node. The node must be stopped, or in the state "refused", in which
it runs but doesn't use its data (see "chorale status"). At its next start, the node joins the
cluster as a new node, and copies the data from the other nodes. You can also restore a backup
into the emptied directory.

By default, the command deletes nothing: it moves the data to DIR/old-data, where the data still
takes disk space. Delete it later with --old, which also works while the node runs. If the disk
has no room for both the old and the new data, use --delete to delete the data at once. The
command doesn't touch files of other programs in DIR.

Run the command as the node's user or as root. If it is interrupted, run it again.`

type resetCmd struct {
	delete, old, json bool
}

// resetResult is the output with --json.
type resetResult struct {
	Changed bool   `json:"changed"`
	MovedTo string `json:"moved_to"`
	Done    string `json:"done"`
}

func newResetCmd() *cobra.Command {
	var c resetCmd
	cmd := &cobra.Command{
		Use:               "reset DIR",
		Short:             "Empty the data directory of a stopped node",
		Long:              resetLong,
		Example:           "  chorale reset /var/lib/chorale\n  chorale reset --old /var/lib/chorale",
		Args:              cobra.ExactArgs(1),
		RunE:              c.run,
		ValidArgsFunction: cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs),
	}

	f := cmd.Flags()
	f.BoolVar(&c.delete, "delete", false, "delete the data instead of moving it to DIR/old-data")
	f.BoolVar(&c.old, "old", false, "delete only DIR/old-data, where an earlier reset has moved the data")
	f.BoolVar(&c.json, "json", false, "print a JSON object")
	cli.AddYes(cmd)
	cmd.MarkFlagsMutuallyExclusive("old", "delete")
	return cmd
}

func (c *resetCmd) run(cmd *cobra.Command, args []string) error {
	do := c.reset
	if c.old {
		do = deleteOldData
	}
	result, err := do(cmd, args[0])
	if err != nil {
		return err
	}

	if c.json {
		return cli.JSON(cmd.OutOrStdout(), result)
	}
	_, err = fmt.Fprintln(cmd.OutOrStdout(), result.Done)
	return err
}

func (c *resetCmd) reset(cmd *cobra.Command, dir string) (none resetResult, err error) {
	r, err := datadir.BeginReset(dir)
	if err != nil {
		return none, err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	if r.Empty() {
		return resetResult{Done: "Nothing was changed: " + dir + " has no data."}, nil
	}

	what := "the data in " + dir
	if id, _ := datadir.ReadIdentity(dir); id.Node != "" {
		what = fmt.Sprintf("the data of node %s in %s", id.Node, dir)
	}
	refusal, refused := errors.AsType[*datadir.Refusal](datadir.CheckRefusal(dir))
	// Forked means that the node was refused because the leader has another history than its own.
	if refused && refusal.Reason == datadir.Forked {
		fmt.Fprintln(cmd.ErrOrStderr(), "This node may have the last copy of messages that its cluster has lost.")
	}

	const restart = "\nIf the node is still up, restart it."
	if c.delete {
		if err := cli.Confirm(cmd, "Delete "+what+"?"); err != nil {
			return none, err
		}
		return resetResult{Changed: true, Done: "Deleted " + what + "." + restart}, r.Delete()
	}

	if err := cli.Confirm(cmd, "Set "+what+" aside?"); err != nil {
		return none, err
	}
	to, err := r.MoveAside()
	done := fmt.Sprintf("Moved %s to %s.\nTo delete it, run: chorale reset --old %s", what, to, human.Argument(dir))
	return resetResult{Changed: true, MovedTo: to, Done: done + restart}, err
}

func deleteOldData(cmd *cobra.Command, dir string) (none resetResult, err error) {
	if _, err := os.ReadDir(dir); err != nil {
		return none, fmt.Errorf("data directory: %w", err)
	}
	old := datadir.OldData(dir)
	if len(old) == 0 {
		return resetResult{Done: "Nothing was changed: " + dir + " has no old data."}, nil
	}

	what := strings.Join(old, " and ")
	if err := cli.Confirm(cmd, "Delete "+what+"?"); err != nil {
		return none, err
	}

	for _, name := range old {
		err = errors.Join(err, os.RemoveAll(name))
	}
	return resetResult{Changed: true, Done: "Deleted " + what + "."}, err
}
