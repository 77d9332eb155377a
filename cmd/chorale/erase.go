package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/internal/wait"

	"github.com/spf13/cobra"
)

const erasuresLong = `Show how far the erasures of chorale delete --erase are, or the one with a number.

The cluster works off erasures in batches, and begins at most one batch per erase-interval (see
chorale settings). Use --now to begin at once. A batch has these states:

  waiting    it hasn't begun, and takes further erasures
  rewriting  the nodes are replacing the data files that have the messages
  purging    the nodes are deleting old files, caches, logs, snapshots and objects
  done       no member of the cluster has the bytes or the names, nor has the object store

A batch isn't done while a member is down. Start that node, or remove it and destroy its disk.
It also waits while the object store is fenced, or a pin holds old objects: see chorale objects.

Backups keep the bytes until you run chorale backup to the same place again. The command names
them. If you have destroyed a backup instead, say so with --forget-backup. That also removes the
pin of a --leave-in backup.`

// erasurePoll is how often --wait asks the cluster.
const erasurePoll = 250 * time.Millisecond

// runErase is chorale delete --erase. It erases even if no topic matches, because files may have older messages.
func (d *deleteCmd) runErase(cmd *cobra.Command, c *client.Client, filter string, due client.DeletionPreview) error {
	question := "They cannot be restored. Erase them?"
	if due.Topics == 0 {
		fmt.Fprintf(cmd.ErrOrStderr(), "No topic with messages matches %s.\n", filter)
		question = "Erase what the disks still have of its deleted and expired messages?"
	} else if err := printDeletionPreview(cmd.ErrOrStderr(), filter, due); err != nil {
		return err
	}
	warnOfBackups(cmd.ErrOrStderr(), due.BackupsAtRisk)
	if err := cli.Confirm(cmd, question); err != nil {
		return err
	}
	done, err := c.Admin().Erase(cmd.Context(), filter)
	if err != nil {
		return err
	}
	if d.json {
		return cli.JSON(cmd.OutOrStdout(), struct {
			Filter  string `json:"filter"`
			Topics  uint64 `json:"topics"`
			Seq     uint64 `json:"seq"`
			Erasure uint64 `json:"erasure"`
		}{filter, done.Topics, done.Seq, done.Erasure})
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "Deleted %s, up to seq %s.\nErasure %d removes the bytes in the background. "+
		"To follow it: chorale delete status %[3]d --wait\n", cli.Plural(done.Topics, "topic"), cli.Count(done.Seq),
		done.Erasure)
	return err
}

// warnOfBackups names the backups that an erasure can make unusable.
func warnOfBackups(w io.Writer, backups []client.BackupRecord) {
	if len(backups) == 0 {
		return
	}
	fmt.Fprintln(w, "Warning: these backups may need objects that the erasure deletes:")
	for _, b := range backups {
		fmt.Fprintf(w, "  %s\n", describeBackup(b))
	}
	fmt.Fprintln(w, "Take them again when the erasure is purging. It waits for that, but only for --keep-old-objects\n"+
		"(7 days by default). After that, they can't be restored.")
}

func describeBackup(b client.BackupRecord) string {
	return cmp.Or(b.Place, "a backup that only operators can see") + ", taken at " + localTime(b.Taken)
}

func backupsJSON(backups []client.BackupRecord) []map[string]any {
	out := []map[string]any{}
	for _, b := range backups {
		out = append(out, map[string]any{"place": b.Place, "taken_time": b.Taken.UTC(), "seq": b.Seq})
	}
	return out
}

type erasuresCmd struct {
	adminCmd
	number    uint64 // 0 for all
	wait, now bool
	forget    string
}

func newErasuresCmd() *cobra.Command {
	var e erasuresCmd
	cmd := &cobra.Command{
		Use:   "status [NUMBER]",
		Short: "Show how far erasures are, and which backups still have the bytes",
		Long:  erasuresLong,
		Args:  e.parseNumber,
		Example: "  chorale delete status\n  chorale delete status 17 --wait\n" +
			"  chorale delete status --now --wait",
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	cmd.Flags().BoolVar(&e.wait, "wait", false, "wait until the erasures so far are done")
	cmd.Flags().BoolVar(&e.now, "now", false, "begin the waiting erasures at once")
	cmd.Flags().StringVar(&e.forget, "forget-backup", "", "stop naming the destroyed backup at this `place`")
	return e.command(cmd, e.run)
}

func (e *erasuresCmd) parseNumber(cmd *cobra.Command, args []string) (err error) {
	if err := cobra.MaximumNArgs(1)(cmd, args); err != nil || len(args) == 0 {
		return err
	}
	if e.number, err = strconv.ParseUint(args[0], 10, 64); err != nil || e.number == 0 {
		return cli.Usagef("%q is not the number of an erasure: chorale delete --erase prints it", args[0])
	}
	return nil
}

func (e *erasuresCmd) run(cmd *cobra.Command, c *client.Client, _ []string) error {
	ctx, admin := cmd.Context(), c.Admin()
	if e.forget != "" {
		if err := admin.ForgetBackup(ctx, e.forget); err != nil {
			return err
		}
	}
	if e.now {
		if err := admin.BeginErasures(ctx); err != nil {
			return err
		}
	}
	batches, err := e.list(ctx, admin)
	if err == nil && e.wait && len(batches) > 0 {
		if err = awaitErasure(ctx, admin, cmp.Or(e.number, batches[0].Last), cmd.ErrOrStderr()); err == nil {
			batches, err = e.list(ctx, admin)
		}
	}
	switch {
	case err != nil:
		return err
	case e.json:
		return cli.JSON(cmd.OutOrStdout(), erasuresJSON(batches))
	}
	_, err = io.WriteString(cmd.OutOrStdout(), describeErasures(batches))
	return err
}

func (e *erasuresCmd) list(ctx context.Context, admin *client.Admin) ([]client.ErasureBatch, error) {
	if e.number == 0 {
		return admin.Erasures(ctx)
	}
	b, err := admin.Erasure(ctx, e.number)
	return []client.ErasureBatch{b}, err
}

// awaitErasure waits until an erasure is done, and with it all earlier ones. It reports what it is waiting for.
func awaitErasure(ctx context.Context, admin *client.Admin, number uint64, progress io.Writer) error {
	for said := ""; ; {
		b, err := admin.Erasure(ctx, number)
		if err != nil || b.State == client.ErasureDone {
			return err
		}
		b.Filters, b.Nodes = nil, slices.DeleteFunc(b.Nodes, func(n client.ErasingNode) bool {
			return !n.Down && !strings.HasPrefix(n.Reason, "object store") // the other steps end by themselves
		})
		if text := describeBatch(b); text != said {
			said = text
			fmt.Fprint(progress, text)
		}
		if !wait.Sleep(ctx, erasurePoll) {
			return fmt.Errorf("erasure %d isn't done yet, and continues in the background: %w", number, context.Cause(ctx))
		}
	}
}

// describeErasures names each backup once, with the oldest erasure that it may have.
func describeErasures(batches []client.ErasureBatch) (text string) {
	if len(batches) == 0 {
		return "There have been no erasures. See chorale delete --erase.\n"
	}
	for _, b := range batches {
		text += describeBatch(b)
	}
	var named []client.BackupRecord
	for _, b := range slices.Backward(batches) {
		for _, x := range b.Backups {
			if slices.Contains(named, x) {
				continue
			}
			if named = append(named, x); len(named) == 1 {
				text += "\nThese backups may still have the bytes:\n"
			}
			text += fmt.Sprintf("  %s: from erasure %d on\n", describeBackup(x), b.First)
		}
	}
	if len(named) > 0 {
		text += "When an erasure is purging or done, run chorale backup to the same places again, or destroy them.\n"
	}
	return text
}

func localTime(t time.Time) string { return t.Local().Format(time.DateTime) }

func describeBatch(b client.ErasureBatch) string {
	name := fmt.Sprintf("Erasure %d", b.First)
	if b.Last > b.First {
		name = fmt.Sprintf("Erasures %d to %d", b.First, b.Last)
	}
	written := fmt.Sprintf("%s (%s)", cli.Plural(b.RewrittenFiles, "file"), cli.Bytes(b.RewrittenBytes))
	var lines []string
	switch {
	case b.State == client.ErasureWaiting && b.Due.IsZero():
		lines = []string{"waiting, and about to begin"}
	case b.State == client.ErasureWaiting:
		lines = []string{fmt.Sprintf("waiting until %s; an operator can begin earlier with --now", localTime(b.Due))}
	case b.State == client.ErasureRewriting:
		lines = []string{fmt.Sprintf("rewriting since %s, %s so far", localTime(b.Begun), written)}
	case b.State == client.ErasureDone:
		lines = []string{fmt.Sprintf("done at %s, after rewriting %s", localTime(b.Done), written)}
	default:
		lines = []string{fmt.Sprintf("%s, after rewriting %s", b.State, written)}
	}
	if b.Problem != "" {
		lines = append(lines, "problem: "+b.Problem)
	}
	for _, n := range b.Nodes {
		if n.Down {
			lines = append(lines, fmt.Sprintf("node %s is down and may still have the bytes: "+
				"it removes them before it is ready again", n.ID))
		} else {
			lines = append(lines, strings.TrimSuffix(fmt.Sprintf("node %s is still purging: %s", n.ID, n.Reason), ": "))
		}
	}
	return name + ": " + strings.Join(append(lines, b.Filters...), "\n  ") + "\n"
}

// erasuresJSON has the same form as the answer to GET /v1/erasures.
func erasuresJSON(batches []client.ErasureBatch) any {
	out := []map[string]any{}
	for _, b := range batches {
		nodes := []map[string]any{}
		for _, n := range b.Nodes {
			nodes = append(nodes, map[string]any{"node_id": n.ID, "down": n.Down, "reason": n.Reason})
		}
		x := map[string]any{
			"first": b.First, "last": b.Last, "state": b.State, "filters": append([]string{}, b.Filters...),
			"rewritten_files": b.RewrittenFiles, "rewritten_bytes": b.RewrittenBytes, "problem": b.Problem,
			"nodes": nodes, "backups": backupsJSON(b.Backups),
		}
		for key, t := range map[string]time.Time{"due_time": b.Due, "begin_time": b.Begun, "done_time": b.Done} {
			if !t.IsZero() {
				x[key] = t.UTC()
			}
		}
		out = append(out, x)
	}
	return map[string]any{"batches": out}
}
