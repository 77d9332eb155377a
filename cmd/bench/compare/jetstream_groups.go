package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/jetstreamext"
	"golang.org/x/sync/errgroup"
)

// This file is JetStream's side of the scenario groups, in which consumers work through a stored backlog. Each member
// has two goroutines: pull handles messages and collects them in steps, and acknowledge confirms each step.

const (
	// outputStream has the subjects out.>. As a stream of its own, it doesn't slow down the consumer of the inputs.
	outputStream = "outputs"
	partitions   = 4
	// pullMessages is how many messages a consumer requests ahead. It requests more when half of them have arrived.
	pullMessages = 10_000
	// stepMessages is how many messages are acknowledged together. A batch of outputs begins with a round trip, so steps
	// with outputs are larger.
	stepMessages, stepWithOutputs = 1000, 10_000
)

// PrepareGroups makes the stream put a partition's number into each subject. That is JetStream's way to divide subjects
// among consumers and keep their order.
func (j *jetStream) PrepareGroups(ctx context.Context) error {
	conn, js, err := j.connect(0)
	if err != nil {
		return err
	}
	defer conn.Close()

	s, err := js.Stream(ctx, stream)
	if err != nil {
		return err
	}
	config := s.CachedInfo().Config
	config.SubjectTransform = &jetstream.SubjectTransformConfig{
		Source:      "app.*.*",
		Destination: fmt.Sprintf("app.{{partition(%d,1,2)}}.{{wildcard(1)}}.{{wildcard(2)}}", partitions),
	}
	if _, err := js.UpdateStream(ctx, config); err != nil {
		return err
	}

	_, err = js.CreateStream(ctx, jetstream.StreamConfig{
		Name: outputStream, Subjects: []string{"out.>"}, Replicas: nodes, Storage: jetstream.FileStorage,
		AllowBatchPublish: true,
	})
	return err
}

// natsMembers is the clients of durable pull consumers.
type natsMembers struct {
	members []*natsMember
	conns   []*nats.Conn
}

// Join creates a consumer for each member, with cumulative acknowledgements. If the order doesn't matter, the members
// share one consumer instead. They must then acknowledge each message, or they would acknowledge each other's.
func (j *jetStream) Join(ctx context.Context, work job) (_ memberSet, err error) {
	// JetStream has no slots of which one member could own several.
	if work.slots != work.members {
		return nil, errors.ErrUnsupported
	}

	t := &natsMembers{}
	defer func() {
		if err != nil {
			t.Close()
		}
	}()

	for i := range work.members {
		config := jetstream.ConsumerConfig{
			Durable: work.name, Replicas: nodes, AckPolicy: jetstream.AckAllPolicy,
			MaxAckPending: -1, AckWait: scenarioTimeout,
		}
		if work.anyOrder {
			config.AckPolicy = jetstream.AckExplicitPolicy
		} else if work.members > 1 {
			config.Durable = fmt.Sprint(work.name, "-", i)
			config.FilterSubject = fmt.Sprintf("app.%d.>", i)
		}

		m := &natsMember{job: work}
		m.consumer, err = t.openConsumer(ctx, j, config)
		if err != nil {
			return nil, err
		}
		if work.transform != nil {
			leader, err := j.leader(ctx, outputStream)
			if err != nil {
				return nil, err
			}
			m.outputs, err = t.connect(j, leader)
			if err != nil {
				return nil, err
			}
		}
		t.members = append(t.members, m)
	}
	return t, nil
}

func (t *natsMembers) connect(j *jetStream, node int) (jetstream.JetStream, error) {
	conn, js, err := j.connect(node)
	if err == nil {
		t.conns = append(t.conns, conn)
	}
	return js, err
}

// openConsumer creates a consumer if necessary, and connects to the node that leads it.
func (t *natsMembers) openConsumer(
	ctx context.Context, j *jetStream, config jetstream.ConsumerConfig,
) (jetstream.Consumer, error) {
	js, err := t.connect(j, 0)
	if err != nil {
		return nil, err
	}
	c, err := js.CreateOrUpdateConsumer(ctx, stream, config)
	if err != nil {
		return nil, err
	}

	leader, err := leaderOf(c.CachedInfo().Cluster)
	if err != nil {
		return nil, err
	}
	if js, err = t.connect(j, leader); err != nil {
		return nil, err
	}
	return js.Consumer(ctx, stream, config.Durable)
}

func (t *natsMembers) Work(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, m := range t.members {
		steps := make(chan step, pullMessages)
		g.Go(func() error { return m.pull(ctx, steps) })
		g.Go(func() error { return acknowledge(ctx, steps) })
	}
	return g.Wait()
}

func (t *natsMembers) Check(ctx context.Context) error {
	for _, m := range t.members {
		info, err := m.consumer.Info(ctx)
		if err != nil {
			return err
		}
		if info.NumPending > 0 || info.NumAckPending > 0 || len(info.Cluster.Replicas) != nodes-1 {
			return fmt.Errorf("consumer %s has %d undelivered and %d unacknowledged messages, and %d followers",
				info.Name, info.NumPending, info.NumAckPending, len(info.Cluster.Replicas))
		}
	}
	return nil
}

func (t *natsMembers) Close() {
	for _, conn := range t.conns {
		conn.Close()
	}
}

// natsMember is one client of a consumer.
type natsMember struct {
	job
	consumer jetstream.Consumer
	outputs  jetstream.JetStream // nil if the job has none
}

// step is some messages that were handled. They can be acknowledged as soon as their outputs are stored.
type step struct {
	inputs  []jetstream.Msg            // with cumulative acknowledgements, only the last one
	outputs jetstreamext.FastPublisher // nil if there are none
	final   bool
}

// pull handles messages until the members have handled all. It doesn't wait until a step is acknowledged.
func (m *natsMember) pull(ctx context.Context, steps chan<- step) error {
	defer close(steps)
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	var current step
	handled, size := 0, stepMessages
	if m.transform != nil {
		size = stepWithOutputs
	}

	consuming, err := m.consumer.Consume(func(in jetstream.Msg) {
		if handled > 0 && handled%size == 0 { // only now, so that the final step isn't empty
			select {
			case steps <- current:
			case <-ctx.Done():
			}
			current = step{}
		}

		handled++
		if !m.anyOrder {
			current.inputs = current.inputs[:0]
		}
		current.inputs = append(current.inputs, in)

		if m.transform != nil {
			if err := m.publish(&current, in); err != nil {
				fail(err)
				return
			}
		}
		m.handle(in.Data())
	}, jetstream.PullMaxMessages(pullMessages))
	if err != nil {
		return err
	}

	select {
	case <-m.handled:
	case <-ctx.Done():
	}
	// The callback writes to current, so it must have ended before the final step is sent.
	closed := consuming.Closed()
	consuming.Stop()
	<-closed

	current.final = true
	select {
	case steps <- current:
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// publish adds the output of a message to the batch of a step. That takes less CPU time than PublishAsync.
func (m *natsMember) publish(s *step, in jetstream.Msg) (err error) {
	if s.outputs == nil {
		s.outputs, err = jetstreamext.NewFastPublisher(m.outputs, batchFlow)
		if err != nil {
			return err
		}
	}

	topic, payload, id := m.transform(in.Data())
	// JetStream drops a message whose ID it has seen recently. That is its way to store each output only once.
	header := nats.Header{jetstream.MsgIDHeader: {strconv.Itoa(int(id))}}
	_, err = s.outputs.AddMsg(&nats.Msg{Subject: subject(topic), Header: header, Data: payload})
	return err
}

// acknowledge acknowledges the inputs of each step after its outputs are stored. Only the last acknowledgement waits
// for an answer. The consumer's leader replicates acknowledgements in order, and answers after the commit.
func acknowledge(ctx context.Context, steps <-chan step) error {
	for s := range steps {
		if s.outputs != nil {
			if _, err := s.outputs.Close(ctx); err != nil {
				return err
			}
		}

		for i, in := range s.inputs {
			if s.final && i == len(s.inputs)-1 {
				return in.DoubleAck(ctx)
			}
			if err := in.Ack(); err != nil {
				return err
			}
		}
	}
	return nil
}
