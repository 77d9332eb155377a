package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"chorale/client"
	"chorale/client/mirror"
	"chorale/cmd/internal/cli"
	"chorale/internal/wait"

	"github.com/spf13/cobra"
)

const mirrorLong = `Run a mirror that "chorale mirrors create" has made. Like Kafka's MirrorMaker, it replicates
messages from a source cluster to a target cluster. It stores each message exactly once and in
order, and stores the messages of an atomic batch (a transaction) together. In the target, a
message gets a new sequence number and time, and the header chorale-origin has the original ones.
A mirror never copies a message back to a cluster that the message came from, so you can run
mirrors in both directions.

The mirror stores a checkpoint in the target's topic NAME, atomically with the copied messages.
So the next run continues exactly where this one has stopped, on any machine. Run one instance at
a time. If two instances run, only one of them can store messages, and the other exits.

A mirror never deletes anything in the target. If topics are deleted or erased in the source, it
only logs that, and counts it in a metric. To remove the copies too, repeat the deletion or the
erasure in the target.

` + mirrorEndsHelp + `

While a cluster is down, the mirror keeps retrying. It exits with 3 after these errors, which a
restart wouldn't fix:

  another instance has taken over
  the checkpoint is missing, or the source was replaced or restored: see docs/how-to/mirrors.md
  messages have expired before they were copied: run it again with --allow-gaps
  a copy would be invalid, as with too long a name: leave it out with --allow-omit
  an atomic batch is too large to be stored in one piece: divide it with --allow-split`

const mirrorExample = `  chorale mirrors run mirrors/shop --source prod --target staging --until-tip
  chorale mirrors run mirrors/17 --source 127.0.0.1:7070 --target centre`

// mirrorReportEvery is how often a mirror prints its progress, if it has made any.
const mirrorReportEvery = 10 * time.Second

// finalError is an error after which a restart doesn't help. The program then exits with 3, so that a supervisor can
// stop restarting it.
type finalError struct{ error }

func (e finalError) Unwrap() error { return e.error }

type mirrorCmd struct {
	ends        mirrorEnds
	name        string
	options     mirror.Options
	allowGaps   bool
	metricsAddr string
	json        bool
}

func newMirrorCmd() *cobra.Command {
	var m mirrorCmd
	cmd := &cobra.Command{
		Use: "run NAME", Short: "Copy subtrees from one cluster into another",
		Long: mirrorLong, Example: mirrorExample, Args: cobra.ExactArgs(1), RunE: m.run,
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	m.ends.addFlags(cmd)

	f := cmd.Flags()
	f.BoolVar(&m.options.UntilTip, "until-tip", false, "exit after copying the source's existing messages")
	f.BoolVar(&m.allowGaps, "allow-gaps", false, "warn and continue if messages expired before being copied")
	f.BoolVar(&m.options.AllowSplit, "allow-split", false, "warn and copy oversized atomic batches in parts")
	f.BoolVar(&m.options.AllowOmit, "allow-omit", false, "warn and leave out messages whose copy would be invalid")
	f.BoolVar(&m.options.Compress, "compress", false, "compress the messages on their way from the source")
	f.StringVar(&m.metricsAddr, "metrics-addr", "", "serve /metrics for Prometheus at this `host:port`")
	f.BoolVar(&m.json, "json", false, "print the progress as one JSON object per line")

	mirrors := &cobra.Command{
		Use: "mirrors", Short: "Copy subtrees into other clusters",
		SuggestFor: []string{"copy", "cp", "replicate"},
	}
	mirrors.AddCommand(newCreateMirrorCmd(), cmd)
	return mirrors
}

func (m *mirrorCmd) run(cmd *cobra.Command, args []string) error {
	m.name = args[0]

	source, target, err := m.ends.dial()
	if err != nil {
		return err
	}
	defer source.Close()
	defer target.Close()

	metrics := newMirrorMetrics(m.name)
	if m.metricsAddr != "" {
		stop, err := serveMetrics(metrics.registry, m.metricsAddr)
		if err != nil {
			return err
		}
		defer stop()
	}

	ctx := cmd.Context()
	errs := &lockedWriter{w: cmd.ErrOrStderr()}
	m.observe(errs, metrics)
	instance, err := mirror.Open(ctx, source, target, m.name, m.options)
	if errors.Is(err, client.ErrInvalid) {
		return &cli.UsageError{Err: err}
	}
	if err == nil {
		metrics.watch(instance)
		err = m.copy(ctx, instance, cmd.OutOrStdout(), errs)
	}

	if ctx.Err() != nil && errors.Is(err, context.Canceled) && !m.options.UntilTip {
		return nil // Ctrl-C is the normal end of a mirror that runs forever
	}
	return m.advise(err)
}

// observe sets the callbacks that print warnings and count them.
func (m *mirrorCmd) observe(errs io.Writer, metrics *mirrorMetrics) {
	onWait := func(cluster string) func(client.Wait) {
		return func(w client.Wait) {
			metrics.setWaiting(cluster, w.Err != nil)
			fmt.Fprintf(errs, "chorale: %s: %v\n", cluster, w)
		}
	}
	m.options.OnSourceWait, m.options.OnTargetWait = onWait("source"), onWait("target")

	m.options.OnWarning = func(w mirror.Warning) {
		if w.Kind != mirror.Deleted { // deletions are routine, and have their own metric
			metrics.warnings.WithLabelValues(string(w.Kind)).Inc()
		}
		fmt.Fprintf(errs, "chorale: warning: %s\n", w.Text)
	}

	printReplaced := printExpired(errs)
	m.options.OnReplaced = func(e client.Gap) {
		metrics.replaced.Inc()
		printReplaced(e)
	}
	if m.allowGaps {
		printGap := printExpired(errs)
		m.options.OnExpired = func(e client.Gap) {
			metrics.gaps.Inc()
			printGap(e)
		}
	}
}

// copy runs the mirror, and reports its progress.
func (m *mirrorCmd) copy(ctx context.Context, instance *mirror.Mirror, out, errs io.Writer) error {
	progress := errs
	if m.json {
		progress = out
	}
	m.print(progress, "started", instance)

	running, stop := context.WithCancel(ctx)
	var reporter sync.WaitGroup
	reporter.Go(func() {
		for last := instance.Status(); wait.Sleep(running, mirrorReportEvery); {
			now := instance.Status()
			moved := now.Messages+now.Deletions != last.Messages+last.Deletions
			lagging := !now.Oldest.IsZero()
			if moved || lagging {
				last = now
				m.print(progress, "progress", instance)
			}
		}
	})

	err := instance.Run(ctx)
	stop()
	reporter.Wait()
	if err == nil {
		m.print(out, "finished", instance)
	} else {
		m.print(out, "stopped", instance)
	}
	return err
}

// mirrorEvent is a line of the output with --json.
type mirrorEvent struct {
	Event      string  `json:"event"`
	Name       string  `json:"name"`
	Source     string  `json:"source"`
	Seq        uint64  `json:"seq"`
	SourceSeq  uint64  `json:"source_seq"`
	Messages   uint64  `json:"messages"`
	Bytes      uint64  `json:"bytes"`
	Skipped    uint64  `json:"skipped"`
	Omitted    uint64  `json:"omitted"`
	Deletions  uint64  `json:"deletions"`
	LagSeconds float64 `json:"lag_seconds"`
}

// print reports an event. It ignores errors, because a broken pipe is no reason to stop copying.
func (m *mirrorCmd) print(w io.Writer, event string, instance *mirror.Mirror) {
	s := instance.Status()
	if m.json {
		_ = cli.JSONEncoder(w).Encode(mirrorEvent{
			Event: event, Name: m.name, Source: s.Position.Cluster(), Seq: s.Position.Seq(), SourceSeq: s.SourceSeq,
			Messages: s.Messages, Bytes: s.Bytes, Skipped: s.Skipped, Omitted: s.Omitted, Deletions: s.Deletions,
			LagSeconds: mirrorLag(s).Seconds(),
		})
		return
	}
	if event == "started" {
		fmt.Fprintf(w, "started: copying from cluster %s after seq %d\n", s.Position.Cluster(), s.Position.Seq())
		return
	}

	text := fmt.Sprintf("%s: copied %s (%s) up to seq %d",
		event, cli.Plural(s.Messages, "message"), cli.Bytes(s.Bytes), s.Position.Seq())
	if s.Skipped > 0 {
		text += ", skipped " + cli.Count(s.Skipped)
	}
	if s.Omitted > 0 {
		text += ", left out " + cli.Count(s.Omitted)
	}
	if s.Deletions > 0 {
		text += ", didn't repeat " + cli.Plural(s.Deletions, "deletion")
	}
	if event == "progress" {
		text += ", lag " + roughly(mirrorLag(s))
	}
	fmt.Fprintln(w, text)
}

// mirrorLag returns the age of the oldest message that was read, but isn't stored yet.
func mirrorLag(s mirror.Status) time.Duration {
	if s.Oldest.IsZero() {
		return 0
	}
	return max(time.Since(s.Oldest), 0)
}

// advise says how to go on after an error, which may be nil.
func (m *mirrorCmd) advise(err error) error {
	is := func(kinds ...error) bool {
		return slices.ContainsFunc(kinds, func(kind error) bool { return errors.Is(err, kind) })
	}

	if gap, ok := errors.AsType[*client.GapError](err); ok {
		return finalError{fmt.Errorf("source: %v\nTo continue without these messages, add --allow-gaps", gap.Gap)}
	}
	switch {
	// A restored target has the checkpoint that matches its copies, so a restart helps. After a restore of the source,
	// the checkpoint's position belongs to another cluster, and stays unusable.
	case is(client.ErrOtherCluster) && is(mirror.ErrInTarget):
		return fmt.Errorf("%w\nCheck the addresses. If the target was restored, start the mirror again", err)
	case is(client.ErrOtherCluster, client.ErrOutOfRange):
		return finalError{fmt.Errorf("%w\nCheck the addresses. If the source was replaced or restored, "+
			"delete the topic %s in the target, and create the mirror again with --from", err, m.name)}
	case is(mirror.ErrTooLarge):
		return finalError{fmt.Errorf("%w\nTo copy them in several parts, add --allow-split", err)}
	case is(mirror.ErrInvalidCopy):
		return finalError{fmt.Errorf("%w\nTo continue without this message, add --allow-omit", err)}
	case is(mirror.ErrNoCheckpoint):
		return finalError{fmt.Errorf("%w\nUse chorale mirrors create. If the mirror has run before, add --from, "+
			"or it copies everything again: see docs/how-to/mirrors.md", err)}
	case is(client.ErrInvalid) && is(mirror.ErrInTarget):
		return fmt.Errorf("%w\nIf a payload is too large, raise the target's limit: chorale settings set payload-limit", err)
	case is(mirror.ErrTakenOver):
		return finalError{err}
	}
	return adviseOnMirrorTLS(err)
}

// lockedWriter lets several goroutines use a writer.
type lockedWriter struct {
	mu sync.Mutex
	w  io.Writer
}

func (l *lockedWriter) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(b)
}
