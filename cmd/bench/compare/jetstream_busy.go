package main

import (
	"context"
	"errors"
	"strings"

	drill "chorale/cmd/bench/crowd"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// This file is NATS's side of the scenarios catch-up and fan-out. Thousands of filtered consumers on one stream would
// be unfair to JetStream, because each searches the stream for its next message. There are two ways to avoid that:
//
//   - js has a stream per subtree, so that consumers need no filter. Even a filter that matches everything can be slow:
//     https://github.com/nats-io/nats-server/issues/7852. The price is that the subtrees have no common order.
//   - js-republish has one stream, which passes what it has stored to plain subscribers. A maintainer recommends that
//     in place of consumers: https://github.com/nats-io/nats-server/issues/6046. But a slow client can miss messages.

// republished is the prefix of the subjects on which js-republish delivers.
const republished = "live."

// busyNATS is one NATS server. Without a stream, JetStream takes no part in a delivery.
type busyNATS struct {
	jetStream
	system string // nats, js or js-republish
	load   drill.Stream
}

// streamOfSubtree returns the name of the stream that js has for a subtree's filter.
func streamOfSubtree(filter string) string {
	return strings.ReplaceAll(strings.TrimSuffix(filter, "/**"), "/", "-")
}

func (b *busyNATS) Start(ctx context.Context, dir string) error {
	js, err := b.startSingle(ctx, dir)
	if err != nil {
		return err
	}
	defer js.Conn().Close()

	s := b.load
	switch b.system {
	case "js":
		for subtree := 0; subtree < s.Subtrees && err == nil; subtree++ {
			_, err = js.CreateStream(ctx, jetstream.StreamConfig{
				Name:         streamOfSubtree(s.Filter(subtree)),
				Subjects:     []string{subject(s.Filter(subtree))},
				Storage:      jetstream.FileStorage,
				MaxConsumers: 2 * s.Clients, // the default is 1,000, and an ordered consumer may replace itself
			})
		}
	case "js-republish":
		all := subject(s.Root + "/**")
		_, err = js.CreateStream(ctx, jetstream.StreamConfig{
			Name:              stream,
			Subjects:          []string{all},
			Storage:           jetstream.FileStorage,
			RePublish:         &jetstream.RePublish{Source: all, Destination: republished + all},
			AllowBatchPublish: true,
		})
	}
	return err
}

// Subscribe begins with the next message, because there are no earlier ones.
func (b *busyNATS) Subscribe(ctx context.Context, _ int, filter string, _ bool, receive func([]byte)) (func(), error) {
	// The default handler would print a line for each slow client. The share that was delivered shows them.
	conn, err := nats.Connect(b.urls[0], nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	if err != nil {
		return nil, err
	}

	handle := func(m *nats.Msg) { receive(m.Data) }
	switch b.system {
	case "nats":
		_, err = conn.Subscribe(subject(filter), handle)
	case "js-republish":
		_, err = conn.Subscribe(republished+subject(filter), handle)
	case "js": // an ordered consumer is in memory and needs no acknowledgements; pushing is faster for new messages
		var push nats.JetStreamContext
		if push, err = conn.JetStream(); err == nil {
			_, err = push.Subscribe("", handle, nats.OrderedConsumer(), nats.BindStream(streamOfSubtree(filter)))
		}
	}

	if err := errors.Join(err, conn.FlushWithContext(ctx)); err != nil {
		conn.Close()
		return nil, err
	}
	return conn.Close, nil
}

func newBusyNATSPublisher(address, system string) (publisher, error) {
	if system == "nats" {
		conn, err := nats.Connect(address)
		return corePublisher{conn}, err
	}

	// A batch belongs to one stream, so js can't use batches.
	j := jetStream{urls: []string{address}, batch: system == "js-republish"}
	return j.publisherAt(0)
}

// corePublisher publishes to core NATS, which acknowledges nothing.
type corePublisher struct{ conn *nats.Conn }

func (p corePublisher) Publish(topic string, payload []byte, _ func()) error {
	return p.conn.Publish(subject(topic), payload)
}

func (corePublisher) PublishAndWait(context.Context, string, []byte) error {
	return errors.ErrUnsupported
}

func (p corePublisher) Close() error {
	defer p.conn.Close()
	return p.conn.Flush()
}
