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
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"
	"chorale/cmd/internal/messagefile"
	"chorale/internal/message"
	"chorale/internal/textfile"
	"chorale/internal/topic"

	"github.com/spf13/cobra"
	"golang.org/x/time/rate"
)

const publishLong = `Publish messages. The command prints the sequence number of each message when a
majority of the nodes has it on disk.

  chorale publish TOPIC PAYLOAD...       each payload is a message
  chorale publish TOPIC                  each line of stdin is a message
  chorale publish                        each line of stdin is a topic, a tab and a payload,
                                         or a JSON object as from chorale subscribe --json

A JSON line can have headers and a binary payload. Its seq and time are ignored. The command
skips JSON lines that are events rather than messages, and messages of the audit log. Without
TOPIC, it also skips empty lines. For a file, prefer chorale import, which checks it first, can
resume after an interruption, and reads CSV and TSV as spreadsheets save them.

A line ends with LF or CR LF, which is not part of the payload. To publish a payload with
several lines, use an argument.

The command stops at the first message that can't be stored, and says where to continue.

--count N publishes one payload N times, and replaces {{Count}} in the topic and the payload
with 1, 2, and so on. --interval spaces the messages out. It also works with stdin.

--atomic stores either all messages or none, like a transaction. The messages get consecutive
sequence numbers.

--expect SEQ is for optimistic concurrency. It stores the message only if the last message of its
topic has the sequence number SEQ. Use 0 if the topic must not exist yet. With --atomic, the
condition applies to the topic of the first message.

--unchanged FILTER --since SEQ is the same kind of check for many topics. It stores the message
only if no message after SEQ matches FILTER. For SEQ, use the sequence number up to which you
have read, or 0 to require that no message at all matches. Unless SEQ is 0, the check also fails
if a deletion after SEQ may have affected topics of FILTER.

--producer NAME publishes as a named idempotent producer. The cluster then fences earlier runs
with that name, as Kafka does for a transactional.id: they end with an error, and their
unacknowledged messages are never stored after the messages of this run. A producer numbers its
messages for deduplication. If a run fails without knowing which messages were stored, its error
message gives a --first-number. Publish the same input again with that flag, and no message is
stored twice.

If you exceed a rate limit (see "chorale quotas"), the command slows down and keeps trying. It
gives up because of a rate limit only if you set --timeout yourself.`

const publishExample = `  chorale publish app/orders/created '{"id": 1}'
  chorale publish app/ping 'ping {{Count}}' --count 10 --interval 1s
  chorale subscribe 'app/config/**' --until-tip --json | chorale publish --context staging
  tail -f access.log | chorale publish web/access
  chorale publish --expect 0 --header type=genesis app/ledger 'first entry'
  chorale publish --unchanged 'seats/12/*' --since 0 seats/12/alice booked
  printf 'a/debit\t10\nb/credit\t10\n' | chorale publish --atomic`

type publishCmd struct {
	cli.Connection
	topic       string // of the lines of stdin
	header      []string
	expect      uint64
	unchanged   []string
	since       uint64
	atomic      bool
	quiet       bool
	json        bool
	count       int
	interval    time.Duration
	timeout     time.Duration
	producer    string
	firstNumber uint64

	// ignored has an element for each line of stdin without a message: the number of messages before it.
	ignored []int
}

func newPublishCmd() *cobra.Command {
	p := publishCmd{timeout: 15 * time.Second}
	cmd := &cobra.Command{
		Use:     "publish [TOPIC [PAYLOAD...]]",
		Aliases: []string{"pub"},
		Short:   "Publish messages from the arguments or from stdin",
		Long:    publishLong,
		Example: publishExample,
		RunE:    p.run,
	}
	cmd.SuggestFor = []string{"produce", "put"}

	f := cmd.Flags()
	p.AddFlags(cmd)
	f.StringArrayVarP(&p.header, "header", "H", nil, "add the header `key=value` to each message; can be repeated")
	f.Uint64Var(&p.expect, "expect", 0, "publish only if the topic's last message has this `seq`")
	f.StringArrayVar(&p.unchanged, "unchanged", nil, "require that no message after --since matches `filter`; repeatable")
	f.Uint64Var(&p.since, "since", 0, "for --unchanged: the `seq` up to which you have read")
	f.BoolVar(&p.atomic, "atomic", false, "store all messages together or none")
	f.BoolVarP(&p.quiet, "quiet", "q", false, "don't print sequence numbers")
	f.BoolVar(&p.json, "json", false, "print a JSON object per message")
	p.Connection.Timeout = &p.timeout
	f.Var(cli.PositiveDuration(&p.timeout), "timeout", "give up if no message is acknowledged for this long")
	f.IntVar(&p.count, "count", 0, "publish the payload this `number` of times")
	f.Var(cli.DurationOrZero(&p.interval), "interval", "time between messages")
	f.StringVar(&p.producer, "producer", "", "publish as the idempotent producer `name`; fence its earlier runs")
	f.Uint64Var(&p.firstNumber, "first-number", 0, "deduplication `number` of the first message, to retry a run")

	cmd.MarkFlagsMutuallyExclusive("quiet", "json")
	cmd.MarkFlagsMutuallyExclusive("interval", "atomic")
	cmd.MarkFlagsMutuallyExclusive("interval", "expect")
	cmd.MarkFlagsMutuallyExclusive("interval", "unchanged")
	cmd.ValidArgsFunction = cli.FirstArg(cli.CompleteTopics(&p.Connection))
	return cmd
}

func (p *publishCmd) run(cmd *cobra.Command, args []string) error {
	headers, err := p.check(cmd, args)
	if err != nil {
		return err
	}
	if len(args) == 1 {
		p.topic = args[0]
		args = nil // from here on, no arguments means that the messages come from stdin
	}

	options := client.PublisherOptions{GiveUpAfter: p.timeout, StopOnInvalid: true, FirstNumber: p.firstNumber}
	if cmd.Flags().Changed("producer") {
		options.Producer, err = client.NamedProducer(p.producer)
		if err != nil {
			return &cli.UsageError{Err: err}
		}
	}

	signal.Ignore(syscall.SIGPIPE) // otherwise SIGPIPE kills the program before it reports what was stored
	c, err := p.Connect(cmd.Context())
	if err != nil {
		return err
	}
	defer c.Close()

	if !p.quiet {
		options.OnWait = cli.Waiting(cmd.ErrOrStderr())
		name := p.topic
		if len(args) > 0 {
			name = args[0]
		}
		hintTopic(cmd.Context(), c, cmd.ErrOrStderr(), name)
	}

	pub, err := newPublisher(cmd, c, options)
	if err != nil {
		return err
	}
	if p.atomic || cmd.Flags().Changed("expect") || cmd.Flags().Changed("since") {
		return p.publishAtomic(cmd, c, pub, args, headers)
	}
	return p.publishEach(cmd, pub, args, headers)
}

// check validates the arguments and flags before anything is sent. It returns the parsed headers.
func (p *publishCmd) check(cmd *cobra.Command, args []string) (headers []client.Header, err error) {
	switch {
	case cmd.Flags().Changed("count") && (p.count < 1 || len(args) != 2):
		return nil, cli.Usagef(
			"--count needs a number above 0, a topic and one payload. Usage: chorale publish TOPIC PAYLOAD --count N")
	case cmd.Flags().Changed("first-number") && (p.firstNumber == 0 || p.producer == ""):
		return nil, cli.Usagef("--first-number needs a number above 0, and --producer: set both flags")
	case cmd.Flags().Changed("unchanged") != cmd.Flags().Changed("since"):
		return nil, cli.Usagef("--unchanged and --since must be used together: give --unchanged the filters, " +
			"and --since the seq up to which you have read them")
	case len(args) > 0:
		if err := topic.CheckPublishable(args[0]); err != nil {
			return nil, &cli.UsageError{Err: err}
		}
	}
	if cmd.Flags().Changed("unchanged") {
		if err := topic.CheckFilters(p.unchanged...); err != nil {
			return nil, cli.Usagef("--unchanged: %v", err)
		}
	}

	for _, h := range p.header {
		key, value, ok := strings.Cut(h, "=")
		if !ok || strings.Contains(key, ": ") { // as for curl
			key, value, ok = strings.Cut(h, ":")
			value = strings.TrimPrefix(value, " ")
		}
		if !ok || key == "" {
			return nil, cli.Usagef("--header %q: want key=value", h)
		}
		headers = append(headers, client.Header{Key: key, Value: []byte(value)})
	}

	if len(args) < 2 && cli.IsTerminal(cmd.InOrStdin()) {
		line := "topic, tab, payload"
		if len(args) == 1 {
			line = "the payload"
		}
		fmt.Fprintf(cmd.ErrOrStderr(), "Type one message per line: %s. Press Ctrl-D to finish.\n", line)
	}
	return headers, nil
}

// total returns the number of messages that the arguments describe. It is negative if the messages come from stdin.
func (p *publishCmd) total(args []string) int { return cmp.Or(p.count, len(args)-1) }

// argument returns the topic and payload of message n, starting at 1.
func (p *publishCmd) argument(n int, args []string) (name, payload string) {
	if p.count == 0 {
		return args[0], args[n]
	}
	number := func(s string) string { return strings.ReplaceAll(s, "{{Count}}", strconv.Itoa(n)) }
	return number(args[0]), number(args[1])
}

// messages yields the messages from the arguments or from stdin. It stops after yielding an error. A payload is valid
// until the next message.
func (p *publishCmd) messages(
	ctx context.Context, in io.Reader, args []string, headers []client.Header,
) iter.Seq2[client.Message, error] {
	return func(yield func(client.Message, error) bool) {
		for i := range p.total(args) {
			name, payload := p.argument(i+1, args)
			if !yield(client.Message{Topic: name, Headers: headers, Payload: []byte(payload)}, nil) {
				return
			}
		}
		if len(args) > 0 {
			return
		}

		n := 0
		for line, err := range p.lines(ctx, in) {
			n++
			m := client.Message{Topic: p.topic, Payload: line}
			if err == nil && p.topic == "" {
				if m, err = messagefile.ParseLine(line); err == messagefile.ErrNoMessage {
					p.ignored = append(p.ignored, n-1-len(p.ignored))
					continue
				} else if err != nil {
					err = fmt.Errorf("line %d of stdin: %w", n, err)
				}
			}

			m.Headers = append(m.Headers, headers...)
			if !yield(m, err) || err != nil {
				return
			}
		}
	}
}

// lines yields the lines of stdin. Each is valid until the next one.
func (p *publishCmd) lines(ctx context.Context, in io.Reader) iter.Seq2[[]byte, error] {
	in = cli.Interruptible(ctx, in)
	if p.topic != "" { // the lines can be binary
		return cli.LongLines(in, cli.MaxLineBytes)
	}
	return cli.LongLines(textfile.Decode(in), messagefile.MaxLineBytes)
}

// lineOf returns the line of stdin that has message n. Both start at 1.
func (p *publishCmd) lineOf(n int) int {
	before, _ := slices.BinarySearch(p.ignored, n)
	return n + before
}

// publishEach publishes the messages one by one, with many in flight. It stops at the first error. If a message exceeds
// the topic limit, later messages that are already in flight can still be stored.
func (p *publishCmd) publishEach(cmd *cobra.Command, pub *publisher, args []string, headers []client.Header) error {
	// An error in a callback cancels ctx, so the error is reported at once, even if stdin is an idle pipe.
	ctx, stop := context.WithCancelCause(cmd.Context())
	defer stop(nil)

	// Acknowledgments arrive in batches, and a system call for each would cost more than publishing its message.
	out := newPromptWriter(cmd.OutOrStdout())
	var sent atomic.Int64
	checkPrinted := func(err error) {
		if err != nil {
			stop(fmt.Errorf("printing sequence numbers: %w", err))
		}
	}

	// stored counts the stored messages, and last is the input position of the last one. Callbacks
	// update both until Close.
	stored, last := 0, 0
	uncertain := false // a failed message may be stored nevertheless
	publish := func() error {
		n := 0
		pace := rate.NewLimiter(rate.Every(p.interval), 1)
		for m, err := range p.messages(ctx, cmd.InOrStdin(), args, headers) {
			if err == nil && p.interval > 0 {
				err = pace.Wait(ctx)
			}
			if err != nil {
				return err
			}

			n++
			sent.Store(int64(n))
			number, line, name := n, p.lineOf(n), m.Topic // the callback must not keep the payload, or read p.ignored
			err = pub.PublishFunc(ctx, m, func(a client.Ack, err error) {
				if err != nil {
					uncertain = uncertain || errors.Is(err, client.ErrUncertain)
					stop(fmt.Errorf("%s: %w", p.place(line, args), err))
					return
				}
				stored++
				last = number
				checkPrinted(out.write(func(w *bufio.Writer) error { return p.print(w, a.Seq, a.Duplicate, name) }))
				if sent.Load() == int64(number) { // the program that writes stdin may be waiting for this line
					checkPrinted(out.flush())
				}
			})
			if err != nil {
				return fmt.Errorf("%s: %w", p.place(line, args), err)
			}
		}
		return nil
	}

	err := publish()
	_ = pub.finish(ctx) // the callbacks report any errors
	checkPrinted(out.flush())
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	if err == nil || p.total(args) == 1 {
		return p.withRetryHint(pub, err)
	}

	how := p.howToContinue(stored, last, args, uncertain)
	if hint := p.retryHint(pub); uncertain && hint != "" && !errors.Is(err, client.ErrForgotten) {
		how += "\n" + hint
	}
	if cmd.Context().Err() != nil && !p.quiet {
		fmt.Fprintf(cmd.ErrOrStderr(), "chorale: %s\n", how)
	}
	return fmt.Errorf("%w\n%s", err, how)
}

// retryHint says how to repeat the run without storing a message twice. It returns "" if that isn't possible.
func (p *publishCmd) retryHint(pub *publisher) string {
	// The context has ended already, so that Open doesn't wait for a cluster that may be down.
	now, cancel := context.WithCancel(context.Background())
	cancel()
	// Open returns the last number that earlier runs of the producer have used, so this run began with the next one.
	last, err := pub.Open(now)
	if p.producer == "" || err != nil {
		return ""
	}
	return fmt.Sprintf("To finish without duplicates, publish the same input again with --first-number %d",
		cmp.Or(p.firstNumber, last+1))
}

// withRetryHint adds the hint to an error after which the outcome is unknown. After ErrForgotten, a retry wouldn't
// help: the cluster no longer knows the outcome for that number.
func (p *publishCmd) withRetryHint(pub *publisher, err error) error {
	if hint := p.retryHint(pub); hint != "" && errors.Is(err, client.ErrUncertain) &&
		!errors.Is(err, client.ErrForgotten) {
		return fmt.Errorf("%w\n%s", err, hint)
	}
	return err
}

// placeOf says where message n is in the input, for an error.
func (p *publishCmd) placeOf(n int, args []string) string { return p.place(p.lineOf(n), args) }

// place names payload n of the arguments, or line n of stdin.
func (p *publishCmd) place(n int, args []string) string {
	if len(args) > 0 {
		return fmt.Sprintf("payload %d of %d", n, p.total(args))
	}
	return fmt.Sprintf("line %d of stdin", n)
}

// howToContinue returns advice for a failed publish: which messages were stored, and where to resume.
func (p *publishCmd) howToContinue(stored, last int, args []string, uncertain bool) string {
	next := p.placeOf(stored+1, args)
	switch count := cli.Plural(stored, "message"); {
	case last > stored && !uncertain:
		return fmt.Sprintf("%s stored. Everything up to %s was already sent, and only the messages to new topics "+
			"or beyond a quota were refused", count, p.placeOf(last, args))
	case uncertain:
		return fmt.Sprintf("%s stored. %s and later ones may be stored, too: check that before you publish them again",
			count, next)
	case len(args) > 0:
		return fmt.Sprintf("%s stored, nothing from %s on", count, next)
	case stored == 0:
		return "nothing was stored"
	default:
		return fmt.Sprintf("%s stored, nothing from %s on. To continue, publish the rest of the input: tail -n +%d",
			count, next, p.lineOf(stored+1))
	}
}

// publishAtomic publishes all messages as one atomic batch.
func (p *publishCmd) publishAtomic(
	cmd *cobra.Command, c *client.Client, pub *publisher, args []string, headers []client.Header,
) error {
	status, err := admin.New(c).Status(cmd.Context(), "")
	if err != nil {
		return err
	}
	limit := cmp.Or(int(status.Settings.GetPayloadLimit()), message.MaxPayloadBytes)

	var messages []client.Message
	for m, err := range p.messages(cmd.Context(), cmd.InOrStdin(), args, headers) {
		if err != nil {
			return err
		}
		if len(messages) == message.MaxBatchMessages {
			return cli.Usagef("--atomic: at most %d messages are allowed", message.MaxBatchMessages)
		}
		m.Payload = slices.Clone(m.Payload)
		messages = append(messages, m)
		draft := message.Draft{Headers: m.Headers, Payload: m.Payload}
		if err := draft.Validate(limit); err != nil {
			return fmt.Errorf("%s: %w; nothing was stored", p.placeOf(len(messages), args), err)
		}
	}
	if len(messages) > 1 && !p.atomic {
		return cli.Usagef("can't use --expect or --unchanged with several separate messages: publish one message, " +
			"or add --atomic to store all of them as one transaction")
	}
	if len(messages) == 0 {
		return nil
	}

	if cmd.Flags().Changed("expect") {
		messages[0].ExpectedLastSeq = &p.expect
	}
	if cmd.Flags().Changed("since") {
		messages[0].Unchanged = &client.Unchanged{Filters: p.unchanged, Since: p.since}
	}

	result := pub.PublishAtomic(cmd.Context(), messages...)
	_ = pub.finish(cmd.Context()) // the result has any error
	ack, err := result.Wait(context.WithoutCancel(cmd.Context()))
	if failed, ok := errors.AsType[*client.ConditionError](err); ok {
		is := fmt.Sprintf("it is %d", failed.LastSeq)
		if failed.LastSeq == 0 {
			is = "the topic doesn't exist"
		}
		return fmt.Errorf("expected %d as the last seq of topic %s, but %s; nothing was stored",
			p.expect, messages[0].Topic, is)
	}
	if changed, ok := errors.AsType[*client.ChangedError](err); ok {
		return fmt.Errorf("the condition --unchanged failed, so nothing was stored: %s",
			message.WhyChanged(changed.Seq, changed.TooOld))
	}

	for i, m := range messages {
		if err == nil {
			err = p.print(cmd.OutOrStdout(), ack.Seq+uint64(i), ack.Duplicate, m.Topic)
		}
	}
	return p.withRetryHint(pub, err)
}

func (p *publishCmd) print(out io.Writer, seq uint64, duplicate bool, topic string) (err error) {
	switch {
	case p.json:
		err = cli.JSONEncoder(out).Encode(struct {
			Seq       uint64 `json:"seq"`
			Topic     string `json:"topic"`
			Duplicate bool   `json:"duplicate,omitempty"`
		}{seq, topic, duplicate})
	case !p.quiet:
		_, err = fmt.Fprintf(out, "%d\t%s\n", seq, topic)
	}
	return err
}
