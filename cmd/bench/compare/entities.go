package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// The scenario entities uses each system as an event store. An order is a topic with a few events. Workers load random
// orders, and append to them on the condition that the order's version hasn't changed.

const (
	eventsPerOrder = 5
	openOrders     = 10_000 // the events of this many orders are interleaved
	orderWorkers   = 16
	newOrderEvery  = 5 * time.Millisecond // during all measurements
)

// orderStore is a system that keeps the events of orders.
type orderStore interface {
	// Fill starts the system in an empty directory, and stores orderEvents.
	Fill(ctx context.Context, dir string, orders int) error
	// Secure restarts the system with TLS and authentication.
	Secure(ctx context.Context, dir string) error
	LoadOrder(ctx context.Context, order int) (events [][]byte, version uint64, err error)
	LastEvent(ctx context.Context, order int) ([]byte, error)
	// Append stores events durably. It fails unless the order has the version.
	Append(ctx context.Context, order int, version uint64, events ...[]byte) error
	Stop()
}

// orderLoader is orderStore.LoadOrder, or another way to do the same.
type orderLoader func(ctx context.Context, order int) (events [][]byte, version uint64, err error)

func orderTopic(order int) string { return "shop/orders/" + strconv.Itoa(order) }

// orderEvent returns a payload.
func orderEvent(order, event int) []byte {
	reference := uint64(order*31+event+1) * 0x9e3779b97f4a7c15
	return fmt.Appendf(nil, `{"order":%d,"event":%d,"status":"accepted","reference":"%016x"}`, order, event, reference)
}

// orderEvents ranges over the orders and the numbers of their events, in the order of arrival.
func orderEvents(orders int) iter.Seq2[int, int] {
	return func(yield func(int, int) bool) {
		for first := 0; first < orders; first += openOrders {
			open := min(openOrders, orders-first)
			for i := range open * eventsPerOrder {
				if !yield(first+i%open, i/open) {
					return
				}
			}
		}
	}
}

// shop is one run of the scenario entities.
type shop struct {
	run
	store    orderStore
	orders   int
	placed   int   // new orders, which follow the others
	appended []int // for each order, how many events the benchmark has added
}

// entities measures small reads and conditional writes, while new orders arrive.
func (r run) entities(name, binary, dir string) error {
	s := shop{run: r, store: &postgresOrders{}}
	if name != "postgres" {
		s.store = &choraleOrders{chorale: chorale{binary: binary, single: name == "chorale-single"}}
	}
	s.orders = max(r.total/eventsPerOrder, orderWorkers)
	s.appended = make([]int, s.orders)

	ctx, cancel := context.WithTimeout(context.Background(), 3*scenarioTimeout)
	defer cancel()
	defer s.store.Stop()
	if err := s.store.Fill(ctx, dir, s.orders); err != nil {
		return err
	}

	if err := s.whileOrdersArrive(ctx, s.measureAll); err != nil {
		return err
	}

	if err := s.store.Secure(ctx, dir); err != nil {
		return err
	}
	s.add = func(what string, value float64) { r.add(withTLS+what, value) }
	return s.whileOrdersArrive(ctx, s.measureLoads)
}

func (s *shop) whileOrdersArrive(ctx context.Context, measure func(context.Context) error) error {
	var done atomic.Bool
	var publishing errgroup.Group
	publishing.Go(func() error { return s.placeOrders(ctx, &done) })
	err := measure(ctx)
	done.Store(true)
	return errors.Join(err, publishing.Wait())
}

// placeOrders adds orders that nobody reads, until done is set.
func (s *shop) placeOrders(ctx context.Context, done *atomic.Bool) error {
	began, tick := time.Now(), time.Tick(newOrderEvery)
	before := s.placed
	for ; !done.Load(); s.placed++ {
		order := s.orders + s.placed
		var events [][]byte
		for event := range eventsPerOrder {
			events = append(events, orderEvent(order, event))
		}
		if err := s.store.Append(ctx, order, 0, events...); err != nil {
			return err
		}
		<-tick
	}

	s.add("new orders meanwhile, per second", float64(s.placed-before)/time.Since(began).Seconds())
	return nil
}

// loading returns an operation for measure.
func (s *shop) loading(load orderLoader) func(context.Context, int) error {
	return func(ctx context.Context, order int) error {
		_, err := s.loadChecked(ctx, load, order)
		return err
	}
}

func (s *shop) measureLoads(ctx context.Context) error {
	return errors.Join(
		s.measure(ctx, "load, first pass", orderWorkers, s.loading(s.store.LoadOrder)),
		s.measure(ctx, "load", orderWorkers, s.loading(s.store.LoadOrder)),
	)
}

func (s *shop) measureAll(ctx context.Context) error {
	err := errors.Join(
		s.measureLoads(ctx),
		s.measure(ctx, "load with one worker", 1, s.loading(s.store.LoadOrder)),
		s.measure(ctx, "last message", orderWorkers, s.checkLast),
	)
	if c, ok := s.store.(*choraleOrders); ok && !c.single {
		err = errors.Join(err,
			s.measure(ctx, "load from a follower, first pass", orderWorkers, s.loading(c.loadFromFollower)),
			s.measure(ctx, "load from a follower", orderWorkers, s.loading(c.loadFromFollower)),
			s.measure(ctx, "load over HTTP", orderWorkers, s.loading(c.loadOverHTTP)),
		)
	}
	return errors.Join(err, s.measure(ctx, "load, then append", orderWorkers, s.loadAndAppend)) // it changes the orders
}

// measure repeats an operation on random orders. Each worker has its own orders, so a conflict is a failure.
func (s *shop) measure(ctx context.Context, label string, workers int, do func(context.Context, int) error) error {
	if !s.wants(label) {
		return nil
	}

	var group errgroup.Group
	took, began := newLatencies(), time.Now()
	for worker := range workers {
		group.Go(func() error {
			for now := time.Now(); now.Sub(began) < s.busy; now = time.Now() {
				order := rand.IntN(s.orders/workers)*workers + worker
				if err := do(ctx, order); err != nil {
					return fmt.Errorf("%s: order %d: %w", label, order, err)
				}
				took.add(time.Since(now))
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}

	s.add(label+": per second", float64(took.h.TotalCount())/time.Since(began).Seconds())
	s.add(label+": p50, ms", took.percentile(50))
	s.add(label+": p99, ms", took.percentile(99))
	return nil
}

// loadChecked loads an order, compares each event, and returns the version.
func (s *shop) loadChecked(ctx context.Context, load orderLoader, order int) (uint64, error) {
	events, version, err := load(ctx, order)
	if err != nil {
		return 0, err
	}

	if want := eventsPerOrder + s.appended[order]; len(events) != want {
		return 0, fmt.Errorf("got %d events, want %d", len(events), want)
	}
	for i, payload := range events {
		if err := checkEvent(order, i, payload); err != nil {
			return 0, err
		}
	}
	return version, nil
}

func (s *shop) checkLast(ctx context.Context, order int) error {
	payload, err := s.store.LastEvent(ctx, order)
	if err != nil {
		return err
	}
	return checkEvent(order, eventsPerOrder-1, payload)
}

func (s *shop) loadAndAppend(ctx context.Context, order int) error {
	version, err := s.loadChecked(ctx, s.store.LoadOrder, order)
	if err != nil {
		return err
	}

	event := orderEvent(order, eventsPerOrder+s.appended[order])
	s.appended[order]++
	return s.store.Append(ctx, order, version, event)
}

func checkEvent(order, event int, got []byte) error {
	if want := orderEvent(order, event); string(got) != string(want) {
		return fmt.Errorf("got %s, want %s", got, want)
	}
	return nil
}
