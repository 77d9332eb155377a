package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"regexp"
	"strings"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/client/respell"
	"chorale/cmd/internal/cli"
	"chorale/internal/topic"
	"chorale/internal/tsv"

	"github.com/spf13/cobra"
)

// An import can be interrupted, and repeating it must not store a line twice. A progress file could disagree with the
// cluster. So the import derives its producer ID from the hash of the input, and numbers the messages from 1. The
// cluster remembers the last number of each producer: if that is 700, the next run begins with message 701.
//
// A message that the cluster refuses uses up its number too, so the next run would skip it and report success. To
// prevent that, the import leaves a mark: it uses a number of a second producer, the marker, which later runs check.

const importLong = `Publish the messages of a file that chorale export or chorale subscribe --json has written:
Parquet, or JSON lines that are plain or compressed with gzip or zstd. The messages keep their
order, topics, headers and payloads. They get new seqs and times, and keep their original time in
the header chorale-original-time. Chorale's own topics, such as the audit log, are left out.

Other programs can write such a file, too. Each line or row needs a topic and a payload:

  {"topic": "app/orders/7", "headers": [{"key": "type", "value": "paid"}], "payload": "hello"}

An import is idempotent: you can interrupt and repeat it, and each message is stored once, even
if you continue on another machine or compress the file differently. For this deduplication, the
cluster identifies the input by its hash, and remembers for each token how many of its messages
are stored. So continue with the same token. To store the same messages a second time on purpose,
choose a new --name. Input from stdin ("-") is read completely before the import starts.

If a line is malformed, nothing is imported. Use --skip-bad to leave such lines out. The import
still fails if all lines are malformed.

If a line would exceed the cluster's topic limit, the import stops before that line. Raise the
limit, and repeat the import. If a quota refuses lines, a repeated import doesn't try those lines
again: it stores the remaining ones, and then exits with an error. Publish the refused lines with
"chorale publish".

--kafka TEMPLATE migrates a Kafka topic. The command then reads the output of kcat -J, and stores
the records as they arrive. TEMPLATE gives the Chorale topic of each record, and can contain
{key}, {topic} and {partition}. A key becomes one level of the name, percent-encoded if
necessary. Headers, binary data and the order within each partition are kept. The import stops at
the first record that it can't store unchanged. An empty input is an error, because kcat may have
failed.

With --kafka, the command saves the Kafka offsets that it has imported in a checkpoint topic
below --checkpoints, so a second run stores only newer records. It gives that topic a retention
policy that keeps only the newest checkpoint (chorale retention set --keep-last 1). Make sure
that no other policy, such as an age limit for **, deletes the last checkpoint.

--sample makes test data from a sample stream. Each line has four columns, separated by tabs:

  unix seconds   topic   size in bytes   short payload

The command pads each payload with generated text to the size in column 3, but not beyond --cap.
It stores the lines up to the first malformed one.`

const importExample = `  chorale import orders.parquet
  chorale export 'config/**' | chorale import - --context staging
  kcat -C -b kafka:9092 -t orders -J -e -X auto.offset.reset=error |
    chorale import - --kafka 'shop/orders/{key}'
  chorale import --sample internal/tsv/testdata/forge.tsv.zst`

const defaultSampleCap = 1024

type importCmd struct {
	cli.Connection
	name    string
	sample  bool
	cap     cli.Size
	skipBad bool
	json    bool
	timeout time.Duration

	kafka       string // the template
	checkpoints string
}

func newImportCmd() *cobra.Command {
	p := importCmd{cap: defaultSampleCap, timeout: time.Minute}
	cmd := &cobra.Command{
		Use:     "import FILE|-",
		Short:   "Publish an export or a Kafka topic, with deduplication",
		Long:    importLong,
		Example: importExample,
		Args:    cobra.ExactArgs(1),
		RunE:    p.Connected(p.run),
	}

	p.AddFlags(cmd)
	f := cmd.Flags()
	f.StringVar(&p.name, "name", "", "use a new `name` to import the same input a second time")
	f.BoolVar(&p.sample, "sample", false, "make test data from a TSV file of times, topics and sizes")
	f.Var(&p.cap, "cap", "with --sample, pad payloads up to this size")
	f.StringVar(&p.kafka, "kafka", "", "import Kafka records from kcat -J; `template` names the topics")
	f.StringVar(&p.checkpoints, "checkpoints", "imports/kafka", "save --kafka's offsets below this `topic`")
	f.BoolVar(&p.skipBad, "skip-bad", false, "leave out malformed lines, and count them")
	f.BoolVar(&p.json, "json", false, "print what was stored as a JSON object")
	p.Connection.Timeout = &p.timeout
	f.Var(cli.PositiveDuration(&p.timeout), "timeout", "give up if no message is acknowledged for this long")
	return cmd
}

func (p *importCmd) run(cmd *cobra.Command, c *client.Client, args []string) error {
	if cmd.Flags().Changed("cap") && !p.sample {
		return cli.Usagef("--cap only applies to a sample stream: add --sample")
	}
	if cmd.Flags().Changed("kafka") {
		return p.runKafka(cmd, c, args[0])
	}
	if cmd.Flags().Changed("checkpoints") {
		return cli.Usagef("--checkpoints only applies to the output of kcat: add --kafka")
	}

	file, err := openText(cmd, args[0])
	if err != nil {
		return err
	}
	defer file.Close()

	source, err := p.entriesOf(file)
	if err != nil {
		return fmt.Errorf("%s: %w", args[0], err)
	}
	id, most, err := p.survey(cmd, file, source)
	if err != nil {
		return fmt.Errorf("%s: %w", args[0], err)
	}

	before, err := lastNumber(cmd.Context(), c, id)
	if err != nil {
		return err
	}
	fits, err := topicBudget(cmd.Context(), c, most)
	if err != nil {
		return err
	}

	lines := most.Topics
	run := importRun{importCmd: p, before: before, fits: fits, bar: cli.NewProgress(cmd.ErrOrStderr(), lines, "messages")}
	pub, err := newPublisher(cmd, c, client.PublisherOptions{
		Producer: id, FirstNumber: before + 1, GiveUpAfter: p.timeout, OnWait: run.onWait(cmd),
	})
	if err != nil {
		return err
	}

	run.names = run.namesIn(cmd, c)
	defer run.names.Close(cmd.Context())

	run.bar.Add(int(before))
	begun := time.Now()
	err = run.publish(cmd.Context(), pub, source)
	run.bar.Close()
	reported := run.report(cmd, time.Since(begun)) // after an error, too

	if run.refusedTopic != "" {
		return errors.Join(err, markIncomplete(cmd.Context(), c, id, run.refusedTopic, p.timeout))
	}
	if err != nil || before == 0 {
		return cmp.Or(err, run.checkReadAny(), reported)
	}

	marks, err := lastNumber(cmd.Context(), c, markerOf(id))
	if marks > 0 {
		err = errors.New("the import is incomplete: the cluster has refused lines of an earlier run. They are missing, " +
			"although the summary counts them as stored before. Use chorale publish for them")
	}
	return cmp.Or(err, reported)
}

// markerOf returns the producer that has used a number if the cluster has refused lines of an import.
func markerOf(id client.ProducerID) client.ProducerID {
	sum := sha256.Sum256(id[:])
	return client.ProducerID(sum[:])
}

// markIncomplete uses a number of the import's marker. The message has a condition that can't hold, so it isn't stored.
func markIncomplete(
	ctx context.Context, c *client.Client, id client.ProducerID, name string, limit time.Duration,
) error {
	pub, err := c.Publisher(client.PublisherOptions{Producer: markerOf(id), GiveUpAfter: limit})
	if err != nil {
		return err
	}
	defer pub.Close(ctx)

	_, err = pub.Publish(ctx, client.Message{Topic: name, ExpectedLastSeq: new(uint64(1 << 62))}).Wait(ctx)
	if errors.As(err, new(*client.ConditionError)) {
		return nil
	}
	return fmt.Errorf("couldn't record that lines were refused, so a repeated import may not report them as missing: %w",
		err)
}

// openText opens the named file. It copies "-" (stdin) or a pipe to a temporary file, because the input is read twice.
func openText(cmd *cobra.Command, name string) (*os.File, error) {
	in := cmd.InOrStdin()
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, &cli.UsageError{Err: err}
		}
		if _, err := f.Seek(0, io.SeekStart); err == nil {
			return f, nil
		}
		defer f.Close()
		in = f
	}

	f, err := os.CreateTemp("", "chorale-import-")
	if err != nil {
		return nil, err
	}
	_, err = io.Copy(f, cli.Interruptible(cmd.Context(), in))
	return f, errors.Join(err, os.Remove(f.Name()))
}

// fromStart returns a reader of the whole file.
func fromStart(f *os.File) io.Reader { return io.NewSectionReader(f, 0, math.MaxInt64) }

// entriesOf returns the messages of a file. Each loop over the result starts at the beginning.
func (p *importCmd) entriesOf(f *os.File) (entries, error) {
	if p.sample {
		return func(yield func(entry, error) bool) { sampleEntries(fromStart(f), int64(p.cap))(yield) }, nil
	}
	return exportEntries(f)
}

var errSampleStream = cli.Usagef("this is a sample stream, not an export: to generate messages from it, add --sample")

// exportEntries recognizes the format of an export. Each loop over the result starts at the beginning.
func exportEntries(f *os.File) (entries, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	text, err := tsv.Decompress(fromStart(f))
	if err != nil {
		return nil, err
	}
	defer text.Close()

	head, _ := io.ReadAll(io.LimitReader(text, 512)) // the loop reports a damaged file
	switch {
	case bytes.HasPrefix(head, []byte(parquetMagic)):
		return parquetEntries(f, info.Size()), nil
	case textOutput.Match(head):
		return nil, cli.Usagef("this is the text output of chorale subscribe, which has no headers: use chorale export")
	case kcatOutput.Match(head):
		return nil, cli.Usagef("this is the output of kcat: to import it, add --kafka with a template such as 'orders/{key}'")
	case sampleStream.Match(head):
		return nil, errSampleStream
	}
	return func(yield func(entry, error) bool) { jsonEntries(fromStart(f))(yield) }, nil
}

var (
	textOutput   = regexp.MustCompile(`^\d+\t\d{4}-\d\d-\d\dT`)
	kcatOutput   = regexp.MustCompile(`^\{"topic":"[^"]*","partition":`)
	sampleStream = regexp.MustCompile(`^\d+\t`)
)

// survey reads the file to the end, so that damage is found before anything is sent. It returns a producer ID
// derived from the hash of the text, and what the import would use of the topic limit if each message had a new topic.
func (p *importCmd) survey(
	cmd *cobra.Command, f *os.File, source entries,
) (id client.ProducerID, most topic.Usage, err error) {
	text, err := tsv.Decompress(fromStart(f))
	if err != nil {
		return id, most, err
	}
	defer text.Close()

	hash := sha256.New()
	if p.name != "" {
		fmt.Fprintf(hash, "%q", p.name)
	}
	if _, err := io.Copy(hash, cli.Interruptible(cmd.Context(), text)); err != nil {
		return id, most, err
	}
	copy(id[:], hash.Sum(nil))

	if p.sample {
		source = sampleEntries(fromStart(f), 0) // counting needs no payloads
	}
	bar := cli.NewProgress(cmd.ErrOrStderr(), 0, "checked")
	defer bar.Close()

	partitions := partitionSet{}
	for line, err := range source {
		switch malformed := errors.As(err, new(*tsv.LineError)); {
		case err == nil:
			most = most.With(line.Topic, partitions.add(line.Topic))
			bar.Add(1)
		case !malformed:
			return id, most, err
		case !p.skipBad && !p.sample: // a repaired file has another hash, so its first lines would be stored twice
			return id, most, fmt.Errorf("%w\nNothing was imported. Use --skip-bad to leave such lines out", err)
		}
		if err := cmd.Context().Err(); err != nil {
			return id, most, err
		}
	}
	return id, most, nil
}

// partitionSet holds the names of partitions.
type partitionSet map[string]bool

// add adds the partition of a topic, and reports whether it is new.
func (s partitionSet) add(name string) bool {
	partition := topic.Partition(name)
	if s[partition] {
		return false
	}
	s[strings.Clone(partition)] = true // the name may be a part of a long line
	return true
}

// topicUsage returns how much of its topic limit a cluster uses.
func topicUsage(s *api.GetStatusResponse) topic.Usage {
	return topic.Usage{Topics: int64(s.GetTopics()), NameBytes: int64(s.GetTopicNameBytes())}
}

// topicBudget returns a function that reports whether a topic fits within the topic limit. The function counts each
// new topic that it gets. The import must check the limit before it sends a line. Otherwise the cluster would refuse
// the line but still record its number, and the next run would skip that line.
func topicBudget(ctx context.Context, c *client.Client, most topic.Usage) (func(string) bool, error) {
	status, err := admin.New(c).Status(ctx, "")
	limit := int64(status.GetSettings().GetTopicLimit())
	used := topicUsage(status)
	atWorst := topic.Usage{Topics: used.Topics + most.Topics, NameBytes: used.NameBytes + most.NameBytes}
	if err != nil || limit == 0 || atWorst.Counted() <= limit {
		return func(string) bool { return true }, err
	}

	known, partitions := map[string]bool{}, partitionSet{}
	for t, err := range c.Topics(ctx) {
		if err != nil {
			return nil, err
		}
		known[t.Name] = true
		partitions.add(t.Name)
	}

	return func(name string) bool {
		if !known[name] {
			used = used.With(name, partitions.add(name))
			known[name] = used.Counted() <= limit
		}
		return known[name]
	}, nil
}

// importRun is the state of one import. Lines are numbered from 1, and malformed lines get no number.
type importRun struct {
	*importCmd
	bar    *cli.Progress
	fits   func(topic string) bool
	names  *respell.Names
	before uint64 // lines that earlier runs have stored

	skipped      uint64 // malformed lines
	reserved     uint64 // messages that stay in their cluster, such as those of the audit log
	timesDropped uint64 // messages whose headers have no room for the original time
	respelled    uint64 // topics that get their composed name
	missing      uint64 // Kafka offsets without a record, before the last imported one of their partition

	// Accessed only by callbacks, until the publisher is closed.
	stored, bytes uint64
	timesKept     uint64 // stored messages with an original time
	refusedTopic  string // of a line that the cluster has refused, although it has recorded the number
}

// onWait returns the function that tells the user why the publisher waits.
func (r *importRun) onWait(cmd *cobra.Command) func(client.Wait) {
	return func(w client.Wait) {
		r.bar.Close()
		cli.Waiting(cmd.ErrOrStderr())(w)
	}
}

func (r *importRun) namesIn(cmd *cobra.Command, c *client.Client) *respell.Names {
	return &respell.Names{Target: c, Options: client.PublisherOptions{
		GiveUpAfter: r.timeout, WaitForQuota: true, OnWait: r.onWait(cmd),
	}}
}

// respell gives a message the name that its topic can have in the cluster.
func (r *importRun) respell(ctx context.Context, e *entry) error {
	name, firstChange, err := r.names.InTarget(ctx, e.Topic)
	if err != nil {
		return fmt.Errorf("line %d: %w", e.number, err)
	}
	if firstChange {
		r.respelled++
	}
	e.Topic = name
	return nil
}

// checkReadAny fails if --skip-bad has left out every line. The input then probably has another format.
func (r *importRun) checkReadAny() error {
	if r.skipped > 0 && r.stored+r.before+r.reserved == 0 {
		return errors.New("no line could be imported: run the command without --skip-bad to see why")
	}
	return nil
}

func (r *importRun) countStored(payloadBytes int, hasTime bool) {
	r.stored++
	r.bytes += uint64(payloadBytes)
	if hasTime {
		r.timesKept++
	}
	r.bar.Add(1)
}

// publish sends the lines that aren't stored yet. It stops at the first error, and waits for the messages in flight.
func (r *importRun) publish(ctx context.Context, pub *publisher, source entries) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	err := r.send(ctx, stop, pub, source)
	closed := pub.finish(ctx)
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return cmp.Or(err, closed)
}

func (r *importRun) send(ctx context.Context, stop context.CancelCauseFunc, pub *publisher, source entries) error {
	number := uint64(0)
	for line, err := range source {
		if errors.As(err, new(*tsv.LineError)) {
			if !r.skipBad {
				return fmt.Errorf("%w\nUse --skip-bad to leave such lines out", err)
			}
			r.skipped++
			continue
		}
		if err != nil {
			return err
		}
		if topic.Builtin(line.Topic) { // such records make sense only in the cluster that wrote them
			r.reserved++
			continue
		}

		number++
		if number <= r.before {
			continue
		}
		if err := r.respell(ctx, &line); err != nil {
			return err
		}
		if !r.fits(line.Topic) {
			return fmt.Errorf("line %d: %w\nThen repeat the import: it continues with this line",
				line.number, client.ErrTooManyTopics)
		}

		// Every export must be importable, even if a message's headers are at their limit.
		hasTime := line.time != ""
		if headers := line.headersWithTime(); checkHeaderLimits(headers) == nil {
			line.Headers = headers
		} else {
			hasTime = false
			r.timesDropped++
		}

		// The callback uses these copies, so that it doesn't keep the payload.
		size := len(line.Payload)
		name := line.Topic
		place := line.number
		err = pub.PublishFunc(ctx, line.Message, func(_ client.Ack, err error) {
			// ErrTooManyTopics means that the topics or the limit have changed since topicBudget.
			if errors.Is(err, client.ErrTooManyTopics) || errors.Is(err, client.ErrStorageFull) {
				r.refusedTopic = name
				err = fmt.Errorf("%w\nRepeating the import skips this line and any later refused lines, "+
					"and counts them as stored. Use chorale publish for them", err)
			}
			if err != nil {
				stop(fmt.Errorf("line %d: %w", place, err))
				return
			}

			r.countStored(size, hasTime)
		})
		if err != nil {
			return fmt.Errorf("line %d: %w", line.number, err)
		}
	}
	return nil
}

func (r *importRun) report(cmd *cobra.Command, took time.Duration) error {
	if r.json {
		return cli.JSON(cmd.OutOrStdout(), struct {
			Stored       uint64  `json:"stored"`
			Bytes        uint64  `json:"bytes"`
			Seconds      float64 `json:"seconds"`
			Before       uint64  `json:"stored_before"`
			Skipped      uint64  `json:"skipped_lines"`
			Reserved     uint64  `json:"reserved_messages"`
			TimesKept    uint64  `json:"times_kept"`
			TimesDropped uint64  `json:"times_dropped"`
			Missing      uint64  `json:"missing_offsets,omitzero"`
			Respelled    uint64  `json:"respelled_topics,omitzero"`
		}{
			r.stored, r.bytes, took.Seconds(), r.before, r.skipped, r.reserved, r.timesKept, r.timesDropped, r.missing,
			r.respelled,
		})
	}

	text := cli.Plural(r.stored, "message") + " stored"
	if r.stored > 0 {
		text += fmt.Sprintf(" (%s) in %.1f s, %s messages/s",
			cli.Bytes(r.bytes), took.Seconds(), cli.Count(uint64(float64(r.stored)/took.Seconds())))
	}
	if r.before > 0 {
		text += fmt.Sprintf("; %s were stored before", cli.Count(r.before))
	}
	if r.skipped > 0 {
		text += fmt.Sprintf("; %s skipped", cli.Plural(r.skipped, "bad line"))
	}
	if r.reserved > 0 {
		text += fmt.Sprintf("; %s of reserved topics left out", cli.Plural(r.reserved, "message"))
	}

	if r.timesKept > 0 {
		text += fmt.Sprintf("\nMessages get the time of the import. The original time of %s is in the header %s.",
			cli.Plural(r.timesKept, "message"), originalTimeHeader)
	}
	if r.timesDropped > 0 {
		text += fmt.Sprintf("\nThe original time of %s wasn't kept, because the size limit for headers left "+
			"no room for it.", cli.Plural(r.timesDropped, "message"))
	}
	if r.respelled > 0 {
		text += fmt.Sprintf("\nThe import has changed the name of %s to Unicode's composed form (NFC), which looks the "+
			"same. New topics must have that form.", cli.Plural(r.respelled, "topic"))
	}
	if r.missing > 0 {
		text += fmt.Sprintf("\nThe import has no record for %s. That is normal with compaction, transactions or "+
			"skipped lines. Otherwise Kafka has removed records, or kcat has left them out.", cli.Plural(r.missing, "offset"))
	}
	_, err := fmt.Fprintln(cmd.ErrOrStderr(), text)
	return err
}

// lastNumber returns the number of the last message that the cluster has processed for a producer, or 0.
func lastNumber(ctx context.Context, c *client.Client, id client.ProducerID) (uint64, error) {
	r, err := api.NewStreamClient(c.Conn()).GetProducer(ctx, &api.GetProducerRequest{ProducerId: id[:]})
	return r.GetLastNumber(), err
}
