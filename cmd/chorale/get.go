package main

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"

	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/internal/topic"

	"github.com/spf13/cobra"
)

const getLong = `Print the last message of a topic, or of each topic that matches the filters. The command sees
every message that was acknowledged before it started. For one topic, it exits with 1 if the topic
has no messages, or if all of them have expired.

--at prints the state at an earlier moment: each topic's last message at or before it.

` + momentHelp + `

If retention has removed a topic's message of that moment, the command names the topic on stderr,
and prints the other topics. If the message has expired by age or size, the command also exits
with 1, unless you pass --allow-gaps. It is no error if log compaction (chorale retention set
--keep-last) has replaced the message with a newer one. Deleted topics are left out, even if they
were deleted after that moment.

The output formats and the conditions of --where are those of chorale subscribe. For one topic,
--output raw adds no newline, except on a terminal.`

const getExample = `  chorale get app/config --output raw
  chorale get 'app/prices/**'
  chorale get 'app/prices/**' --at '2026-01-31 09:00'
  chorale get app/config --at 2h
  chorale get 'devices/**' --where 'json.state == "offline"'`

type getCmd struct {
	adminCmd
	output        cli.Choice
	at            cli.Moment
	where         whereFlags
	allowGaps     bool
	stopAtDeleted bool
}

func newGetCmd() *cobra.Command {
	g := getCmd{output: cli.Choice{Value: formatText, Allowed: []string{formatText, formatJSON, formatRaw}}}
	cmd := g.command(&cobra.Command{
		Use:     "get FILTER...",
		Short:   "Print the last message of each topic, now or at an earlier moment",
		Long:    getLong,
		Example: getExample,
		Args:    cli.Filters(1),
	}, g.run)

	cmd.Flags().VarP(&g.output, "output", "o", "output format")
	cmd.Flags().Var(&g.at, "at", "print the last messages as of SEQ, TIME or -AGE")
	cmd.Flags().BoolVar(&g.allowGaps, "allow-gaps", false, "with --at, exit with 0 even if a needed message has expired")
	addStopFlag(cmd, &g.stopAtDeleted)
	g.where.add(cmd, "print only the last messages for which this `condition` is true")
	cli.ExperimentalFlags(cmd, "where", "where-errors")
	g.AddStaleFlag(cmd)
	cmd.MarkFlagsMutuallyExclusive("json", "output")
	cmd.ValidArgsFunction = cli.CompleteTopics(&g.Connection)
	return cmd
}

func (g *getCmd) run(cmd *cobra.Command, c *client.Client, filters []string) error {
	if g.json {
		g.output.Value = formatJSON
	}
	if g.allowGaps && g.at.IsZero() {
		return cli.Usagef("--allow-gaps only applies to an earlier moment: add --at")
	}
	if g.stopAtDeleted && g.at.IsZero() {
		return cli.Usagef("--stop-at-deleted only applies to an earlier moment: add --at")
	}

	out := bufio.NewWriterSize(cmd.OutOrStdout(), 256<<10)
	// A valid topic name has no wildcards. Its current value needs only one call; all else needs a subscription.
	oneTopic := len(filters) == 1 && topic.Validate(filters[0]) == nil && g.where.condition == ""
	write := messagePrinter(g.output.Value)
	if oneTopic && g.output.Value == formatRaw && !cli.IsTerminal(cmd.OutOrStdout()) {
		write = printPayload
	}

	if oneTopic && g.at.IsZero() {
		d, err := getMessage(cmd, c, filters[0], g.Stale)
		if errors.Is(err, client.ErrNoMessage) && !g.Stale { // a listing needs the leader
			hintUnmatched(cmd.Context(), c, cmd.ErrOrStderr(), filters[0])
		}
		if err != nil {
			return err
		}
		return cmp.Or(write(out, d), out.Flush())
	}

	// lost names the topics whose value at --at has expired or was replaced. Its check fails only for expired ones.
	lost := lostValues{w: cmd.ErrOrStderr()}
	printed, err := g.printState(cmd, c, filters, func(d client.Delivery) error { return write(out, d) }, &lost)
	switch err = cmp.Or(err, out.Flush()); {
	case err != nil:
		return adviseGaps(err)
	case printed == 0 && lost.replaced > 0 && oneTopic && !g.allowGaps:
		return fmt.Errorf("topic %q keeps only its last messages: choose a later moment with --at, "+
			"because retention (--keep-last) has removed the message of that moment", filters[0])
	case printed == 0 && lost.none() && oneTopic:
		return fmt.Errorf("topic %q had no message at %s, or was deleted", filters[0], &g.at)
	case printed == 0 && lost.none() && !g.at.IsZero() && g.where.condition == "":
		fmt.Fprintf(cmd.ErrOrStderr(), "chorale: no matching topic had a message at %s\n", &g.at)
		hintFilters(cmd.Context(), c, cmd.ErrOrStderr(), filters)
	case printed == 0 && lost.none():
		hintFilters(cmd.Context(), c, cmd.ErrOrStderr(), filters)
	}
	return lost.check(g.allowGaps)
}

// printState prints the last message of each matching topic, and returns how many it has printed.
func (g *getCmd) printState(
	cmd *cobra.Command, c *client.Client, filters []string, write func(client.Delivery) error, lost *lostValues,
) (printed int, err error) {
	// A subscription from Latest with an end delivers the values as of that end, and nothing else.
	s := subscribeCmd{timeout: subscribeTimeout}
	sub, err := s.open(cmd.Context(), c, client.SubscribeOptions{
		Filters: filters, From: client.Latest(), Until: cmp.Or(g.at.Moment, client.AtTip()), AllowStale: g.Stale,
		Where: g.where.condition, WhereErrors: g.where.onError(),
		OnWait: cli.Waiting(cmd.ErrOrStderr()), StopAtDeleted: g.stopAtDeleted,
		OnWarning: func(text string) { warnIfMissed(cmd, text) },
		OnExpired: func(e client.Gap) {
			if !g.at.IsZero() { // the current state doesn't include what has expired
				lost.report(e)
			}
		},
	})
	if err != nil {
		return 0, err
	}
	defer sub.Close()

	for d, err := range sub.Messages(cmd.Context()) {
		if err == nil {
			err = write(d)
		}
		if err != nil {
			return printed, err
		}
		printed++
	}

	printStale(cmd.ErrOrStderr(), false, sub.Stale())
	return printed, nil
}

func getMessage(cmd *cobra.Command, c *client.Client, name string, allowStale bool) (client.Delivery, error) {
	onStale := func() { printStale(cmd.ErrOrStderr(), false, true) }
	return c.Get(cmd.Context(), name, client.GetOptions{AllowStale: allowStale, OnStale: onStale})
}
