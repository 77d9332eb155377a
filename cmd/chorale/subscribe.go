package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/internal/topic"
	"chorale/internal/verify"

	"github.com/spf13/cobra"
)

const subscribeLong = `Print the messages that match the filters, in order, and then wait for new ones. Use --until-tip
to stop at the tip, which is the current end of the stream.

  a/b     one topic              a/*/c   any one level
  a/b/**  a subtree              **      everything

--from says where to start:

  first   the oldest message that the cluster keeps (the default; Kafka's "earliest")
  latest  the last message of each matching topic, and then all new ones
  tip     the next new message (Kafka's "latest")
  SEQ     this sequence number, a cluster-wide offset (at most the newest one plus 1)
  TIME    2026-01-31T09:00:00Z, or in local time 2026-01-31 09:00 or 2026-01-31; a date means 00:00
  -AGE    this long ago: -90s, -2h, -3d

--until stops after a SEQ, or after the last message at or before a TIME or -AGE. Together with
--from latest, it prints each topic's last message as of that moment, like chorale get --at. The
output up to a TIME is complete, because the cluster gives every message that it stores
afterwards a later time. With --stale, that isn't guaranteed. To continue after a TIME, pass that
time plus one microsecond to --from.

For all of January, use --from 2026-01-01 --until 2026-02-01. The command refuses a start that is
after the end, and the same date at both ends.

--backward prints the same messages newest first, so --from is still the older end. Without
--until, it begins at the newest message.

` + whereHelp + `

--resume FILE uses FILE as a checkpoint, and continues where the last run stopped. So --from and
--last only apply to the first run. The command saves its position in FILE every second and at
exit. Only one process can use FILE at a time: the command locks FILE.lock.

Delivery with --resume is at-least-once: the command writes messages first, and saves the
position afterwards. After a crash or a broken pipe, the next run may repeat messages. On Linux, a
message in a pipe counts as delivered once the other program has read it, and the command fails
if that program exits earlier. Use --limit instead of "| head", which reads more than it prints.
A program behind a pipe reads ahead, so it loses the messages that it has read if it crashes. To
lose none, append the output to a file and process that.

A saved position is valid only with the same filters. To add a filter, repeat the old ones, and
give the new one with --add-filter. The command doesn't print messages of the new filter from
before the saved position.

--report-live tells you when the command has caught up, which means that it has printed all
messages that existed at its start. It then prints a line on stderr, or {"event":"live","seq":N}
between the messages if the output is json.

If retention has deleted messages that you asked for (see chorale retention), the command fails
when it reaches this gap. With --allow-gaps, it prints a warning and continues. If log compaction
(--keep-last) has replaced the missing messages with newer ones, the command warns and continues
even without that flag. --from first and --last ask only for messages that the cluster still has,
so older messages that have expired are no gap.

If matching topics are deleted (see chorale delete), the command says so on stderr, and continues
without their messages. With --stop-at-deleted, it fails instead of leaving out such a message.

Output formats:

  text    seq, time, topic and payload, separated by tabs; binary or multi-line payloads are quoted
  json    one object per line, with the headers and the publisher (see chorale settings)
  raw     only the payloads, each followed by a newline`

const subscribeExample = `  chorale subscribe 'app/orders/**' --from -2h
  chorale subscribe 'app/prices/**' --from latest
  chorale subscribe 'app/orders/**' --where 'json.total > 100' --until-tip
  chorale subscribe 'app/**' --last 10 --until-tip
  chorale subscribe 'app/**' --from '2026-01-31 09:00' --until '2026-01-31 09:05'
  chorale subscribe 'app/**' --backward --until -1h --limit 20
  chorale subscribe 'app/**' 'web/*/errors' --from first --until-tip --output json
  chorale subscribe 'app/**' --resume app.position --until-tip >> app.log`

// subscribeTimeout is the default for --timeout.
const subscribeTimeout = 15 * time.Second

type subscribeCmd struct {
	cli.Connection

	// What to read.
	from     cli.From
	last     uint64
	resume   resumeFile
	added    []string // --add-filter
	where    whereFlags
	backward bool

	// When to stop.
	untilTip      bool
	until         cli.Moment
	limit         uint64
	allowGaps     bool
	stopAtDeleted bool

	// How to open the subscription.
	name       string
	compress   bool
	timeout    time.Duration
	timeoutSet bool // by the user

	// What to print.
	output     cli.Choice
	json       bool
	reportLive bool

	position client.Position // after the messages that were passed to the output
}

func newSubscribeCmd() *cobra.Command {
	s := subscribeCmd{
		output:  cli.Choice{Value: formatText, Allowed: []string{formatText, formatJSON, formatRaw}},
		timeout: subscribeTimeout,
	}
	cmd := &cobra.Command{
		Use:     "subscribe FILTER...",
		Aliases: []string{"sub"},
		Short:   "Print or search messages from any point in the past, then follow new ones",
		Long:    subscribeLong,
		Example: subscribeExample,
		Args:    cli.Filters(1),
		RunE:    s.Connected(s.run),
	}
	cmd.SuggestFor = []string{"cat", "consume", "find", "grep", "head", "search", "tail", "watch"}

	s.AddFlags(cmd)
	f := cmd.Flags()
	f.Var(&s.from, "from", "start at first, latest, tip, SEQ, TIME or -AGE")
	f.Uint64Var(&s.last, "last", 0, "start with the newest `N` matching messages")
	s.where.add(cmd, "print only the messages for which this `condition` is true")
	s.AddStaleFlag(cmd)
	f.BoolVar(&s.untilTip, "until-tip", false, "exit after printing the messages that exist now")
	f.Var(&s.until, "until", "stop at SEQ, TIME or -AGE")
	f.BoolVar(&s.backward, "backward", false, "print the newest message first")
	cli.ExperimentalFlags(cmd, "where", "where-errors", "backward")
	f.BoolVar(&s.allowGaps, "allow-gaps", false, "warn and continue if retention has deleted unread messages")
	addStopFlag(cmd, &s.stopAtDeleted)
	f.BoolVar(&s.reportLive, "report-live", false, "say when the subscription has caught up")
	f.BoolVar(&s.compress, "compress", false, "ask the node to compress the messages, for slow links")
	f.Uint64VarP(&s.limit, "limit", "n", 0, "stop after this `number` of messages; 0 means never")
	f.VarP(&s.output, "output", "o", "output format")
	s.Connection.Timeout = &s.timeout
	f.Var(cli.PositiveDuration(&s.timeout), "timeout", "give up if the subscription doesn't start in time")
	f.BoolVar(&s.json, "json", false, "same as --output json")
	f.StringVar(&s.resume.path, "resume", "", "use this `file` as a checkpoint: continue from it, and update it")
	f.StringArrayVar(&s.added, "add-filter", nil, "add this `filter` to those saved in the file of --resume")
	f.StringVar(&s.name, "name", "", "`name` under which the web console lists this subscription")

	cmd.MarkFlagsMutuallyExclusive("json", "output")
	cmd.MarkFlagsMutuallyExclusive("from", "last")
	cmd.MarkFlagsMutuallyExclusive("until", "until-tip")
	for _, forwardOnly := range []string{"resume", "add-filter", "report-live", "name", "timeout"} {
		cmd.MarkFlagsMutuallyExclusive("backward", forwardOnly)
	}
	cmd.ValidArgsFunction = cli.CompleteTopics(&s.Connection)
	cli.CompleteFlag(cmd, "from", "first", "latest", "tip")
	return cmd
}

func (s *subscribeCmd) run(cmd *cobra.Command, c *client.Client, filters []string) error {
	if err := topic.CheckSubscriptionSize(slices.Concat(filters, s.added)); err != nil {
		return cli.Usagef("%w", err)
	}
	if _, err := topic.ParseFilters(slices.Concat(filters, s.added)...); err != nil {
		return cli.Usagef("--add-filter: %w", err)
	}
	if err := api.CheckSubscriptionName(s.name); err != nil {
		return cli.Usagef("--name: %w", err)
	}
	if err := cli.SettleRange(&s.from, &s.until); err != nil {
		return err
	}

	s.timeoutSet = cmd.Flags().Changed("timeout")
	if s.json {
		s.output.Value = formatJSON
	}
	if cmd.Flags().Changed("last") {
		s.from.Start = client.Last(s.last)
	}
	if s.backward {
		return s.runBackward(cmd, c, filters)
	}

	if s.resume.path != "" {
		unlock, err := s.resume.lock()
		if err != nil {
			return err
		}
		defer unlock()
		signal.Ignore(syscall.SIGPIPE) // so that the command can say that messages weren't delivered
		if err := s.resume.load(filters, s.added, &s.from.Start); err != nil {
			return err
		}
	}

	errs := cmd.ErrOrStderr()
	bar := &cli.Progress{}
	ends := s.untilTip || !s.until.IsZero()
	if s.untilTip && !cli.IsTerminal(cmd.OutOrStdout()) {
		bar = cli.NewProgress(errs, 0, "seqs")
	}

	options := client.SubscribeOptions{
		Filters: filters, From: s.from.Start, AllowStale: s.Stale, Compress: s.compress,
		AddFilters: s.added, Name: s.name, Until: s.until.Moment, Where: s.where.condition, WhereErrors: s.where.onError(),
		OnWait:     func(w client.Wait) { bar.Close(); cli.Waiting(errs)(w) },
		OnReplaced: printExpired(errs), OnDeleted: printDeleted(errs), StopAtDeleted: s.stopAtDeleted,
		OnWarning: func(text string) { bar.Close(); warnIfMissed(cmd, text) },
	}
	if s.untilTip {
		options.Until = client.AtTip()
	}
	if s.allowGaps {
		options.OnExpired = printExpired(errs)
	}
	var sub *client.Subscription
	if s.reportLive {
		options.OnLive = func() { bar.Close(); s.printLive(cmd, sub.Position().Seq()) }
	}

	sub, err := s.open(cmd.Context(), c, options)
	if err != nil {
		return s.resume.advise(err)
	}
	defer sub.Close()

	// If nothing arrives, say which filters match no topic: after a while, or at the end if that comes first.
	hint := time.AfterFunc(silence, func() { hintFilters(cmd.Context(), c, errs, filters) })
	printed, err := s.print(cmd, sub, bar, hint)
	bar.Close()
	if hint.Stop() && printed == 0 && err == nil {
		hintFilters(cmd.Context(), c, errs, filters)
	}

	interrupted := errors.Is(err, context.Canceled) && cmd.Context().Err() != nil
	if interrupted && !ends && s.limit == 0 {
		// Ctrl-C is the normal end of a live subscription.
		position, _ := verify.ParsePosition(s.position.String()) // always valid
		// Latest is set while the first values of --from latest are due. A seq alone can't continue among them.
		if cli.IsTerminal(errs) && s.resume.path == "" && position.Latest == 0 {
			fmt.Fprintf(errs, "\nto continue: --from %d\n", s.position.Seq()+1)
		}
		return nil
	}
	if errors.Is(err, syscall.EPIPE) {
		return errReaderExited
	}
	return adviseGaps(err)
}

// open starts the subscription. --timeout limits only this step. Its default doesn't limit the wait for a quota.
func (s *subscribeCmd) open(
	ctx context.Context, c *client.Client, o client.SubscribeOptions,
) (*client.Subscription, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	late := time.AfterFunc(s.timeout, func() { cancel(context.DeadlineExceeded) })
	defer late.Stop()

	report := o.OnWait
	o.OnWait = func(w client.Wait) {
		// Throttling shows that the cluster works, so each such report restarts the default timeout.
		if errors.Is(w.Err, client.ErrThrottled) && !s.timeoutSet && late.Stop() {
			late.Reset(s.timeout) // longer than the time between two reports
		}
		if report != nil {
			report(w)
		}
	}

	sub, err := c.Subscribe(ctx, o)
	if errors.Is(err, context.Canceled) && context.Cause(ctx) == context.DeadlineExceeded {
		what := client.ErrUnavailable
		if errors.Is(err, client.ErrThrottled) {
			what = errors.New("gave up waiting for a quota")
		}
		if both, ok := err.(interface{ Unwrap() []error }); ok { // the context's error, and that of the last attempt
			return nil, fmt.Errorf("%w after %s: last error: %v", what, s.timeout, errors.Join(both.Unwrap()[1:]...))
		}
		return nil, fmt.Errorf("%w after %s", what, s.timeout)
	}
	return sub, blameWhere(err)
}

// printLive says that the subscription has caught up. Earlier messages are written, as print flushes each batch.
func (s *subscribeCmd) printLive(cmd *cobra.Command, seq uint64) {
	if s.output.Value == formatJSON {
		fmt.Fprintf(cmd.OutOrStdout(), `{"event":"live","seq":%d}`+"\n", seq)
		return
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "chorale: caught up at seq %d\n", seq)
}

// printStale prints a line if the results have become stale or current. It returns the new state.
func printStale(w io.Writer, before, now bool) bool {
	switch {
	case now && !before:
		fmt.Fprintln(w, "chorale: the node has no contact with the leader: newer messages may be missing")
	case before && !now:
		fmt.Fprintln(w, "chorale: the node has contact with the leader again")
	}
	return now
}

// silence is how long subscribe waits for a first message before it checks the filters.
const silence = 2 * time.Second

// print writes messages and returns how many it wrote. It flushes once per batch, which shows live messages at once
// and needs few writes during catch-up. It stops the hint timer at the first message.
func (s *subscribeCmd) print(
	cmd *cobra.Command, sub *client.Subscription, bar *cli.Progress, hint *time.Timer,
) (n uint64, err error) {
	out := bufio.NewWriterSize(stoppable{cmd.Context(), cmd.OutOrStdout()}, 256<<10)
	write := messagePrinter(s.output.Value)
	s.position = sub.Position()
	start := s.position.Seq()
	showProgress := func() {
		bar.SetOf(int64(sub.Distance(start, s.position.Seq())), int64(sub.Distance(start, sub.TipSeq())))
	}

	printBatch := func(messages iter.Seq[client.Delivery]) error {
		hint.Stop()
		for d := range messages {
			if err := write(out, d); err != nil {
				return err
			}
			if n++; n == s.limit {
				return io.EOF
			}
		}
		showProgress()
		return out.Flush()
	}

	// Each round saves the position before it acts on the error of the previous read, so that an interrupt or a gap
	// loses no progress. io.EOF means that the end or the limit is reached.
	for stale := false; ; {
		stale = printStale(cmd.ErrOrStderr(), stale, sub.Stale())
		// Flush also returns the errors of earlier writes, so the saved position never passes an unwritten message.
		if err := out.Flush(); err != nil {
			return n, err
		}
		if bad := s.resume.save(cmd.Context(), s.position, cmd.OutOrStdout()); bad != nil || err == io.EOF {
			return n, bad
		}
		if err = cmp.Or(err, cmd.Context().Err()); err != nil {
			return n, err
		}

		err = s.readFor(cmd.Context(), saveEvery, sub, printBatch)
		if s.position.Seq() > start { // a search moves on without messages
			showProgress()
		}
	}
}

// readFor passes messages to handle until the period is over or an error occurs. It keeps s.position up to date.
func (s *subscribeCmd) readFor(
	ctx context.Context, period time.Duration, sub *client.Subscription, handle func(iter.Seq[client.Delivery]) error,
) (err error) {
	ctx, cancel := context.WithTimeout(ctx, period)
	defer cancel()

	for err == nil && ctx.Err() == nil {
		if s.limit > 0 && s.resume.path != "" { // NextBatch could move the position past the limit
			var d client.Delivery
			if d, err = sub.Next(ctx); err == nil {
				s.position = d.Position()
				err = handle(slices.Values([]client.Delivery{d}))
			} else {
				s.position = sub.Position()
			}
			continue
		}

		var b *client.Batch
		if b, err = sub.NextBatch(ctx); err == nil {
			s.position = b.Position()
			err = handle(b.All())
			b.Release()
		} else {
			s.position = sub.Position()
		}
	}

	if errors.Is(err, ctx.Err()) {
		return nil
	}
	return err
}
