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

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"
	"chorale/internal/wait"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
)

const erasuresLong = `Show the progress of erasures, or start them early. An erasure, which you request with "chorale
delete --erase", removes the bytes of deleted topics from all disks, for example for GDPR. That
requires rewriting data files, so the cluster collects erasures, and starts one batch of them per
erase-interval (see "chorale settings"). A batch goes through these states:

  waiting    the batch hasn't started, because the erase-interval hasn't passed yet
  rewriting  the nodes are rewriting the data files that contain the messages
  purging    the nodes are deleting old files, caches, logs, snapshots and objects
  awaiting   the nodes are finished, but a consumer group hasn't removed its own copies yet
  done       the cluster no longer has the bytes or the topic names; the output lists any
             groups and backups that may still have them

A consumer group can register a handler for deletions, to remove copies that it has made, for
example in a database. A batch stays in "awaiting" until those groups have run their handlers,
but at most as long as the setting erase-wait.

A batch can't finish while a node is down, because that node's disk still has the bytes. Start
the node, or remove it and destroy its disk. A batch is also delayed while the cluster must not
delete objects from its object store, because another copy of the cluster may use them (the
cluster is "fenced"), or because a backup still needs them (a "pin"): see "chorale objects
--help".`

const beginErasuresLong = `Start all waiting erasures now, instead of at the end of the erase-interval. The command
then shows their progress, or only that of the erasure NUMBER.

With --wait, the command returns when the nodes are finished. It gives consumer groups only some
seconds to remove their own copies, and then lists the groups that still have copies. The exit
code is 1 if there are any.`

const forgetBackupLong = `Tell the cluster that a backup no longer exists. A backup still contains erased messages until
you run "chorale backup" to the same place again, so "chorale erasures list" warns about it. If
you have destroyed the backup instead, use this command to end the warning. PLACE is the
directory or URL as that list shows it. A backup that was taken with "chorale backup --leave-in"
relies on files in the cluster's object store, and protects them from deletion with a marker (a
pin). The command also removes that pin, so that the cluster can delete those files.`

const (
	// erasurePoll is how often --wait asks the cluster.
	erasurePoll = 250 * time.Millisecond
	// chorale erasures begin waits this long for groups that have copies.
	copiesPatience = 10 * time.Second
)

// runErase is chorale delete --erase. It goes on even if no topic has messages, because files may have old ones.
func (d *deleteCmd) runErase(
	cmd *cobra.Command, c *client.Client, filter string, due *api.PreviewDeletionResponse,
) error {
	question := "They cannot be restored. Erase them?"
	if due.Topics == 0 {
		fmt.Fprintf(cmd.ErrOrStderr(), "No topic with messages matches %s.\n%s", filter, warnings(due.Impacts))
		question = "Deleted or expired messages of these topics may still be on the disks. Erase them?"
	} else if err := printDeletionPreview(cmd.ErrOrStderr(), filter, due); err != nil {
		return err
	}
	if err := cli.Confirm(cmd, question); err != nil {
		return err
	}

	erase := admin.New(c).Erase
	if d.forgotten {
		erase = admin.New(c).EraseForgotten
	}
	done, err := erase(cmd.Context(), filter)
	if err != nil {
		return err
	}
	if done.GetWarning() != due.GetWarning() {
		warnIfMissed(cmd, done.GetWarning())
	}

	if d.json {
		return printObject(cmd, done)
	}
	text := fmt.Sprintf("Deleted %s, up to seq %s.\n", cli.Plural(done.Topics, "topic"), cli.Count(done.Seq))
	for _, other := range done.OtherErasures {
		text += fmt.Sprintf("Erasure %d covers another Unicode spelling of the filter. Its bytes are removed no later "+
			"than those of erasure %d.\n", other, done.Erasure)
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "%sErasure %d removes the bytes in the background. "+
		"To follow it: chorale erasures list %[2]d --wait\n", text, done.Erasure)
	return err
}

func describeBackup(b *api.BackupRecord) string {
	return cmp.Or(b.Place, "a backup that only operators can see") + ", taken at " + localTime(b.TakenTime.AsTime())
}

type erasuresCmd struct {
	adminCmd
	number uint64 // 0 for all
	wait   bool
	now    bool // the command is "erasures begin"
}

func newErasuresCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "erasures", Short: "Show the progress of erasures (GDPR), or start them early", Long: erasuresLong,
	}
	var e erasuresCmd
	list := &cobra.Command{
		Use: "list [NUMBER]", Short: "Show the progress of erasures, and who still has the erased data", Args: e.parseNumber,
		Example: "  chorale erasures list 17 --wait", ValidArgsFunction: cobra.NoFileCompletions,
	}
	begin := &cobra.Command{
		Use: "begin [NUMBER]", Short: "Start the pending erasures now", Long: beginErasuresLong, Args: e.parseNumber,
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	forget := &cobra.Command{
		Use: "forget-backup PLACE", Short: "Tell the cluster that you have destroyed a backup", Long: forgetBackupLong,
		Args: cobra.ExactArgs(1),
	}

	for _, c := range []*cobra.Command{list, begin} {
		c.Flags().BoolVar(&e.wait, "wait", false, "wait until the erasures are done; fail if groups still have copies")
	}
	cli.AddYes(forget)
	cmd.AddCommand(e.command(list, e.run), e.command(begin, e.begin), e.command(forget, e.forgetBackup))
	return cmd
}

func (e *erasuresCmd) begin(cmd *cobra.Command, c *client.Client, _ []string) error {
	e.now = true
	return e.run(cmd, c, nil)
}

func (e *erasuresCmd) parseNumber(cmd *cobra.Command, args []string) (err error) {
	if err := cobra.MaximumNArgs(1)(cmd, args); err != nil || len(args) == 0 {
		return err
	}

	e.number, err = strconv.ParseUint(args[0], 10, 64)
	if err != nil || e.number == 0 {
		return cli.Usagef("%q is not the number of an erasure: chorale delete --erase prints it", args[0])
	}
	return nil
}

// forgetBackup asks first if the backup would lose its pin.
func (e *erasuresCmd) forgetBackup(cmd *cobra.Command, c *client.Client, args []string) error {
	impacts, err := admin.New(c).PreviewRemoval(cmd.Context(), admin.Removal{Pin: args[0]})
	if len(impacts) > 0 {
		err = cli.Confirm(cmd, warnings(impacts)+"Forget it?")
	}
	if err != nil {
		return err
	}

	if err := admin.New(c).ForgetBackup(cmd.Context(), args[0]); err != nil {
		return err
	}
	return e.run(cmd, c, nil)
}

func (e *erasuresCmd) run(cmd *cobra.Command, c *client.Client, _ []string) error {
	ctx, a := cmd.Context(), admin.New(c)
	if e.now {
		if err := a.BeginErasures(ctx); err != nil {
			return err
		}
	}

	batches, err := e.list(ctx, a)
	var last uint64 // the newest erasure that the command waits for
	if err == nil && e.wait && len(batches) > 0 {
		last = slices.MaxFunc(batches, func(a, b *api.ErasureBatch) int { return cmp.Compare(a.Last, b.Last) }).Last
		batches, err = e.await(cmd, a, batches, last)
	}

	switch {
	case err != nil:
	case e.json:
		err = printObject(cmd, &api.ListErasuresResponse{Batches: batches})
	default:
		_, err = io.WriteString(cmd.OutOrStdout(), describeErasures(batches))
	}
	return cmp.Or(err, checkNoCopies(batches, last))
}

// checkNoCopies returns an error if a group may have copies from one of the erasures up to last.
func checkNoCopies(batches []*api.ErasureBatch, last uint64) error {
	for _, b := range batches {
		if b.First <= last && len(b.Groups) > 0 {
			return fmt.Errorf("the nodes are finished, but the group %s may still have copies of erased messages: "+
				"see its state in chorale erasures list. To wait for only one erasure, give its number", b.Groups[0].Name)
		}
	}
	return nil
}

func (e *erasuresCmd) list(ctx context.Context, a *admin.Admin) ([]*api.ErasureBatch, error) {
	if e.number == 0 {
		return a.Erasures(ctx)
	}

	batch, err := a.Erasure(ctx, e.number)
	if err != nil {
		return nil, err
	}
	return []*api.ErasureBatch{batch}, nil
}

// await waits until the erasures up to last are done, and returns the batches of that moment. It reports what it is
// waiting for.
func (e *erasuresCmd) await(
	cmd *cobra.Command, a *admin.Admin, batches []*api.ErasureBatch, last uint64,
) (_ []*api.ErasureBatch, err error) {
	ctx := cmd.Context()
	start := time.Now()

	for said := ""; err == nil; batches, err = e.list(ctx, a) {
		open := slices.DeleteFunc(slices.Clone(batches), func(b *api.ErasureBatch) bool {
			newer := b.First > last // requested after the wait began
			awaitsGroups := b.State == api.ErasureBatch_AWAITING && len(b.Groups) > 0
			givenUp := e.now && awaitsGroups && time.Since(start) > copiesPatience
			return newer || b.State == api.ErasureBatch_DONE || givenUp
		})
		if len(open) == 0 {
			break
		}

		if text := describeProgress(open); text != said {
			said = text
			fmt.Fprint(cmd.ErrOrStderr(), text)
		}
		if !wait.Sleep(ctx, erasurePoll) {
			return nil, fmt.Errorf("erasure %d isn't done yet, and continues in the background: %w",
				cmp.Or(e.number, open[0].First), context.Cause(ctx))
		}
	}
	return batches, err
}

// describeProgress describes batches for --wait. It leaves out the filters, and names only the nodes that may need an
// operator: those that are down or wait for the object store.
func describeProgress(batches []*api.ErasureBatch) (text string) {
	for _, b := range batches {
		b = proto.CloneOf(b)
		b.Filters = nil
		b.Nodes = slices.DeleteFunc(b.Nodes, func(n *api.ErasingNode) bool {
			return !n.Down && !strings.HasPrefix(n.Reason, "object store")
		})
		text += describeBatch(b)
	}
	return text
}

// describeErasures names each backup once, with the oldest erasure that it may have.
func describeErasures(batches []*api.ErasureBatch) (text string) {
	if len(batches) == 0 {
		return "There have been no erasures. See chorale delete --erase.\n"
	}

	for _, b := range batches {
		text += describeBatch(b)
	}

	var named []*api.BackupRecord
	for _, b := range slices.Backward(batches) {
		for _, x := range b.Backups {
			if slices.ContainsFunc(named, func(other *api.BackupRecord) bool { return proto.Equal(x, other) }) {
				continue
			}
			if named = append(named, x); len(named) == 1 {
				text += "\nThese backups may still have the erased messages:\n"
			}
			text += fmt.Sprintf("  %s: from erasure %d on\n", describeBackup(x), b.First)
		}
	}

	if len(named) > 0 {
		text += "When an erasure is purging or done, run chorale backup to the same directories or URLs again, " +
			"or destroy them.\nIf one no longer exists, run chorale erasures forget-backup PLACE.\n"
	}
	return text
}

func localTime(t time.Time) string { return t.Local().Format(time.DateTime) }

func describeBatch(b *api.ErasureBatch) string {
	name := fmt.Sprintf("Erasure %d", b.First)
	if b.Last > b.First {
		name = fmt.Sprintf("Erasures %d to %d", b.First, b.Last)
	}
	written := fmt.Sprintf("%s (%s)", cli.Plural(b.RewrittenFiles, "file"), cli.Bytes(b.RewrittenBytes))
	due := localTime(b.DueTime.AsTime())
	begun := localTime(b.BeginTime.AsTime())
	done := localTime(b.DoneTime.AsTime())

	var lines []string
	switch {
	case b.State == api.ErasureBatch_AWAITING:
		lines = []string{"the nodes are finished, but others STILL HAVE COPIES"}
	case b.State == api.ErasureBatch_DONE && len(b.Groups) > 0:
		lines = []string{fmt.Sprintf("done in the nodes at %s, but others STILL HAVE COPIES", done)}
	case b.State == api.ErasureBatch_WAITING && b.DueTime == nil:
		lines = []string{"waiting, and about to begin"}
	case b.State == api.ErasureBatch_WAITING:
		lines = []string{fmt.Sprintf("waiting until %s; an operator can run chorale erasures begin", due)}
	case b.State == api.ErasureBatch_REWRITING:
		lines = []string{fmt.Sprintf("rewriting since %s, %s so far", begun, written)}
	case b.State == api.ErasureBatch_DONE:
		lines = []string{fmt.Sprintf("done at %s, after rewriting %s", done, written)}
	default:
		lines = []string{fmt.Sprintf("%s, after rewriting %s", enumText(b.State), written)}
	}

	if b.Problem != "" {
		lines = append(lines, "problem: "+b.Problem)
	}
	for _, n := range b.Nodes {
		if n.Down {
			lines = append(lines, fmt.Sprintf("node %s is down and may still have the erased messages: "+
				"it removes them before it is ready again", n.NodeId))
		} else {
			lines = append(lines, strings.TrimSuffix(fmt.Sprintf("node %s is still purging: %s", n.NodeId, n.Reason), ": "))
		}
	}
	for _, g := range b.Groups {
		lines = append(lines, describeCopies(g))
	}

	return name + ": " + strings.Join(slices.Insert(lines, 1, b.Filters...), "\n  ") + "\n"
}

func describeCopies(g *api.ErasureGroup) string {
	text := "keeps its copies, because chorale groups skip or seek has moved it past the erasure: erase them yourself"
	switch g.State {
	case api.ErasureGroup_AWAITED:
		text = "may have copies of the erased messages; the cluster waits for the group to " +
			"remove them until " + localTime(g.DeadlineTime.AsTime())
	case api.ErasureGroup_LATE:
		text = "has missed the deadline (erase-wait): it erases its copies when its members reach the erasure"
	}
	return fmt.Sprintf("the group %s %s", g.Name, text)
}
