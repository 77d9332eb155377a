package main

import (
	"errors"
	"fmt"
	"io"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"
	"chorale/internal/topic"

	"github.com/spf13/cobra"
)

const deleteLong = `Delete the topics that match a filter, with all messages that they have now. The filter is a
topic, a subtree such as 'customers/42/**', or a pattern such as 'customers/*/address'. A
wildcard on the first level doesn't match Chorale's reserved topics, whose names begin with "_".

Deleted messages cannot be restored. You can publish to a deleted name again at once, which
creates a new topic. Subscribers and consumer groups get an event that tells them about the
deletion, and continue without the deleted messages.

After a plain deletion, no client can read the messages, but their bytes stay on the disks until
the data files happen to be rewritten. With --erase, the cluster also removes the bytes and the
topic names from all nodes and from the object store, for example for a GDPR request. That also
works for topics that were deleted or have expired earlier. The erasure runs in the background,
and "chorale erasures list" shows when it is done.

An erasure fails if the cluster remembers no matching topic, because the filter is then probably
mistyped. Add --forgotten for topics that were deleted or expired long ago.

To delete messages by age or size, see chorale retention.`

type deleteCmd struct {
	adminCmd
	dryRun, erase, forgotten bool
}

func newDeleteCmd() *cobra.Command {
	var d deleteCmd
	cmd := &cobra.Command{
		Use:   "delete FILTER",
		Short: "Delete topics with all their messages, or erase them from the disks",
		Long:  deleteLong,
		Args:  cobra.ExactArgs(1),
		Example: "  chorale delete 'customers/42/**'\n  chorale delete 'customers/*/address' --dry-run\n" +
			"  chorale delete jobs/run/7 --yes\n  chorale delete 'customers/42/**' --erase",
		ValidArgsFunction: cli.FirstArg(cli.CompleteTopics(&d.Connection)),
	}
	cmd.SuggestFor = []string{"erase", "purge"}
	cmd.Flags().BoolVar(&d.dryRun, "dry-run", false, "show what would be deleted, and change nothing")
	cmd.Flags().BoolVar(&d.erase, "erase", false, "also remove the messages and topic names from all disks (GDPR)")
	cmd.Flags().BoolVar(&d.forgotten, "forgotten", false, "with --erase: erase even if no known topic matches")
	cli.AddYes(cmd)
	return d.command(cmd, d.run)
}

func (d *deleteCmd) run(cmd *cobra.Command, c *client.Client, args []string) error {
	filter, out := args[0], cmd.OutOrStdout()
	if err := topic.CheckFilters(filter); err != nil {
		return cli.Usagef("%w", err)
	}
	if d.forgotten && !d.erase {
		return cli.Usagef("--forgotten only applies to an erasure: add --erase")
	}

	preview := admin.New(c).PreviewDeletion
	if d.erase {
		preview = admin.New(c).PreviewErasure
	}
	due, err := preview(cmd.Context(), filter)
	if err != nil {
		return err
	}
	if due.Topics == 0 {
		hintUnmatched(cmd.Context(), c, cmd.ErrOrStderr(), filter)
	}
	if due.Refusal != nil && !d.forgotten {
		return errors.New(*due.Refusal)
	}
	warnIfMissed(cmd, due.GetWarning())

	switch {
	case d.dryRun && d.json:
		return printObject(cmd, due)
	case d.dryRun:
		return printDeletionPreview(out, filter, due)
	case d.erase:
		return d.runErase(cmd, c, filter, due)
	}

	done := &api.DeleteResponse{Seq: due.Seq, Warning: due.Warning}
	if !needless(due) {
		if err := printDeletionPreview(cmd.ErrOrStderr(), filter, due); err != nil {
			return err
		}
		if err := cli.Confirm(cmd, "They cannot be restored. Delete them?"); err != nil {
			return err
		}
		if done, err = admin.New(c).Delete(cmd.Context(), filter); err != nil {
			return err
		}
	}

	switch {
	case d.json:
		return printObject(cmd, done)
	case needless(due):
		return printDeletionPreview(out, filter, due)
	}
	_, err = fmt.Fprintf(out, "Deleted %s at seq %s.\n", cli.Plural(done.Topics, "topic"), cli.Count(done.Seq))
	return err
}

// needless reports whether a deletion has neither topics nor copies to remove. A group may still have copies of
// messages that have expired, and learns from the deletion's event that it must remove them.
func needless(due *api.PreviewDeletionResponse) bool { return due.Topics == 0 && len(due.Impacts) == 0 }

func printDeletionPreview(w io.Writer, filter string, due *api.PreviewDeletionResponse) error {
	if due.Topics == 0 {
		rest := ", but others may have copies."
		if needless(due) {
			rest = ": there is nothing to delete. See chorale topics."
		}
		_, err := fmt.Fprintf(w, "No topic with messages matches %s%s\n%s", filter, rest, warnings(due.Impacts))
		return err
	}

	about := ""
	if due.Messages.Low != due.Messages.High {
		about = "about "
	}
	text := fmt.Sprintf("This would delete %s with %s%s (%s):", cli.Plural(due.Topics, "topic"),
		about, cli.Plural(due.Messages.Estimate, "message"), cli.Bytes(due.Bytes.Estimate))
	for _, name := range due.Examples {
		text += "\n  " + name
	}
	if more := due.Topics - uint64(len(due.Examples)); more > 0 {
		text += "\n  and " + cli.Count(more) + " more"
	}
	if due.DeadLetterTopics > 0 {
		text += "\nIt would also delete their copies in " + cli.Plural(due.DeadLetterTopics, "dead-letter topic") + "."
	}
	_, err := fmt.Fprint(w, text+"\n"+warnings(due.Impacts))
	return err
}
