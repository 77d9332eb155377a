package main

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// This file is JetStream's side of the scenario crowd, in which many clients each recover one account at once.

// jetStreamArchive is one NATS server with one stream in files.
type jetStreamArchive struct {
	server  jetStream
	clients []jetstream.JetStream
}

func (j *jetStreamArchive) Start(ctx context.Context, dir string) error {
	js, err := j.server.startSingle(ctx, dir)
	if err == nil {
		j.clients = append(j.clients, js)
	}
	return err
}

func (j *jetStreamArchive) PID() int { return j.server.PIDs()[0] }

func (j *jetStreamArchive) connect() (jetstream.JetStream, error) {
	_, js, err := j.server.connect(0)
	if err == nil {
		j.clients = append(j.clients, js)
	}
	return js, err
}

// Stop kills the server, because it may be busy with consumers for a long time.
func (j *jetStreamArchive) Stop() {
	for _, js := range j.clients {
		js.Conn().Close()
	}
	j.clients = nil
	j.server.Stop()
}

func (j *jetStreamArchive) Load(ctx context.Context, h history) error {
	defer shutDown(j.server.procs[0]) // writes the index of the stream
	js := j.clients[0]
	_, err := js.CreateStream(ctx, jetstream.StreamConfig{
		Name: stream, Subjects: []string{"bank.>"}, Storage: jetstream.FileStorage, AllowBatchPublish: true,
		FirstSeq: h.after + 1,
	})
	if err != nil {
		return err
	}
	return publishAll(&natsPublisher{conn: js.Conn(), js: js, inBatches: true}, h.message, h.span)
}

// Publisher waits only for the first acknowledgement, which shows that the stream takes the messages. A server that is
// busy with a crowd may not answer for minutes.
func (j *jetStreamArchive) Publisher(ctx context.Context) (func(string, []byte) error, error) {
	js, err := j.connect()
	accepted := false
	return func(topic string, payload []byte) error {
		if accepted {
			return js.Conn().Publish(subject(topic), payload)
		}

		ctx, cancel := context.WithTimeout(ctx, startTimeout)
		defer cancel()
		_, err := js.Publish(ctx, subject(topic), payload)
		accepted = err == nil
		return err
	}, err
}

// Client returns a client with the cheapest kind of consumer: in memory, and without acknowledgements. An ordered
// consumer has the same settings, but it would start again whenever the busy server misses a heartbeat.
func (j *jetStreamArchive) Client(_ context.Context, connecting bool) (reader, error) {
	if connecting {
		return nil, errors.ErrUnsupported
	}
	js, err := j.connect()
	return func(ctx context.Context, q query, receive receiver) error {
		consumer, err := js.CreateConsumer(ctx, stream, jetstream.ConsumerConfig{
			FilterSubject: subject(q.filters[0]), AckPolicy: jetstream.AckNonePolicy, MemoryStorage: true,
			InactiveThreshold: time.Hour,
		})
		if err != nil {
			return err
		}

		messages, err := consumer.Messages(jetstream.PullMaxMessages(10_000),
			jetstream.WithMessagesErrOnMissingHeartbeat(false))
		if err != nil {
			return err
		}
		defer messages.Stop()

		for range consumer.CachedInfo().NumPending {
			m, err := messages.Next(jetstream.NextContext(ctx))
			if err != nil {
				return err
			}
			meta, err := m.Metadata()
			if err != nil {
				return err
			}
			if err := receive(meta.Sequence.Stream, strings.ReplaceAll(m.Subject(), ".", "/"), m.Data()); err != nil {
				return err
			}
		}
		return nil
	}, err
}
