package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"chorale/cmd/bench/accounts"

	"golang.org/x/sync/errgroup"
)

// This file has the scenario publishers: many services publish single messages, and wait for each acknowledgement.
// Each has its own connection, with TLS and a secret. The links between the nodes have TLS too.

const (
	services    = 100
	steadyRate  = 1000 // messages per second, of all services together
	endOfEvents = "end"

	// eventFormat begins a payload. A trade and a closing brace follow.
	eventFormat = `{"service":%d,"number":%d,"type":"trade.executed","trade":`
)

// The labels of the loads.
const (
	inGoAtFullSpeed     = "publishers Go-full"
	inGoAtSteadyRate    = "publishers Go-steady"
	inPythonAtFullSpeed = "publishers Python-full"
)

// event is the part of a payload that the verification reads.
type event struct {
	Service int `json:"service"`
	Number  int `json:"number"` // counts the service's messages, from 0
}

// service is one of the publishers.
type service struct {
	publisher
	event // the next one

	trades  *accounts.Stream
	payload []byte
}

// send publishes about 150 bytes of JSON, and waits for the acknowledgement.
func (s *service) send(ctx context.Context, script *script) error {
	n := s.Number*services + s.Service
	s.payload = fmt.Appendf(s.payload[:0], eventFormat, s.Service, s.Number)
	_, s.payload = s.trades.Message(s.payload, uint64(n+1))
	s.payload = append(s.payload, '}')

	if err := s.PublishAndWait(ctx, topicNames[script.topic(n)], s.payload); err != nil {
		return err
	}
	s.Number++
	return nil
}

// publishers measures the services at full speed, and at steadyRate.
func (r *run) publishers(ctx context.Context) (err error) {
	trades := accounts.NewStream(1000)
	var all []*service
	for i := range services {
		p, errConnect := r.Publisher(ctx)
		if errConnect != nil {
			return errConnect
		}
		defer func() { err = errors.Join(err, p.Close()) }()
		all = append(all, &service{publisher: p, event: event{Service: i}, trades: trades})
	}

	if _, err := r.sendEvents(ctx, all, 0, r.eventsWarmUp()); err != nil {
		return fmt.Errorf("warm up: %w", err)
	}
	for _, load := range []struct {
		label string
		rate  int
	}{{inGoAtFullSpeed, 0}, {inGoAtSteadyRate, steadyRate}} {
		if !r.begin("%s", load.label) {
			continue
		}
		if err := r.measureEvents(ctx, all, load.rate); err != nil {
			return fmt.Errorf("%s: %w", r.label, err)
		}
	}

	var acknowledged []int
	for _, s := range all {
		acknowledged = append(acknowledged, s.Number)
	}
	if s, ok := r.system.(pythonSystem); ok && r.begin(inPythonAtFullSpeed) {
		inPython, err := r.measureEventsInPython(ctx, s, trades)
		if err != nil {
			return fmt.Errorf("%s: %w", r.label, err)
		}
		acknowledged = append(acknowledged, inPython...)
	}

	if err := all[0].PublishAndWait(ctx, topicNames[0], []byte(endOfEvents)); err != nil {
		return err
	}
	return r.verifyEvents(ctx, acknowledged)
}

func (r *run) eventsWarmUp() time.Duration { return r.busy / 2 }

func (r *run) measureEvents(ctx context.Context, all []*service, rate int) error {
	before, err := measure(r)
	if err != nil {
		return err
	}

	begun := time.Now()
	delays, err := r.sendEvents(ctx, all, rate, r.busy)
	took := time.Since(begun).Seconds()
	if err != nil {
		return err
	}

	after, err := measure(r)
	r.recordLatencies(delays)
	r.recordCosts(int(delays.h.TotalCount()), took, after.cpu-before.cpu, after.clientCPU-before.clientCPU)
	return err
}

// sendEvents returns the delays of the acknowledgements. The rate is for all services together, and 0 means full speed.
//
// At a fixed rate, each service has a fixed interval, and begins at a random moment. If a message is late because the
// previous one was slow, its delay counts from when it was due.
func (r *run) sendEvents(ctx context.Context, all []*service, rate int, duration time.Duration) (*latencies, error) {
	var interval time.Duration
	if rate > 0 {
		interval = time.Second * services / time.Duration(rate)
	}

	delays, random, begun := newLatencies(), rand.New(rand.NewPCG(seed, 0)), time.Now()
	g, ctx := errgroup.WithContext(ctx)
	for _, s := range all {
		due := begun.Add(time.Duration(random.Float64() * float64(interval)))
		g.Go(func() error {
			for ; due.Sub(begun) < duration && time.Since(begun) < duration; due = due.Add(interval) {
				since := due
				if early := time.Until(due); early > 0 || rate == 0 {
					time.Sleep(early)
					since = time.Now()
				}
				if err := s.send(ctx, r.script); err != nil {
					return err
				}
				delays.add(time.Since(since))
			}
			return nil
		})
	}
	return delays, g.Wait()
}

// verifyEvents reads the stream up to endOfEvents. It must have exactly the acknowledged messages of each service.
func (r *run) verifyEvents(ctx context.Context, acknowledged []int) error {
	check := eventCheck{acknowledged: acknowledged, stored: make([]int, len(acknowledged))}
	return r.readUntil(ctx, 0, "app/**", check.add)
}

// eventCheck counts the messages of each service, which must be in order.
type eventCheck struct{ acknowledged, stored []int }

func (c *eventCheck) add(payload []byte) (done bool, err error) {
	if string(payload) == endOfEvents {
		for i, want := range c.acknowledged {
			if c.stored[i] != want {
				return true, fmt.Errorf("service %d has %d stored messages, but %d acknowledged ones", i, c.stored[i], want)
			}
		}
		return true, nil
	}

	var e event
	if err := json.Unmarshal(payload, &e); err != nil {
		return false, err
	}
	if e.Service >= len(c.stored) || e.Number != c.stored[e.Service] {
		return false, fmt.Errorf("message %d of service %d is out of order", e.Number, e.Service)
	}
	c.stored[e.Service]++
	return false, nil
}
