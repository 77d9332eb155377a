package main

import (
	"fmt"
	"io"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/internal/human"

	"github.com/spf13/cobra"
)

const skipLong = `Unblock a consumer group by skipping one message that keeps failing (a poison message), or by
accepting that retention has deleted messages that the group hadn't handled. The group skips
nothing else, and publishes none of its results twice. Other subscribers still get the message.

Without SEQ, the command skips the oldest message or gap that a member has reported as blocking
its slot (partition); see "chorale groups show". If the handler hangs on a whole batch of
messages, the command skips nothing yet, because the bad message is unknown. It makes the member
handle that batch one message at a time. Run the command again when the handler hangs again.

With SEQ, the command skips the unhandled message with that sequence number, even if no member
runs. Use SEQ in scripts, because repeating such a command doesn't skip a second message.

With --dead-letter, the group keeps the message in its dead-letter topic, so that you can retry it
with "chorale groups dead-letters retry". Otherwise the group never handles the message.`

func (g *groupsCmd) newSkipCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "skip NAME [SEQ]", Short: "Unblock a group by skipping a failing message, or expired messages", Long: skipLong,
		Args: cobra.RangeArgs(1, 2), ValidArgsFunction: cli.FirstArg(completeGroups(&g.Connection)),
		Example: "  chorale groups skip shop/billing\n  chorale groups skip shop/billing 151003 --yes",
	}
	cmd.Flags().BoolVar(&g.dryRun, "dry-run", false, "show what would be skipped, and change nothing")
	keep := cmd.Flags().Bool("dead-letter", false, "keep the message as a dead letter, which you can retry")
	cli.AddYes(cmd)
	return g.command(cmd, func(cmd *cobra.Command, c *client.Client, args []string) error {
		return g.skip(cmd, c, args, *keep)
	})
}

func (g *groupsCmd) skip(cmd *cobra.Command, c *client.Client, args []string, keep bool) error {
	name := args[0]
	seq := uint64(0) // the oldest blocker
	if len(args) > 1 {
		n, err := human.ParseCount(args[1])
		if err != nil || n == 0 {
			return cli.Usagef("invalid seq: want a number from 1, as in chorale groups show")
		}
		seq = n
	}

	s, err := groupsStub(c).PreviewSkip(cmd.Context(), &api.SkipRequest{Name: name, Seq: seq, DeadLetter: keep})
	if err != nil {
		return err
	}

	plan := "%s would skip %s.\n"
	question := "Skip it?"
	result := "%s continues without %s.\n"
	// A handler hangs in a batch of messages, so nobody knows yet which of them is the cause.
	if s.Skip.Part == api.PartBatch {
		plan = "%s would skip nothing yet, but repeat %s one message at a time.\n"
		question = "Repeat it?"
		result = "%s repeats %s one message at a time. When one of them hangs, run this command again.\n"
	}
	text := fmt.Sprintf(plan, name, skippedText(s))
	if s.Reason != "" {
		text += "Reason: " + s.Reason + "\n"
	}
	if keep {
		text += "It would become a dead letter below " + s.DeadLetterTopic + ".\n"
	} else if s.DeadLetterTopic != "" {
		text += "It can't be retried afterwards, unless you add --dead-letter.\n"
	}

	switch {
	case s.Duplicate:
		text = fmt.Sprintf("%s has already skipped %s.\n", name, skippedText(s))
	case !g.dryRun:
		fmt.Fprint(cmd.ErrOrStderr(), text)
		if err := cli.Confirm(cmd, question); err != nil {
			return err
		}

		// Name exactly what the user has confirmed, because the oldest blocker may be another one by now.
		q := &api.SkipRequest{Name: name, Seq: s.Skip.Seq, Gap: s.Skip.GapThrough != 0, Part: &s.Skip.Part}
		q.DeadLetter = keep
		if s, err = groupsStub(c).SkipInGroup(cmd.Context(), q); err != nil {
			return err
		}
		text = fmt.Sprintf(result, name, skippedText(s))
		if s.DeadLetterTopic != "" {
			text += "It is a dead letter now: see chorale groups dead-letters list.\n"
		}
	}

	if g.json {
		return printObject(cmd, s)
	}
	_, err = fmt.Fprint(cmd.OutOrStdout(), text)
	return err
}

func skippedText(s *api.SkipResponse) string {
	text := fmt.Sprint("seq ", s.Skip.Seq)
	switch {
	case s.Skip.GapThrough != 0:
		text = fmt.Sprint("the missing messages up to seq ", s.Skip.GapThrough)
	case s.Skip.Part == api.PartBatch:
		text = "the batch from " + text
	case s.Topic != "":
		text += " of " + s.Topic
	}

	if len(s.Slots) == 1 {
		text += fmt.Sprint(" in slot ", s.Slots[0])
	} else if len(s.Slots) > 1 {
		text += " in " + cli.Plural(len(s.Slots), "slot")
	}
	return text
}

// blockedSlots counts the slots that have a failure.
func blockedSlots(g *api.Group) (slots int) {
	for _, s := range g.Slots {
		if s.Failure != nil {
			slots++
		}
	}
	return slots
}

// printBlockers adds the failures and the last skip to the table of a group.
func printBlockers(t io.Writer, g *api.Group) {
	for i, s := range g.Slots {
		f := s.Failure
		if f == nil {
			continue
		}

		what := fmt.Sprint("seq ", f.Seq)
		if f.Gap {
			what = "a gap at " + what
		}
		if f.Topic != "" {
			what += " of " + f.Topic
		}
		if f.Reason != "" {
			what += ": " + f.Reason
		}
		fmt.Fprintf(t, "blocked\tslot %d, for %s, by %s\n", i, roughly(time.Since(f.Since.AsTime())), what)
	}

	if n := len(g.Skips); n > 0 {
		fmt.Fprintf(t, "skips\t%d, most recently %s\n", n, skippedText(&api.SkipResponse{Skip: g.Skips[n-1]}))
	}
}
