package bench

import (
	"cmp"
	"io"
	"time"

	"chorale/client"
	"chorale/cmd/bench/load"
	"chorale/cmd/internal/cli"
	"chorale/internal/topic"

	"github.com/spf13/cobra"
)

// This file has the flags and the help of "chorale bench publish", "subscribe" and "recover". Package load measures.

// finish removes the progress bar. It then prints the report, unless the benchmark has failed.
func finish(cmd *cobra.Command, bar *cli.Progress, r interface{ WriteTable(io.Writer) error }, err error) error {
	bar.Close()
	if err != nil {
		return err
	}
	asJSON, _ := cmd.Flags().GetBool("json") // every benchmark has this flag
	return cli.Report(cmd.OutOrStdout(), r, asJSON)
}

const publishLong = `Publish as fast as the cluster accepts messages, or at a fixed rate. Report the throughput and
the time from each publish to its acknowledgement.

The topics are spread over 100 subtrees, by default bench/00 to bench/99. The messages stay
in the cluster. To delete them, use "chorale retention set".`

type publishCmd struct {
	cli.Connection
	load.PublishOptions
	size cli.Size
}

func newPublishCmd() *cobra.Command {
	p := publishCmd{
		size:           128,
		PublishOptions: load.PublishOptions{Publishers: 1, For: 10 * time.Second, Topics: 1000, Topic: load.DefaultTopic},
	}
	cmd := &cobra.Command{
		Use:   "publish",
		Short: "Publish messages to a running cluster",
		Long:  publishLong,
		Example: `  chorale bench publish                             # 128-byte messages for 10 seconds
  chorale bench publish --size 1KiB --publishers 4
  chorale bench publish --sync                      # one message at a time
  chorale bench publish --rate 5000 --for 1m        # while "bench subscribe" runs elsewhere`,
		Args: cobra.NoArgs,
		RunE: p.Connected(p.run),
	}

	p.AddFlags(cmd)
	f := cmd.Flags()
	f.IntVar(&p.Publishers, "publishers", p.Publishers, "number of publishers")
	f.IntVar(&p.Messages, "messages", 0, "number of messages; with 0, --for sets the duration")
	f.Var(cli.PositiveDuration(&p.For), "for", "how long to publish")
	f.IntVar(&p.Rate, "rate", 0, "total messages per second; 0 means no limit")
	f.BoolVar(&p.Sync, "sync", false, "wait for each acknowledgement before the next message")
	f.Var(&p.size, "size", "payload size")
	f.IntVar(&p.Topics, "topics", p.Topics, "number of topics")
	f.StringVar(&p.Topic, "topic", p.Topic, "subtree to publish to")
	return cmd
}

func (p *publishCmd) run(cmd *cobra.Command, c *client.Client, _ []string) error {
	if p.Publishers < 1 || p.Topics < 1 || p.Topics > 1_000_000 || p.Messages < 0 || p.Rate < 0 {
		return cli.Usagef(
			"--publishers must be at least 1, --topics must be 1 to 1000000, and --messages and --rate must not be negative")
	}
	if err := topic.Validate(p.Topic); err != nil {
		return cli.Usagef("--topic: %w", err)
	}

	bar := cli.NewProgress(cmd.ErrOrStderr(), int64(p.Messages), "messages")
	p.Size = int(p.size)
	p.Progress = bar.Add
	r, err := load.Publish(cmd.Context(), c, p.PublishOptions)
	return cmp.Or(finish(cmd, bar, r, err), cutShort(cmd, p.Messages))
}

// cutShort returns an error if a benchmark with a number of messages was interrupted. Without such a number, Ctrl-C is
// a normal way to end the measurement.
func cutShort(cmd *cobra.Command, messages int) error {
	if messages == 0 {
		return nil
	}
	return cmd.Context().Err()
}

const subscribeLong = `Subscribe to live messages with many clients, and report how many messages arrive and how long
each takes from publish to delivery. Run "chorale bench publish" in another terminal. If the
publisher runs on another machine, the latencies are only accurate if both clocks agree.

Without a filter, all clients subscribe to bench/**, where "chorale bench publish" publishes.`

type subscribeCmd struct {
	cli.Connection
	load.SubscribeOptions
}

func newSubscribeCmd() *cobra.Command {
	s := subscribeCmd{SubscribeOptions: load.SubscribeOptions{Subscribers: 50, For: 10 * time.Second}}
	cmd := &cobra.Command{
		Use:     "subscribe [FILTER ...]",
		Short:   "Measure live delivery to many subscribers",
		Long:    subscribeLong,
		Example: "  chorale bench subscribe --subscribers 1000\n  chorale bench subscribe 'app/orders/**' --for 1m",
		Args:    cli.Filters(0),
		RunE:    s.Connected(s.run),
	}

	s.AddFlags(cmd)
	f := cmd.Flags()
	f.IntVar(&s.Subscribers, "subscribers", s.Subscribers, "number of subscribers, all with the same filters")
	f.IntVar(&s.Messages, "messages", 0, "stop early, at this many messages per subscriber")
	f.Var(cli.PositiveDuration(&s.For), "for", "how long to receive after the first message")
	return cmd
}

func (s *subscribeCmd) run(cmd *cobra.Command, c *client.Client, filters []string) error {
	if s.Subscribers < 1 || s.Messages < 0 {
		return cli.Usagef("--subscribers must be at least 1, and --messages must not be negative")
	}

	s.Filters = filters
	if len(filters) == 0 {
		s.Filters = []string{load.DefaultTopic + "/**"}
	}

	bar := cli.NewProgress(cmd.ErrOrStderr(), int64(s.Messages*s.Subscribers), "messages")
	s.Progress = bar.Add
	r, err := load.Subscribe(cmd.Context(), c, s.SubscribeOptions)
	return cmp.Or(finish(cmd, bar, r, err), cutShort(cmd, s.Messages))
}

const recoverLong = `Start many clients that catch up at the same time, as they would after a restart. Report how
long each client takes. Each client uses one of the filters. Without a filter, all clients read
the whole stream. This command only reads. For a drill on a live stream, see "chorale bench crowd".`

type recoverCmd struct {
	cli.Connection
	clients  int
	from     cli.From
	compress bool
}

func newRecoverCmd() *cobra.Command {
	r := recoverCmd{}
	cmd := &cobra.Command{
		Use:     "recover [FILTER ...]",
		Short:   "Measure many clients recovering at the same time",
		Long:    recoverLong,
		Example: "  chorale bench recover 'app/orders/**' --clients 100\n  chorale bench recover --from -1h",
		Args:    cli.Filters(0),
		RunE:    r.Connected(r.run),
	}

	r.AddFlags(cmd)
	f := cmd.Flags()
	f.IntVar(&r.clients, "clients", 32, "number of clients")
	f.Var(&r.from, "from", "where to start: first, SEQ, TIME or -AGE")
	f.BoolVar(&r.compress, "compress", false, "ask the nodes to compress the messages")
	return cmd
}

func (r *recoverCmd) run(cmd *cobra.Command, _ *client.Client, filters []string) error {
	if r.clients < 1 {
		return cli.Usagef("--clients must be at least 1")
	}
	if len(filters) == 0 {
		filters = []string{"**"}
	}

	bar := cli.NewProgress(cmd.ErrOrStderr(), 0, "messages")
	result, err := load.Recover(cmd.Context(), load.RecoverOptions{
		Clients: r.clients, Filters: filters, From: r.from.Start, Compress: r.compress, Dial: r.Dial, Progress: bar.Add,
	})
	return finish(cmd, bar, result, err)
}
