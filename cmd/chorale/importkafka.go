package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"
	"chorale/cmd/internal/kcat"
	"chorale/cmd/internal/messagefile"
	"chorale/internal/human"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/tsv"

	"github.com/spf13/cobra"
)

// This file is "chorale import --kafka". kcat's output differs from run to run, so its hash can't identify it. Instead,
// each atomic batch ends with a checkpoint that says which offsets are stored, as in a mirror. Its condition is the seq
// of the previous checkpoint, so two imports can't both store the same records.

// An import stores its pending messages when they reach one of these limits.
const (
	kafkaBatchBytes    = 1 << 20
	kafkaBatchMessages = 4096
	kafkaBatchDelay    = time.Second // each batch leaves a checkpoint with all partitions, however few records it has
)

// kafkaImport is the state of one import from Kafka.
type kafkaImport struct {
	importRun
	client       *client.Client
	publisher    *publisher
	template     kcat.Template
	payloadLimit int
	cmd          *cobra.Command

	sources                       map[string]*kafkaSource // by Kafka topic
	pendingBytes, pendingMessages int                     // of all sources
	due                           <-chan time.Time        // when to store the pending messages, or nil
}

// kafkaSource is the state of one Kafka topic.
type kafkaSource struct {
	checkpointTopic string
	checkpointSeq   uint64
	progress        *kcat.Progress // includes the pending messages
	pending         []messagefile.Entry
	policyChecked   bool // this run has called keepLastCheckpoint
}

// kafkaLine has a record, a *tsv.LineError, or the error that has ended the input.
type kafkaLine struct {
	kcat.Record
	number uint64
	err    error
}

func (p *importCmd) runKafka(cmd *cobra.Command, c *client.Client, file string) error {
	k := kafkaImport{cmd: cmd, client: c, template: kcat.Template(p.kafka), sources: map[string]*kafkaSource{}}
	if p.sample || p.name != "" {
		return cli.Usagef("--sample and --name don't apply to --kafka: to store records once more, choose new --checkpoints")
	}
	if err := k.template.Check(); err != nil {
		return cli.Usagef("--kafka: %v", err)
	}
	if err := topic.CheckPublishable(p.checkpoints); err != nil {
		return cli.Usagef("--checkpoints: %v", err)
	}

	in := cmd.InOrStdin()
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return &cli.UsageError{Err: err}
		}
		defer f.Close()
		in = f
	}

	ctx, stop := context.WithCancel(cmd.Context())
	defer stop()
	status, err := admin.New(c).Status(ctx, "")
	if err != nil {
		return err
	}
	k.payloadLimit = cmp.Or(int(status.GetSettings().GetPayloadLimit()), message.MaxPayloadBytes)

	k.importRun = importRun{importCmd: p, unit: "line", bar: cli.NewProgress(cmd.ErrOrStderr(), 0, "messages")}
	k.publisher, err = newPublisher(cmd, c, client.PublisherOptions{GiveUpAfter: p.timeout, OnWait: k.onWait(cmd)})
	if err != nil {
		return err
	}
	defer k.publisher.Close(ctx)
	k.names = k.namesIn(cmd, c)
	defer k.names.Close(ctx)

	lines := make(chan kafkaLine, 16)
	go readKafkaLines(ctx, in, lines)

	begun := time.Now()
	err = k.storeLines(ctx, lines)
	k.bar.Close()

	// A kcat that fails prints nothing, and a shell ignores its exit code unless pipefail is set.
	if err == nil && k.stored+k.before+k.skipped == 0 {
		err = errors.New("the input is empty: check that kcat can reach Kafka, and that the Kafka topic has records")
	}
	return cmp.Or(err, k.checkReadAny(), k.report(cmd, time.Since(begun)))
}

// readKafkaLines sends the lines of a plain or compressed input, and then closes the channel.
func readKafkaLines(ctx context.Context, in io.Reader, out chan<- kafkaLine) {
	defer close(out)
	send := func(line kafkaLine) {
		select {
		case out <- line:
		case <-ctx.Done():
		}
	}

	text, err := tsv.Decompress(in)
	if err != nil {
		send(kafkaLine{err: err})
		return
	}
	defer text.Close()

	lines := bufio.NewScanner(text)
	lines.Buffer(make([]byte, 64<<10), messagefile.MaxLineBytes)
	number := uint64(0)
	for ctx.Err() == nil && lines.Scan() {
		number++
		if len(bytes.TrimSpace(lines.Bytes())) > 0 {
			record, err := kcat.Parse(lines.Bytes())
			send(kafkaLine{record, number, messagefile.Malformed(number, err)})
		}
	}
	if err := lines.Err(); err != nil {
		send(kafkaLine{err: fmt.Errorf("after line %d: %w", number, err)})
	}
}

// storeLines imports the lines up to the first one that it refuses.
func (k *kafkaImport) storeLines(ctx context.Context, lines <-chan kafkaLine) error {
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()

		case <-k.due:
			if err := k.flush(ctx); err != nil {
				return err
			}

		case line, open := <-lines:
			if !open {
				return cmp.Or(ctx.Err(), k.flush(ctx))
			}
			if err := k.storeLine(ctx, line); err != nil {
				return err
			}
			if k.due == nil {
				k.due = time.After(kafkaBatchDelay)
			}
		}
	}
}

// storeLine handles one line. If it refuses the line, it stores the earlier ones first.
func (k *kafkaImport) storeLine(ctx context.Context, line kafkaLine) error {
	if k.pendingMessages == kafkaBatchMessages || k.pendingBytes+len(line.Payload) > kafkaBatchBytes {
		if err := k.flush(ctx); err != nil {
			return err
		}
	}

	err := k.add(ctx, line)
	switch bad := errors.As(err, new(*tsv.LineError)); {
	case err == nil:
		return nil
	case bad && k.skipBad:
		k.skip(k.cmd, err)
		return nil
	case bad:
		err = fmt.Errorf("%w\nThe earlier lines are stored, and you can repeat the import. "+
			"Use --skip-bad to leave such lines out", err)
	}
	return cmp.Or(k.flush(ctx), err)
}

// add appends a line to the pending messages, unless it is stored already.
func (k *kafkaImport) add(ctx context.Context, line kafkaLine) error {
	if line.err != nil {
		return line.err
	}
	source, err := k.source(ctx, line.Topic)
	if err != nil {
		return err
	}

	switch stored, err := source.progress.Has(line.Record); {
	case errors.Is(err, kcat.ErrLeftOut):
		return messagefile.Malformed(line.number, fmt.Errorf("%w. To start over, delete the imported topics and %s",
			err, source.checkpointTopic))
	case errors.Is(err, kcat.ErrOutOfOrder):
		return messagefile.Malformed(line.number, fmt.Errorf("offset %d of partition %d would be out of order: %w. "+
			"To start over, delete the imported topics and %s", line.Offset, line.Partition, err, source.checkpointTopic))
	case err != nil:
		return fmt.Errorf("line %d: %w. If the Kafka topic %s was created again or is in another cluster, "+
			"choose new --checkpoints", line.number, err, line.Topic)
	case stored:
		k.before++
		k.bar.Add(1)
		return nil
	}

	e, err := k.entryOf(line)
	if err != nil {
		return messagefile.Malformed(line.number, err)
	}
	if err := k.respell(ctx, &e); err != nil {
		return err
	}
	k.missing += source.progress.Add(line.Record)
	source.pending = append(source.pending, e)
	k.pendingMessages++
	k.pendingBytes += len(e.Topic) + message.Draft{Headers: e.Headers, Payload: e.Payload}.EncodedBytes()
	return nil
}

// entryOf returns the message of a line. It checks the limits, because the cluster would refuse the whole atomic batch.
func (k *kafkaImport) entryOf(line kafkaLine) (e messagefile.Entry, err error) {
	e.Number = line.number
	if line.Time != kcat.NoTime {
		e.Time = messagefile.FormatTime(time.UnixMilli(line.Time))
	}
	e.Message, err = k.template.Message(line.Record)
	if err != nil {
		return e, err
	}
	e.Headers = headersWithTime(e)

	switch {
	case strings.HasPrefix(e.Topic, k.checkpoints+"/"):
		return e, fmt.Errorf("the topic %s is among the checkpoints, which store the Kafka offsets: "+
			"change the template of --kafka, or choose other --checkpoints", e.Topic)
	case len(e.Payload) > k.payloadLimit:
		return e, fmt.Errorf("the payload has %s, but the limit is %s: raise it with chorale settings set payload-limit",
			message.Size(len(e.Payload)), message.Size(k.payloadLimit))
	}
	return e, checkHeaderLimits(e.Headers)
}

// source returns the state of a Kafka topic. The first call for a topic reads its last checkpoint.
func (k *kafkaImport) source(ctx context.Context, name string) (*kafkaSource, error) {
	if s := k.sources[name]; s != nil {
		return s, nil
	}

	s := &kafkaSource{checkpointTopic: k.checkpoints + "/" + name, progress: kcat.NewProgress(k.template)}
	err := k.restore(ctx, s)
	if errors.Is(err, client.ErrDenied) {
		err = fmt.Errorf("%w\nIf this is the first run, choose --checkpoints that your token may use", err)
	}
	if err != nil {
		return nil, fmt.Errorf("can't use the topic %s for checkpoints: %w", s.checkpointTopic, err)
	}

	k.sources[name] = s
	return s, nil
}

// restore applies the last checkpoint of a source, if it has one.
func (k *kafkaImport) restore(ctx context.Context, s *kafkaSource) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(k.timeout, func() { cancel(client.ErrUnavailable) })
	defer silence.Stop()

	sub, err := k.client.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{s.checkpointTopic}, From: client.Latest(), Until: client.AtTip(),
		OnExpired: func(client.Gap) {}, OnWait: k.onWait(k.cmd),
	})
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	defer sub.Close()

	for d, err := range sub.Messages(ctx) {
		if err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
		if err := s.progress.Restore(d.Payload); err != nil {
			return err
		}
		s.checkpointSeq = d.Seq
		silence.Reset(k.timeout)
	}
	return nil
}

// flush stores all pending messages. After an error, the import must end. The next one learns from the checkpoints
// what was stored.
func (k *kafkaImport) flush(ctx context.Context) error {
	for _, s := range k.sources {
		if len(s.pending) == 0 {
			continue
		}
		if err := k.commit(ctx, s); err != nil {
			return fmt.Errorf("lines %d to %d: %w", s.pending[0].Number, s.pending[len(s.pending)-1].Number, err)
		}

		for _, e := range s.pending {
			k.countStored(len(e.Payload), e.Time != "")
		}
		s.pending = nil

		if !s.policyChecked {
			s.policyChecked = true
			k.keepLastCheckpoint(ctx, s.checkpointTopic)
		}
	}

	k.pendingBytes, k.pendingMessages = 0, 0
	k.due = nil
	return nil
}

// keepLastCheckpoint lets retention remove the older checkpoints in a topic. That takes the admin right, without which
// the import still works. So a failure is only a warning.
func (k *kafkaImport) keepLastCheckpoint(ctx context.Context, name string) {
	limited, cancel := context.WithTimeout(ctx, k.timeout)
	defer cancel()

	if err := keepLast(limited, admin.New(k.client), name); err != nil && ctx.Err() == nil {
		k.bar.Close()
		fmt.Fprintf(k.cmd.ErrOrStderr(), "chorale: warning: old checkpoints aren't removed: %v\n"+
			"Ask an administrator to run: chorale retention set --keep-last 1 %s\n", err, human.Argument(name))
	}
}

// keepLast gives a topic a policy that keeps only its last message. It changes nothing if the topic has its own policy,
// or if a wider one limits the number of its messages.
func keepLast(ctx context.Context, a *admin.Admin, name string) error {
	current, err := a.Retention(ctx)
	if err != nil {
		return err
	}

	// The cluster refuses the policy unless it repeats the lowest limits of the wider ones.
	policy := admin.RetentionPolicy{Filter: name, KeepLast: 1}
	for _, p := range current.Policies {
		switch {
		case !topic.Covers(p.Filter, name):
		case p.Filter == name || p.KeepLast > 0:
			return nil
		default:
			policy.MaxAge = lowerLimit(policy.MaxAge, p.MaxAge.AsDuration())
			policy.MaxBytes = lowerLimit(policy.MaxBytes, p.MaxBytes)
		}
	}

	_, err = a.SetRetention(ctx, policy)
	return err
}

// lowerLimit returns the stricter of two limits, of which 0 means none.
func lowerLimit[T time.Duration | uint64](a, b T) T { return cmp.Or(min(a, b), max(a, b)) }

// commit stores the pending messages of a source atomically with a checkpoint.
func (k *kafkaImport) commit(ctx context.Context, s *kafkaSource) error {
	checkpoint, err := s.progress.Checkpoint()
	if err != nil {
		return err
	}
	if len(checkpoint) > k.payloadLimit {
		return fmt.Errorf("the checkpoint has %s, but the limit is %s: raise it with chorale settings set payload-limit",
			message.Size(len(checkpoint)), message.Size(k.payloadLimit))
	}

	batch := make([]client.Message, 0, len(s.pending)+1)
	for _, e := range s.pending {
		batch = append(batch, e.Message)
	}
	batch = append(batch, client.Message{Topic: s.checkpointTopic, Payload: checkpoint, ExpectedLastSeq: &s.checkpointSeq})

	ack, err := k.publisher.PublishAtomic(ctx, batch...).Wait(ctx)
	switch conflict, failed := errors.AsType[*client.ConditionError](err); {
	case failed && conflict.LastSeq == 0:
		return fmt.Errorf("the checkpoints in %s have expired or were deleted, so a new run would store all input: "+
			"start kcat after the stored offsets, with -o",
			s.checkpointTopic)
	case failed:
		return fmt.Errorf("another import has written to %s: run only one at a time", s.checkpointTopic)
	case err != nil:
		return fmt.Errorf("%w\nYou can repeat the import: it continues after its last checkpoint", err)
	}

	s.checkpointSeq = ack.Seq + uint64(len(s.pending))
	return nil
}
