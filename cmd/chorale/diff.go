package main

import (
	"bufio"
	"cmp"
	"fmt"

	"chorale/client"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

// momentHelp lists the forms of a cli.Moment.
const momentHelp = `  SEQ     after the message with this sequence number
  TIME    2026-01-31T09:00:00Z, or in local time 2026-01-31 09:00 or 2026-01-31; a date means 00:00
  AGE     this long ago: 90s, 2h, 3d
  now     after the newest message`

const diffLong = `List the topics that appeared or changed between two points in the stream, A and B. Without B,
the command compares A with now. Give each point (a "moment") in one of these forms:

` + momentHelp + `

Each line has "appeared" or "changed", and the topic's last message as of B: seq, time, topic and
payload. A new message counts as a change even if it repeats the payload. To see what a topic had
before, use chorale get TOPIC --at A.

Deleted topics are left out, and the command lists the deletions between A and B on stderr. It
can't compare a topic if retention has removed the message that it needs, either by expiry or by
log compaction (chorale retention set --keep-last). It names such topics on stderr, too. If a
needed message has expired, the command exits with 1 unless you pass --allow-gaps.`

const diffExample = `  chorale diff 'app/config/**' 1h
  chorale diff 'app/prices/**' '2026-01-31 09:00' '2026-01-31 17:00'
  chorale diff '**' 1200 1300 --json`

type diffCmd struct {
	adminCmd
	since, until  cli.Moment
	where         whereFlags
	allowGaps     bool
	stopAtDeleted bool
}

func newDiffCmd() *cobra.Command {
	var d diffCmd
	cmd := d.command(&cobra.Command{
		Use:     "diff FILTER A [B]",
		Short:   "List the topics that appeared or changed between two points in time",
		Long:    diffLong,
		Example: diffExample,
		Args:    cobra.MatchAll(cobra.RangeArgs(2, 3), d.parse),
	}, d.run)

	cmd.Flags().Lookup("json").Usage = "print a JSON object for each topic"
	cmd.Flags().BoolVar(&d.allowGaps, "allow-gaps", false, "exit with 0 even if retention has deleted a needed message")
	addStopFlag(cmd, &d.stopAtDeleted)
	d.where.add(cmd, "list only the topics whose message at B meets this `condition`")
	cmd.ValidArgsFunction = cli.CompleteTopics(&d.Connection)
	return cmd
}

func (d *diffCmd) parse(cmd *cobra.Command, args []string) error {
	for i, text := range args[1:] {
		if err := []*cli.Moment{&d.since, &d.until}[i].Set(text); err != nil {
			return cli.Usagef("invalid moment %q: %w", text, err)
		}
	}
	return cmp.Or(cli.Filters(1)(cmd, args[:1]), cli.RefuseSameDate(d.since.String(), d.until.String()))
}

// jsonChange is the JSON form of a change.
type jsonChange struct {
	Change string `json:"change"`
	jsonMessage
}

func (d *diffCmd) run(cmd *cobra.Command, c *client.Client, args []string) error {
	out := bufio.NewWriterSize(cmd.OutOrStdout(), 256<<10)
	// lost names the topics whose value has expired or was replaced. Its check fails only for expired ones.
	lost := lostValues{w: cmd.ErrOrStderr()}
	options := client.DiffOptions{
		Filters: args[:1], Since: d.since.Moment, Until: d.until.Moment, OnExpired: lost.report,
		Where: d.where.condition, WhereErrors: d.where.onError(),
		OnDeleted: printDeleted(cmd.ErrOrStderr()), StopAtDeleted: d.stopAtDeleted,
		OnWarning: func(text string) { warnIfMissed(cmd, text) },
	}

	changes := 0
	for change, err := range c.Diff(cmd.Context(), options) {
		if err == nil {
			err = d.print(out, change)
		}
		if err != nil {
			return cmp.Or(out.Flush(), adviseGaps(blameWhere(err)))
		}
		changes++
	}

	if changes == 0 && lost.none() {
		hintFilters(cmd.Context(), c, cmd.ErrOrStderr(), args[:1])
	}
	return cmp.Or(out.Flush(), lost.check(d.allowGaps))
}

func (d *diffCmd) print(w *bufio.Writer, c client.Change) error {
	kind := "changed"
	if c.Appeared {
		kind = "appeared"
	}
	if d.json {
		return printJSONLine(w, jsonChange{kind, toJSONMessage(c.Delivery)})
	}
	fmt.Fprint(w, kind, "\t")
	return printText(w, c.Delivery)
}
