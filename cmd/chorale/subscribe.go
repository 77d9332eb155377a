package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"chorale/client"
	"chorale/cmd/cli"

	"github.com/spf13/cobra"
)

const subscribeLong = `Print the messages that match the filters, in order, and then wait for new ones. Use
--until-tip to stop at the newest message.

  a/b     one topic              a/*/c   any one level
  a/b/**  a subtree              **      everything

--from says where to start:

  first   the oldest message that the cluster keeps (the default)
  tip     the next new message
  SEQ     this sequence number (at most the newest one plus 1)
  TIME    2026-01-31T09:00:00Z, or in local time 2026-01-31 09:00 or 2026-01-31
  -AGE    this long ago: -90s, -2h, -3d

While no node can serve the subscription, the command waits and says why on stderr. It also
prints a warning if messages that you asked for have expired (see chorale retention).

Output formats:

  text    seq, time, topic and payload, separated by tabs; binary or multi-line payloads are quoted
  json    one object per line
  raw     only the payloads, each followed by a newline`

const subscribeExample = `  chorale subscribe 'app/orders/**' --from -2h
  chorale subscribe 'app/**' 'web/*/errors' --from first --until-tip --output json`

const fromUsage = "where to start: first, tip, SEQ, TIME or -AGE"

type subscribeCmd struct {
	cli.Connection
	from     cli.From
	untilTip bool
	limit    uint64
	output   cli.Choice
	timeout  time.Duration
}

func newSubscribeCmd() *cobra.Command {
	s := subscribeCmd{output: cli.Choice{Value: formatText, Allowed: []string{formatText, formatJSON, formatRaw}}, timeout: 15 * time.Second}
	cmd := &cobra.Command{
		Use:     "subscribe FILTER...",
		Short:   "Print messages from any point in the past, then follow new ones",
		Long:    subscribeLong,
		Example: subscribeExample,
		Args:    cli.Filters(1),
		RunE:    s.Connected(s.run),
	}
	s.AddFlags(cmd)
	f := cmd.Flags()
	f.Var(&s.from, "from", fromUsage)
	f.BoolVar(&s.untilTip, "until-tip", false, "stop at the current end of the stream")
	f.Uint64VarP(&s.limit, "limit", "n", 0, "stop after this `number` of messages; 0 means never")
	f.VarP(&s.output, "output", "o", "output format")
	f.Var(cli.PositiveDuration(&s.timeout), "timeout", "give up if the subscription doesn't start in time")
	cmd.ValidArgsFunction = cli.CompleteTopics(&s.Connection)
	cli.CompleteFlag(cmd, "from", "first", "tip")
	return cmd
}

func (s *subscribeCmd) run(cmd *cobra.Command, c *client.Client, filters []string) error {
	errs, bar := cmd.ErrOrStderr(), &cli.Progress{}
	if s.untilTip && !cli.IsTerminal(cmd.OutOrStdout()) {
		bar = cli.NewProgress(errs, 0, "seqs")
	}
	sub, err := s.open(cmd.Context(), c, client.SubscribeOptions{
		Filters: filters, From: s.from.Start, UntilTip: s.untilTip,
		OnWait:    func(w client.Wait) { bar.Close(); cli.Waiting(errs)(w) },
		OnExpired: printExpired(errs),
	})
	if err != nil {
		return err
	}
	defer sub.Close()
	hint := time.AfterFunc(silence, func() { hintFilters(cmd.Context(), c, errs, filters) })
	printed, err := s.print(cmd, sub, bar, hint)
	bar.Close()
	if hint.Stop() && printed == 0 && err == nil {
		hintFilters(cmd.Context(), c, errs, filters)
	}
	if errors.Is(err, context.Canceled) && cmd.Context().Err() != nil && !s.untilTip {
		// Ctrl-C is the normal end of a live subscription.
		if cli.IsTerminal(errs) {
			fmt.Fprintf(errs, "\nto continue: --from %d\n", sub.Position().Seq+1)
		}
		return nil
	}
	return err
}

// open starts the subscription. --timeout limits only this step.
func (s *subscribeCmd) open(ctx context.Context, c *client.Client, o client.SubscribeOptions) (*client.Subscription, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	sub, err := c.Subscribe(ctx, o)
	if errors.Is(err, context.DeadlineExceeded) {
		why := strings.TrimPrefix(err.Error(), context.DeadlineExceeded.Error()+"; ")
		return nil, fmt.Errorf("%w after %s: %s", client.ErrUnavailable, s.timeout, why)
	}
	return sub, err
}

// printExpired returns a function that prints a line for each gap of expired messages, up to 10 lines.
func printExpired(w io.Writer) func(client.Expired) {
	const most = 10
	topics := 0
	return func(e client.Expired) {
		switch topics++; {
		case topics <= most:
			fmt.Fprintf(w, "chorale: messages of %s after seq %s up to %s have expired\n", e.Topic, cli.Count(e.After), cli.Count(e.Last))
		case topics == most+1:
			fmt.Fprintln(w, "chorale: messages in other topics have also expired")
		}
	}
}

// silence is how long subscribe waits for a first message before it checks the filters.
const silence = 2 * time.Second

// print writes messages and returns how many it wrote. It flushes once per batch, which shows live messages at once
// and needs few writes during catch-up. It stops the hint timer at the first message.
func (s *subscribeCmd) print(cmd *cobra.Command, sub *client.Subscription, bar *cli.Progress, hint *time.Timer) (n uint64, err error) {
	out := bufio.NewWriterSize(cmd.OutOrStdout(), 256<<10)
	write, start := messagePrinter(s.output.Value), sub.Position().Seq
	for {
		b, err := sub.NextBatch(cmd.Context())
		if err == io.EOF {
			return n, nil
		}
		if err != nil {
			return n, err
		}
		hint.Stop()
		for d := range b.All() {
			if err := write(out, d); err != nil {
				return n, err
			}
			if n++; n == s.limit {
				return n, out.Flush()
			}
		}
		bar.SetOf(int64(b.ScannedSeq()-start), int64(sub.TipSeq()-start))
		b.Release()
		if err := out.Flush(); err != nil {
			return n, err
		}
	}
}
