package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
)

const deadLettersLong = `List, retry or drop the messages in the dead-letter queue (DLQ) of a consumer group.

If the group's program has configured a dead-letter topic, a message that fails repeatedly is
copied to a topic below that one, and the group continues with the next message. The copy is
called a dead letter. It stays in the queue until you retry or drop it. Deleting or erasing the
original topic also removes its dead letters.`

const retryLettersLong = `Deliver the dead letters of a group to its members again, oldest first. No other subscriber
gets these messages again, and the messages that the handler publishes for them are stored
exactly once. A retried message is out of order: it arrives after later messages of its topic,
and has its original, lower sequence number. So the handler must not discard it as a duplicate. A
message that fails again becomes a new dead letter.

The command returns before the members have handled the messages. "chorale groups show" says how
many dead letters are left. The exit code is 1 if some can't be retried, for example because they
have expired.`

const dropLettersLong = `Remove dead letters from the dead-letter queue of a group, without handling them. They can't
be retried afterwards. You can still read the copies in the dead-letter topic, until they expire
or are deleted.`

type deadLettersCmd struct {
	adminCmd
	which client.Letters
	limit uint
}

func newDeadLettersCmd() *cobra.Command {
	var d deadLettersCmd
	const prefix = "  chorale groups dead-letters "
	cmd := &cobra.Command{
		Use: "dead-letters", Short: "List, retry or drop the messages in a group's dead-letter queue", Long: deadLettersLong,
		SuggestFor: []string{"retry"},
	}

	list := &cobra.Command{
		Use: "list NAME", Short: "List the waiting dead letters of a group",
		Long: "List the messages in the dead-letter queue of a consumer group, oldest first. Each has an ID,\n" +
			"which you can pass to \"retry\" or \"drop\". --json adds their headers and payloads.",
		Example: prefix + "list shop/billing",
	}
	list.Flags().UintVarP(&d.limit, "limit", "n", 100, "list at most `N` dead letters; 0 means all")

	retry := &cobra.Command{
		Use: "retry NAME", Short: "Have a group handle its dead letters again", Long: retryLettersLong,
		Example: prefix + "retry shop/billing\n" + prefix + "retry shop/billing --id 1207",
	}
	drop := &cobra.Command{
		Use: "drop NAME", Aliases: deleteVerbs(),
		Short: "Discard the dead letters of a group, without handling them", Long: dropLettersLong,
		Example: prefix + "drop shop/billing --id 1207",
	}

	for _, c := range []*cobra.Command{retry, drop} {
		c.Flags().Uint64Var(&d.which.ID, "id", 0, "select only the dead letter with this `ID`")
		c.Flags().Uint64Var(&d.which.Through, "through", 0, "select only the dead letters up to and including this `ID`")
		cli.AddYes(c)
	}

	cmd.AddCommand(d.command(list, d.list), d.command(retry, d.retry), d.command(drop, d.drop))
	for _, c := range cmd.Commands() {
		c.Args, c.ValidArgsFunction = cobra.ExactArgs(1), cli.FirstArg(completeGroups(&d.Connection))
	}
	return cmd
}

const lettersPerPage = 100

func (d *deadLettersCmd) list(cmd *cobra.Command, c *client.Client, args []string) error {
	all := &api.ListDeadLettersResponse{More: true}
	q := &api.ListDeadLettersRequest{Group: args[0]}
	for all.More && (d.limit == 0 || uint(len(all.Letters)) < d.limit) {
		if d.limit > 0 {
			q.Limit = uint32(min(d.limit-uint(len(all.Letters)), lettersPerPage))
		}
		page, err := groupsStub(c).ListDeadLetters(cmd.Context(), q)
		if err != nil {
			return err
		}
		for _, l := range page.Letters {
			all.Letters = append(all.Letters, l)
			q.After = l.Id
		}
		all.More = page.More
	}

	switch {
	case d.json:
		return printObject(cmd, all)
	case len(all.Letters) == 0:
		fmt.Fprintf(cmd.ErrOrStderr(), "No dead letter of %s is left to retry. If the group still counts some, "+
			"they have expired or were deleted: remove them from the count with chorale groups dead-letters drop.\n", args[0])
		return nil
	case all.More:
		defer fmt.Fprintln(cmd.ErrOrStderr(), "There are more. Use --limit 0 to list all.")
	}

	t := cli.Table(cmd.OutOrStdout())
	fmt.Fprintln(t, "ID\tFAILED\tSEQ\tTOPIC\tREASON")
	for _, l := range all.Letters {
		fmt.Fprintf(t, "%d\t%s ago\t%d\t%s\t%.200q\n",
			l.Id, roughly(time.Since(l.Time.AsTime())), l.Input.Seq, l.Input.Topic, l.Reason)
	}
	return t.Flush()
}

func (d *deadLettersCmd) retry(cmd *cobra.Command, c *client.Client, args []string) error {
	return d.change(cmd, c, args[0], groupsStub(c).RetryDeadLetters, "Retry %s?", "The members of %s will retry %s.\n")
}

func (d *deadLettersCmd) drop(cmd *cobra.Command, c *client.Client, args []string) error {
	return d.change(cmd, c, args[0], groupsStub(c).DropDeadLetters, "Drop %s for good?", "%s has dropped %s.\n")
}

// change retries or drops the selected letters after a confirmation. question and result are format strings.
func (d *deadLettersCmd) change(
	cmd *cobra.Command, c *client.Client, name string,
	call func(context.Context, *api.DeadLettersRequest, ...grpc.CallOption) (*api.DeadLettersResponse, error),
	question, result string,
) error {
	// A request treats 0 as "not set", so a mistaken 0 would select all letters.
	zeroID := cmd.Flags().Changed("id") && d.which.ID == 0
	zeroThrough := cmd.Flags().Changed("through") && d.which.Through == 0
	if zeroID || zeroThrough {
		return cli.Usagef("no dead letter has the ID 0: see chorale groups dead-letters list")
	}

	g, err := findGroup(cmd.Context(), c, name)
	if err != nil {
		return err
	}

	which := d.which
	what := cli.Plural(g.DeadLetters.GetWaiting(), "dead letter")
	switch {
	case which.ID != 0:
		what = fmt.Sprint("the dead letter ", which.ID)
	case which.Through != 0:
		what = fmt.Sprint("the dead letters up to ", which.Through)
	default: // all that wait now, but not those that arrive while the user decides
		which.Through = g.DeadLetters.GetEnd()
	}
	if err := cli.Confirm(cmd, fmt.Sprintf(question, what+" of "+name)); err != nil {
		return err
	}

	done, err := call(cmd.Context(), &api.DeadLettersRequest{Group: name, Id: which.ID, Through: which.Through})
	if err != nil {
		return err
	}

	if d.json {
		err = printObject(cmd, done)
	} else {
		_, err = fmt.Fprintf(cmd.OutOrStdout(), result, name, cli.Plural(done.Letters, "dead letter"))
	}

	// The group also counts letters that have expired or were deleted, which the call couldn't find.
	waiting := g.DeadLetters.GetWaiting()
	if err != nil || d.which != (client.Letters{}) || done.Letters >= waiting {
		return err
	}
	lost := fmt.Sprintf("%s of %s can't be found any more. If they have expired, keep them longer: see chorale retention",
		cli.Count(waiting-done.Letters), cli.Plural(waiting, "dead letter"))
	if cmd.Name() == "retry" && !handledMeanwhile(cmd.Context(), c, g, done.Letters) {
		return fmt.Errorf("%s. To stop counting them, run chorale groups dead-letters drop after the retry", lost)
	}
	warnIfMissed(cmd, lost)
	return nil
}

// handledMeanwhile reports whether an earlier retry can explain why a call has found fewer letters than the group had
// before. It can't if more of those letters than were found still wait now.
func handledMeanwhile(ctx context.Context, c *client.Client, before *api.Group, found uint64) bool {
	if !before.DeadLetters.Retrying {
		return false
	}

	now, err := findGroup(ctx, c, before.Name)
	if err != nil {
		return false
	}
	added := now.DeadLetters.GetTotal() - before.DeadLetters.Total
	return now.DeadLetters.GetWaiting() <= found+added
}

// deadLettersText describes the dead letters of a group that has a topic for them.
func deadLettersText(c *api.DeadLetterCounts) string {
	text := fmt.Sprintf("%s waiting, %s in total, below %s", cli.Count(c.Waiting), cli.Count(c.Total),
		strings.Join(c.Topics, ", "))
	if c.Retrying {
		text += "; a retry is under way"
	}
	return text
}
