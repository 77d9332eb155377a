package main

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/client/mirror"
	"chorale/cmd/internal/cli"
	"chorale/internal/topic"

	"github.com/spf13/cobra"
)

const listMirrorsLong = `List the mirrors that copy into a cluster, whether they run or not. Connect to the target.

SEQ says how far the source is copied, and MOVED how long ago that last changed. The target
doesn't know the lag. See the mirror's metrics, or run the mirror with --group. OMITTED counts
the messages that were too large for the target, or whose names were too long.`

const deleteMirrorLong = `Delete a mirror with its position. Connect to the target. A running instance stops with an
error. No message is deleted. You need the rights to publish to its name and to read its copies.

If you run the mirror again, it is a new one: it copies everything once more, unless you give
--from. The command prints where the mirror had stopped.`

const translateLong = `Translate a seq of a mirror's source into one of its target, to move a consumer there. Connect
to the target; the source needn't run.

SEQ is the last one that the consumer has handled in the source. For a group, use the lowest
position of its slots. The command prints the value for --from in the target.`

// mirrorAdminCmd has the commands that work on the target alone.
type mirrorAdminCmd struct{ adminCmd }

func newMirrorAdminCmds() []*cobra.Command {
	var m mirrorAdminCmd
	list := &cobra.Command{Use: "list", Short: "List the mirrors that copy into a cluster", Long: listMirrorsLong}
	remove := &cobra.Command{
		Use: "delete NAME", Short: "Delete a mirror with its position", Long: deleteMirrorLong, Args: cobra.ExactArgs(1),
		Example: "  chorale mirrors delete shop/copy --context staging", ValidArgsFunction: cobra.NoFileCompletions,
	}
	cli.AddYes(remove)
	translate := &cobra.Command{
		Use: "translate NAME SEQ", Short: "Find the target's position for one of the source", Long: translateLong,
		Args: cobra.ExactArgs(2), ValidArgsFunction: cobra.NoFileCompletions,
		Example: "  chorale mirrors translate shop/copy 4711 --context staging",
	}
	return []*cobra.Command{m.command(list, m.list), m.command(translate, m.translate), m.command(remove, m.delete)}
}

func (m *mirrorAdminCmd) list(cmd *cobra.Command, c *client.Client, _ []string) error {
	var mirrors []*api.Mirror
	stub := api.NewMirrorsClient(c.Conn())
	for one, err := range api.Responses(cmd.Context(), stub.ListMirrors, &api.ListMirrorsRequest{}) {
		if err != nil {
			return err
		}
		mirrors = append(mirrors, one)
	}
	out := cmd.OutOrStdout()
	if m.json {
		return printObject(cmd, &api.MirrorList{Mirrors: mirrors})
	}
	if len(mirrors) == 0 {
		_, err := fmt.Fprintln(out, "No mirror copies into this cluster. See chorale mirrors run --help.")
		return err
	}
	t := cli.Table(out)
	fmt.Fprintln(t, "MIRROR\tSOURCE\tSEQ\tMESSAGES\tOMITTED\tMOVED\tPREFIX\tFILTERS")
	for _, o := range mirrors {
		named := slices.DeleteFunc(slices.Clone(o.Filters), func(f string) bool {
			original, retained := topic.Original(f)
			return retained && slices.Contains(o.Filters, original)
		})
		fmt.Fprintf(t, "%s\t%.16s\t%d\t%s\t%s\t%s\t%s\t%s\n", o.Name, o.Source, o.Seq, cli.Count(o.Messages),
			cli.Count(o.Omitted), roughly(time.Since(o.Moved.AsTime())), cmp.Or(o.Prefix, "-"), strings.Join(named, " "))
	}
	return t.Flush()
}

func (m *mirrorAdminCmd) translate(cmd *cobra.Command, c *client.Client, args []string) error {
	seq, err := strconv.ParseUint(args[1], 10, 64)
	if err != nil {
		return cli.Usagef("%q is no seq: want a number, such as 4711", args[1])
	}
	after, err := mirror.TargetSeq(cmd.Context(), c, args[0], seq)
	if err != nil {
		return err
	}
	if m.json {
		return cli.JSON(cmd.OutOrStdout(), map[string]any{"from": after + 1})
	}
	_, err = fmt.Fprintln(cmd.OutOrStdout(), after+1)
	return err
}

func (m *mirrorAdminCmd) delete(cmd *cobra.Command, c *client.Client, args []string) error {
	question := fmt.Sprintf("Delete the mirror %s with its position?", args[0])
	if err := confirmRemoval(cmd, c, admin.Removal{Mirror: args[0]}, question); err != nil {
		return err
	}
	done, err := api.NewMirrorsClient(c.Conn()).DeleteMirror(cmd.Context(), &api.DeleteMirrorRequest{Name: args[0]})
	if err := failIfMissed(done.GetWarning(), err); err != nil {
		return err
	}
	if m.json {
		return printObject(cmd, done)
	}
	was := done.Deleted
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "Deleted the mirror %s. It had copied cluster %s up to seq %d.\n"+
		"To continue there, start it again with --from %d.\n"+
		"Otherwise, erasures in the source await it until you run there: chorale holds delete %s\n",
		was.Name, was.Source, was.Seq, was.Seq+1, was.Hold)
	return err
}
