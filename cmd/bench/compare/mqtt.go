package main

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/devices"
	"chorale/node/mqtt/packet"

	"golang.org/x/sync/errgroup"
)

const (
	mqttPublishers = 100
	mqttPayload    = 128
	// mqttWarmUp is how long the publishers work before they are measured.
	mqttWarmUp = time.Second
)

// mqtt measures 100 MQTT publishers with QoS 1, which are spread over the nodes. All use 3.1.1, because NATS has no
// other version.
func (r *run) mqtt(ctx context.Context, dir string) error {
	addresses, err := r.broker.StartMQTT(ctx, dir)
	if err != nil {
		return err
	}

	var publishers []*mqttPublisher
	w := newWorkload(r.seed)
	for i := range mqttPublishers {
		conn, err := dialMQTT(ctx, addresses[i%len(addresses)], fmt.Sprint("publisher", i), true)
		if err != nil {
			return err
		}
		defer conn.Close()
		// Each publisher copies its payloads from another part of the shared random bytes.
		own := &workload{noise: w.noise, at: i * noiseBytes / mqttPublishers}
		publishers = append(publishers, &mqttPublisher{conn: conn, topic: fmt.Sprint("devices/", i), payloads: own})
	}

	if _, err := floodMQTT(publishers, 1, mqttWarmUp, newLatencies()); err != nil {
		return err
	}

	for _, window := range []int{1, 20} {
		if r.begin("MQTT, %d publishers, %d in flight", mqttPublishers, window) {
			if err := r.measureMQTT(publishers, window, func(int64) error { return nil }); err != nil {
				return fmt.Errorf("%s: %w", r.label, err)
			}
		}
	}

	if !r.begin("MQTT, %d publishers, 1 in flight, and a subscriber", mqttPublishers) {
		return nil
	}
	await, stop, err := subscribeMQTT(ctx, addresses[0])
	if err != nil {
		return err
	}
	defer stop()
	return r.measureMQTT(publishers, 1, await)
}

// measureMQTT measures one load. The time includes the call of await, which gets the number of messages.
func (r *run) measureMQTT(publishers []*mqttPublisher, window int, await func(messages int64) error) error {
	before, err := measure(r.broker)
	if err != nil {
		return err
	}

	begun, took := time.Now(), newLatencies()
	sent, err := floodMQTT(publishers, window, r.busy, took)
	if err != nil {
		return err
	}
	if err := await(sent); err != nil {
		return err
	}

	r.record("messages/s", float64(sent)/time.Since(begun).Seconds())
	r.recordLatencies(took)
	after, err := measure(r.broker)
	r.record("CPU s per million", (after.cpu-before.cpu)/float64(sent)*1e6)
	return err
}

// dialMQTT connects a client, and tries again while the node isn't ready. The connection fails when ctx expires.
func dialMQTT(ctx context.Context, address, id string, clean bool) (conn *devices.Conn, err error) {
	err = wait.Retry(ctx, 100*time.Millisecond, func() error {
		raw, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err == nil {
			conn, _, err = devices.Connect(ctx, raw, &packet.Connect{Version: packet.V311, ClientID: id, CleanStart: clean})
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("connect %s: %w", id, err)
	}
	deadline, _ := ctx.Deadline()
	return conn, conn.SetDeadline(deadline)
}

// mqttPublisher publishes to a topic of its own.
type mqttPublisher struct {
	conn     *devices.Conn
	topic    string
	payloads *workload
}

// floodMQTT lets all publishers work for a while, and returns the number of acknowledged messages.
func floodMQTT(publishers []*mqttPublisher, window int, duration time.Duration, took *latencies) (int64, error) {
	var g errgroup.Group
	var total atomic.Int64
	end := time.Now().Add(duration)
	for _, p := range publishers {
		g.Go(func() error {
			n, err := p.flood(window, end, took)
			total.Add(n)
			return err
		})
	}
	err := g.Wait()
	return total.Load(), err
}

// flood keeps that many messages in flight until the end, and then waits for their acknowledgements. Like a library, it
// reuses no packet ID while others are free. It sends the messages that are due with one write.
func (p *mqttPublisher) flood(window int, end time.Time, took *latencies) (acknowledged int64, _ error) {
	inFlight := map[uint16]time.Time{}
	for id := uint16(0); ; {
		var due []packet.Packet
		for now := time.Now(); len(inFlight) < window && now.Before(end); {
			id = max(id+1, 1) // MQTT forbids the ID 0
			m := &packet.Publish{QoS: 1, ID: id, Topic: p.topic, Payload: make([]byte, mqttPayload)}
			p.payloads.fill(m.Payload, now)
			due = append(due, m)
			inFlight[id] = now
		}

		if len(inFlight) == 0 {
			return acknowledged, nil
		}
		if len(due) > 0 {
			if err := p.conn.Send(due...); err != nil {
				return acknowledged, err
			}
		}

		// Wait for one acknowledgement, and take all others that have already arrived.
		for more := true; more; more = p.conn.Buffered() > 0 {
			ack, err := devices.Expect[*packet.Ack](p.conn)
			if err != nil {
				return acknowledged, err
			}
			sent, ok := inFlight[ack.ID]
			if !ok {
				return acknowledged, fmt.Errorf("no message is waiting for the %v with the ID %d", ack.Kind, ack.ID)
			}
			delete(inFlight, ack.ID)
			if acknowledged++; acknowledged%8 == 1 { // enough for percentiles
				took.add(time.Since(sent))
			}
		}
	}
}

// subscribeMQTT subscribes to all publishers with a persistent session and QoS 1. The function await waits until the
// subscriber has got a number of different messages.
func subscribeMQTT(ctx context.Context, address string) (await func(messages int64) error, stop func(), err error) {
	conn, err := dialMQTT(ctx, address, "subscriber", false)
	if err != nil {
		return nil, nil, err
	}
	err = conn.Send(&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: "devices/#", QoS: 1}}})
	if err == nil {
		_, err = devices.Expect[*packet.Suback](conn)
	}
	if err != nil {
		conn.Close()
		return nil, nil, fmt.Errorf("subscribe: %w", err)
	}

	var got atomic.Int64
	reading, end := context.WithCancelCause(ctx)
	go func() { end(receiveMQTT(conn, &got)) }()

	await = func(messages int64) error {
		if !wait.Until(reading, time.Millisecond, func() bool { return got.Load() >= messages }) {
			return fmt.Errorf("the subscriber got %d of %d messages: %w", got.Load(), messages, context.Cause(reading))
		}
		return nil
	}
	return await, func() { conn.Close() }, nil
}

// receiveMQTT acknowledges and counts messages until the connection ends. It doesn't count those that come again.
func receiveMQTT(conn *devices.Conn, got *atomic.Int64) error {
	var acks []packet.Packet
	seen := map[[24]byte]bool{} // the time, and enough random bytes
	for {
		m, err := devices.Expect[*packet.Publish](conn)
		if err != nil {
			return err
		}
		seen[[24]byte(m.Payload)] = true
		got.Store(int64(len(seen)))

		// While more messages are buffered, collect their acknowledgements for one write.
		if acks = append(acks, &packet.Ack{Kind: packet.TypePuback, ID: m.ID}); conn.Buffered() > 0 && len(acks) < 100 {
			continue
		}
		if err := conn.Send(acks...); err != nil {
			return err
		}
		acks = acks[:0]
	}
}
