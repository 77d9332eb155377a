package main

import (
	"context"
	"errors"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"chorale/cmd/bench/accounts"
	"chorale/jepsen/procs"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// This file is JetStream's side of the scenario crowd, in which many clients each recover one account at once.

// jetStreamArchive is one NATS server with one stream in files.
type jetStreamArchive struct {
	binary, address string
	server          *exec.Cmd
	conns           []*nats.Conn
}

func (j *jetStreamArchive) Start(ctx context.Context, dir string) error {
	ports, err := procs.FreePorts(1)
	if err != nil {
		return err
	}
	j.address = ports[0]
	host, port, _ := net.SplitHostPort(j.address)

	server := exec.Command(j.binary, "-js", "-sd", dir, "-a", host, "-p", port, "-l", filepath.Join(dir, "log"))
	if err := server.Start(); err != nil {
		return err
	}
	j.server = server

	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	return await(ctx, func(context.Context) error { // the server listens after it has opened its streams
		_, err := j.connect()
		return err
	})
}

func (j *jetStreamArchive) PID() int { return j.server.Process.Pid }

func (j *jetStreamArchive) connect() (jetstream.JetStream, error) {
	conn, err := nats.Connect(j.address)
	if err != nil {
		return nil, err
	}
	j.conns = append(j.conns, conn)
	return jetstream.New(conn)
}

// Stop kills the server, because it may be busy with consumers for a long time.
func (j *jetStreamArchive) Stop() {
	for _, conn := range j.conns {
		conn.Close()
	}
	if j.server != nil {
		_ = kill(j.server)
	}
	j.conns, j.server = nil, nil
}

func (j *jetStreamArchive) Load(ctx context.Context, s *accounts.Stream, messages span) (span, error) {
	defer shutDown(j.server) // writes the index of the stream
	js, err := j.connect()
	if err != nil {
		return messages, err
	}
	_, err = js.CreateStream(ctx, jetstream.StreamConfig{
		Name: stream, Subjects: []string{"bank.>"}, Storage: jetstream.FileStorage, AllowBatchPublish: true,
		FirstSeq: messages.after + 1,
	})

	p := &natsPublisher{conn: js.Conn(), js: js, inBatches: true}
	var topic string
	var payload []byte
	for seq := messages.after + 1; seq <= messages.last && err == nil; seq++ {
		topic, payload = s.Message(payload[:0], seq)
		err = p.Publish(topic, payload, nil)
	}
	return messages, errors.Join(err, p.Close())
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

// Connect returns a client with the cheapest kind of consumer: in memory, and without acknowledgements. An ordered
// consumer has the same settings, but it would start again whenever the busy server misses a heartbeat.
func (j *jetStreamArchive) Connect(context.Context) (recoverer, error) {
	js, err := j.connect()
	return func(ctx context.Context, check *accounts.Check) error {
		consumer, err := js.CreateConsumer(ctx, stream, jetstream.ConsumerConfig{
			FilterSubject: subject(check.Filter()), AckPolicy: jetstream.AckNonePolicy, MemoryStorage: true,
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
			if err := check.Next(meta.Sequence.Stream, strings.ReplaceAll(m.Subject(), ".", "/"), m.Data()); err != nil {
				return err
			}
		}
		return nil
	}, err
}
