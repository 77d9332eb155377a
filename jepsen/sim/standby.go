package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/jepsen/history"
	"chorale/jepsen/sim/ledger"
)

// standbyClient is the client ID of the producer that standbys take over.
const standbyClient = 70

// standbys simulates a service whose instances take over one producer in turn, while the previous instance still
// publishes. Some instances start at a number that is already used.
//
// The cluster must fence the previous instance, and refuse a used number with other messages. c.found reports a
// finding, and c.sawIf only notes that a run has reached a situation.
func (c *cluster) standbys(ctx context.Context) {
	rng := c.rng("standbys", 0)
	var running sync.WaitGroup
	defer running.Wait()
	var newest atomic.Int64 // the instance that was opened last
	var last uint64
	for n := 1; ctx.Err() == nil; n++ {
		s := &standby{c: c, instance: n, newest: &newest, rng: c.rng("standby", n)}
		if last > 0 && rng.IntN(3) == 0 {
			s.first = 1 + rng.Uint64N(last)
		}
		if s.open(ctx) {
			last = s.inherited
			running.Go(func() { s.run(ctx) })
		}
		time.Sleep(time.Duration(rng.Int64N(int64(2 * time.Second))))
	}
}

// standby is one instance of the service.
type standby struct {
	c         *cluster
	instance  int
	newest    *atomic.Int64
	rng       *rand.Rand
	first     uint64 // the number of its first atomic batch; 0 to continue after the earlier instances
	inherited uint64 // the last number of the earlier instances
	client    *client.Client
	publisher *client.Publisher
}

// open takes over the producer. It returns false if ctx ends first.
func (s *standby) open(ctx context.Context) bool {
	var err error
	s.client = s.c.dial(s.rng)
	producer := client.ProducerID(ledger.ProducerOf(standbyClient))
	o := client.PublisherOptions{Producer: producer, FirstNumber: s.first, GiveUpAfter: time.Hour}
	s.publisher, err = s.client.Publisher(o)
	if err == nil {
		s.inherited, err = s.publisher.Open(ctx)
	}
	if err != nil {
		if ctx.Err() == nil {
			s.c.found("bad-publisher", "standby %d: %v", s.instance, err)
		}
		s.client.Close()
		return false
	}

	s.newest.Store(int64(s.instance))
	return true
}

// run publishes until the publisher or ctx ends.
func (s *standby) run(ctx context.Context) {
	var answered sync.WaitGroup
	var ended atomic.Bool
	defer answered.Wait()
	defer s.client.Close()

	if s.first == 0 {
		s.first = s.inherited + 1
	}
	for number := s.first; ctx.Err() == nil && !ended.Load(); number++ {
		atomicBatch := history.AtomicBatch{Client: standbyClient, Instance: s.instance, Number: number}
		o := s.c.drawFor(s.rng, atomicBatch, fmt.Sprintf("standby%d#%d", s.instance, number))
		// Look before sending: only a batch that is sent after the takeover must be fenced. It may then get no outcome, only
		// an error (Failed or Unknown).
		replaced := s.newest.Load() > int64(s.instance)
		attempt := s.c.rec.Invoke(o.index, "any")
		result := s.publisher.PublishAtomic(context.Background(), o.messages()...)
		answered.Go(func() {
			ack, err := result.Wait(context.Background())
			a := answer(ack, err)
			s.c.rec.Answer(attempt, a)
			s.c.learn(o, a)

			s.c.sawIf(errors.Is(err, client.ErrFenced), "an instance of a producer was fenced")
			s.c.sawIf(errors.Is(err, client.ErrNumberReused), "a reused number was refused")
			s.c.sawIf(a.Result == history.Forgotten, "an outcome was forgotten")

			final := errors.Is(err, client.ErrFenced) || errors.Is(err, client.ErrNumberReused)
			switch {
			case final:
				ended.Store(true)
			case errors.Is(err, client.ErrProducer):
				s.c.found("bad-answer", "standby %d, number %d: %v", s.instance, number, err)
			case replaced && a.Result != history.Failed && a.Result != history.Unknown:
				s.c.found("not-fenced", "standby %d sent number %d after its successor had taken over, and got %s",
					s.instance, number, a.Result)
			}
		})
		time.Sleep(time.Duration(s.rng.Int64N(4 * int64(s.c.plan.meanPause))))
	}
}
