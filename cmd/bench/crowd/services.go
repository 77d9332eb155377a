package crowd

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"chorale/internal/wait"
)

// This file has the crowd of services: clients that recover large parts of a history, each at the speed of an
// application. They load a server differently from fast clients, because all their reads are open at the same time.
//
// A service sleeps instead of working, as if it had its own machine. So an ideal server keeps all services busy, and
// the result is the share of the time in which they wait for messages.

// chunkTime is how much work a service collects before it sleeps, since timers are too coarse for single messages.
const chunkTime = 50 * time.Millisecond

// Services describes a crowd of services.
type Services struct {
	Clients  int
	Subtrees int           // each service reads one of so many subtrees; see History.Subtrees
	Speed    int           // messages per second that the average service can handle
	For      time.Duration // how long the services work, unless they reach the end of the history

	History *History
	// Seqs has the seqs of the messages in the history's first topic. These messages are the possible starting points,
	// because their numbers are known: 0, History.Topics, 2 * History.Topics, and so on.
	Seqs []uint64
}

// startOf returns the index in Seqs at which a service starts. The services start at different points, or a cache
// would serve all of them from the reads of one. The last third of the history is left for them to read on.
func (c *Services) startOf(service int) int {
	spread := c.History.Messages / c.History.Topics * 2 / 3
	return service * spread / c.Clients
}

// LastStart returns the highest seq at which a service starts.
func (c *Services) LastStart() uint64 { return c.Seqs[c.startOf(c.Clients-1)] }

// Run starts all services at once, and returns when they have ended. It calls read for each service, in a goroutine of
// its own. That function must connect, and pass messages to Service.Receive until the service is done.
func (c *Services) Run(ctx context.Context, read func(context.Context, *Service) error) *Report {
	services := c.newServices(ctx)
	failures := make([]error, len(services))

	var running sync.WaitGroup
	begun := time.Now()
	for i, s := range services {
		s.begun = begun
		running.Go(func() { failures[i] = read(ctx, s) })
	}
	running.Wait()

	report := &Report{Clients: len(services)}
	for i, s := range services {
		report.Messages += s.received
		report.HTTPRetries += s.retries
		if err := s.failure(failures[i]); err != nil {
			report.addError(fmt.Sprintf("client %d (%s): %v", i, s.part.Filter, err))
		}
	}
	if report.Errors == 0 {
		report.Services = summarize(services)
	}
	return report
}

// newServices gives the services speeds from 0.5 to 1.5 times the average. The speeds are shuffled, so that they don't
// depend on the starting points.
func (c *Services) newServices(ctx context.Context) []*Service {
	parts := c.History.Subtrees(c.Subtrees)
	ranks := rand.New(rand.NewPCG(1, 2)).Perm(c.Clients)

	services := make([]*Service, c.Clients)
	for i := range services {
		start, subtree := c.startOf(i), i%c.Subtrees
		factor := 0.5 + (float64(ranks[i])+0.5)/float64(c.Clients)
		services[i] = &Service{
			Subtree: subtree,
			After:   c.Seqs[start] - 1,
			ctx:     ctx,
			index:   i,
			part:    parts[subtree],
			skipped: start * c.History.Topics / c.Subtrees,
			speed:   factor * float64(c.Speed),
			limit:   c.For,
		}
	}
	return services
}

// Service is one client of a crowd of services. It checks each message, and takes them no faster than its speed.
type Service struct {
	// The service reads the messages of this subtree that follow this seq.
	Subtree int
	After   uint64

	ctx     context.Context // interrupts the sleep
	index   int
	part    Part
	skipped int     // messages of the part before the starting point
	speed   float64 // messages per second

	received int // and correct
	chunk    int // received, but not handled yet
	retries  int
	want     []byte

	// These times count from begun.
	begun        time.Time
	limit        time.Duration
	firstMessage time.Duration
	busyUntil    time.Duration // when the work on the last chunk ends

	worked time.Duration // in total, before the limit
}

// Follow reads the service's messages from Chorale.
func (s *Service) Follow(ctx context.Context, t Transport) (err error) {
	s.retries, err = t.follow(ctx, s.index, s)
	return err
}

// Receive checks the next message. It sleeps if the service has enough work.
func (s *Service) Receive(seq uint64, topic string, payload []byte) error {
	var wantTopic string
	wantTopic, s.want = s.part.Message(s.skipped+s.received, s.want[:0])
	if topic != wantTopic || !bytes.Equal(payload, s.want) {
		return wrongMessage(seq, topic, payload, wantTopic, s.want)
	}

	if s.received == 0 {
		s.firstMessage = time.Since(s.begun)
	}
	s.received++
	s.chunk++

	chunkIsFull := float64(s.chunk) >= s.speed*chunkTime.Seconds()
	if chunkIsFull || s.atEnd() {
		return s.handleChunk()
	}
	return nil
}

// handleChunk schedules the work on the chunk, and sleeps until that work begins. So the service receives the next
// chunk while it works on this one. If it slept until the end of the work, each late timer would count as waiting.
func (s *Service) handleChunk() error {
	start := max(time.Since(s.begun), s.busyUntil)
	s.busyUntil = start + time.Duration(float64(s.chunk)/s.speed*float64(time.Second))
	s.worked += min(s.busyUntil, s.limit) - min(start, s.limit)
	s.chunk = 0

	if !wait.Sleep(s.ctx, start-time.Since(s.begun)) {
		return context.Cause(s.ctx)
	}
	return nil
}

// Done reports whether the service needs no more messages. A service that is waiting when its time is over stays until
// its chunk is full. So each service has a first message, however late.
func (s *Service) Done() bool { return s.busyUntil >= s.limit || s.atEnd() }

func (s *Service) atEnd() bool { return s.skipped+s.received == s.part.Messages }

func (s *Service) subscription() (filters []string, after uint64) {
	return []string{s.part.Filter}, s.After
}

// caughtUp always fails, because a service that has got the last message is done before the node's notice.
func (s *Service) caughtUp() error { return s.missingMessages() }

func (s *Service) missingMessages() error {
	return fmt.Errorf("the history ended after only %d of %d messages", s.received, s.part.Messages-s.skipped)
}

// failure returns why a service has failed, given the result of its read. It returns nil if the service has succeeded.
func (s *Service) failure(err error) error {
	switch {
	case err != nil && s.ctx.Err() != nil:
		return fmt.Errorf("%w, with %d messages", context.Cause(s.ctx), s.received)
	case err == nil && !s.Done():
		return s.missingMessages()
	}
	return err
}

// summarize returns the figures of services that are all done.
func summarize(services []*Service) *ServicesReport {
	r := &ServicesReport{}
	var waiting, firstMessages []float64
	for _, s := range services {
		elapsed := min(s.busyUntil, s.limit)
		waiting = append(waiting, 100*(1-s.worked.Seconds()/elapsed.Seconds()))
		firstMessages = append(firstMessages, s.firstMessage.Seconds())

		r.Seconds = max(r.Seconds, elapsed.Seconds())
		r.Handled += int(s.worked.Seconds()*s.speed + 0.5)
		r.Demand += s.speed
		if s.atEnd() {
			r.ReachedEnd++
		}
	}

	r.Rate = float64(r.Handled) / r.Seconds
	r.MedianWaiting, r.MostWaiting = medianAndMax(waiting)
	r.MedianFirstMessage, r.LastFirstMessage = medianAndMax(firstMessages)
	return r
}

func medianAndMax(values []float64) (median, most float64) {
	slices.Sort(values)
	return values[len(values)/2], values[len(values)-1]
}
