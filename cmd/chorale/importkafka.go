package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"time"

	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/cmd/internal/kafka"
	"chorale/internal/topic"
	"chorale/internal/wait"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/spf13/cobra"
)

// This file is "chorale import --kafka".

// lagInterval is how often --follow prints its lag.
const lagInterval = time.Minute

var kafkaTopicName = regexp.MustCompile(`^[A-Za-z0-9._-]+$`)

type kafkaFlags struct {
	connection  kafka.Connection
	options     kafka.Options
	metricsAddr string
}

func (k *kafkaFlags) addTo(cmd *cobra.Command) {
	f, o, c := cmd.Flags(), &k.options, &k.connection
	f.StringSliceVar(&c.Brokers, "kafka", nil, "import Kafka topics from the `brokers` at host:port,...")
	f.StringVar(&o.Checkpoints, "checkpoints", "imports/kafka", "save Kafka's offsets below `topic`")
	f.BoolVar(&o.Follow, "follow", false, "keep importing new Kafka records")
	f.BoolVar(&o.AllowGaps, "allow-gaps", false, "accept missing Kafka records, or their unknown order")
	f.StringVar(&k.metricsAddr, "metrics-addr", "", "with --kafka, serve /metrics at this `host:port`")

	f.StringVar(&c.TLS.CA, "kafka-tls-ca", "", "use TLS, with the brokers' CA in `file`, or \"system\"")
	f.StringVar(&c.TLS.Cert, "kafka-tls-cert", "", "`file` with a client certificate for Kafka")
	f.StringVar(&c.TLS.Key, "kafka-tls-key", "", "`file` with the key of that certificate")
	f.StringVar(&c.SASL, "kafka-sasl", "", "SASL `mechanism`, such as plain or scram-sha-512")
	f.StringVar(&c.User, "kafka-user", "", "`name` for SASL")
	f.StringVar(&c.Password, "kafka-password", "", "`secret` for SASL ("+cli.EnvName("kafka-password")+" is safer)")
	f.StringVar(&c.PasswordFile, "kafka-password-file", "", "`file` with that secret")
	cli.CompleteFlag(cmd, "kafka-sasl", kafka.Mechanisms...)
}

// refuseKafkaFlags fails if an import of a file has a flag that it can't obey.
func refuseKafkaFlags(cmd *cobra.Command) error {
	for _, flag := range []string{"checkpoints", "follow"} {
		if cmd.Flags().Changed(flag) {
			return cli.Usagef("--%s only applies to an import from Kafka: add --kafka", flag)
		}
	}
	return nil
}

// kafkaOptions checks the flags and arguments of an import from Kafka.
func (p *importCmd) kafkaOptions(topics []string) (kafka.Options, error) {
	o := p.kafka.options
	o.Topics, o.Template, o.SkipBad, o.Timeout = topics, kafka.Template(p.template), p.skipBad, p.timeout

	if o.Template == "" || len(p.kafka.connection.Brokers) == 0 {
		return o, cli.Usagef("--kafka names the brokers, and needs a template in --topic, " +
			"as in: chorale import orders --kafka kafka:9092 --topic 'shop/orders/{key}'")
	}
	for _, name := range topics {
		if !kafkaTopicName.MatchString(name) {
			return o, cli.Usagef("%q isn't the name of a Kafka topic: separate several names with spaces", name)
		}
	}
	if p.name != "" {
		return o, cli.Usagef("--name doesn't apply to --kafka: to store records once more, choose new --checkpoints")
	}
	if err := o.Template.Check(); err != nil {
		return o, cli.Usagef("--topic: %v", err)
	}
	if err := topic.CheckPublishable(o.Checkpoints); err != nil {
		return o, cli.Usagef("--checkpoints: %v", err)
	}
	return o, nil
}

func (p *importCmd) runKafka(cmd *cobra.Command, c *client.Client, topics []string) error {
	o, err := p.kafkaOptions(topics)
	if err != nil {
		return err
	}
	brokers, err := p.kafka.connection.Client(p.timeout)
	if err != nil {
		return &cli.UsageError{Err: err}
	}
	defer brokers.Close()

	run := importRun{importCmd: p, bar: cli.NewProgress(cmd.ErrOrStderr(), 0, "messages")}
	cmd.SetErr(&lockedWriter{w: cmd.ErrOrStderr()})
	o.Publisher = client.PublisherOptions{
		GiveUpAfter: p.timeout, WaitForQuota: !cmd.Flags().Changed("timeout"), OnWait: run.onWait(cmd),
	}
	o.Notify = func(text string) {
		run.bar.Close()
		fmt.Fprintln(cmd.ErrOrStderr(), "chorale:", text)
	}
	caughtUp := false
	o.OnStatus = func(s kafka.Status) {
		switch {
		case s.Complete.IsZero():
			run.bar.SetOf(int64(s.Stored), int64(s.Stored)+s.Lag)
		case o.Follow && !caughtUp:
			caughtUp = true
			o.Notify(describeLag(s))
		}
	}

	begun := time.Now()
	im := kafka.New(brokers, c, o)
	if p.kafka.metricsAddr != "" {
		stop, err := serveMetrics(kafkaMetrics(im, begun), p.kafka.metricsAddr)
		if err != nil {
			return err
		}
		defer stop()
	}

	ctx, stop := context.WithCancel(cmd.Context())
	var printer sync.WaitGroup
	printer.Go(func() {
		for o.Follow && wait.Sleep(ctx, lagInterval) {
			o.Notify(describeLag(im.Status()))
		}
	})
	err = im.Run(ctx)
	stop()
	printer.Wait()
	run.bar.Close()

	if o.Follow && errors.Is(err, context.Canceled) { // that is how it is meant to end
		err = nil
	}
	s := im.Status()
	if err == nil && s.Stored+s.Skipped == 0 && !o.Follow {
		o.Notify("Kafka has no new records. The import continues after its checkpoints, " +
			"so to store records again, such as after a deletion, choose new --checkpoints")
	}
	run.stored, run.bytes, run.timesKept = s.Stored, s.Bytes, s.TimesKept
	run.skipped, run.respelled = s.Skipped, s.Respelled
	return cmp.Or(err, run.report(cmd, time.Since(begun)))
}

func describeLag(s kafka.Status) string {
	parts := []string{cli.Plural(s.Stored, "message") + " stored", "lag: " + cli.Plural(uint64(s.Lag), "offset")}
	if !s.Complete.IsZero() {
		parts = append(parts, "complete up to "+s.Complete.UTC().Format(time.RFC3339))
	}
	return strings.Join(parts, "; ")
}

func kafkaMetrics(im *kafka.Import, begun time.Time) *prometheus.Registry {
	registry := prometheus.NewRegistry()
	add := promauto.With(prometheus.WrapRegistererWithPrefix("chorale_import_", registry))

	add.NewCounterFunc(prometheus.CounterOpts{Name: "messages_total", Help: "Kafka records that are stored."},
		func() float64 { return float64(im.Status().Stored) })
	add.NewCounterFunc(prometheus.CounterOpts{Name: "skipped_total", Help: "Kafka records that --skip-bad has left out."},
		func() float64 { return float64(im.Status().Skipped) })
	add.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "lag_offsets", Help: "Offsets that Kafka had at the last contact, and that aren't stored yet.",
	}, func() float64 { return float64(im.Status().Lag) })
	add.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "lag_seconds", Help: "Time since the moment up to which the import is complete, or else since its start.",
	}, func() float64 { return time.Since(cmp.Or(im.Status().Complete, begun)).Seconds() })
	return registry
}
