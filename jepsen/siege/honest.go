package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/procs"

	"golang.org/x/sync/errgroup"
)

const (
	publishEvery  = 10 * time.Millisecond
	newcomerEvery = 500 * time.Millisecond
	// Each client of the crowd recovers historyMessages.
	historyMessages, historyBytes = 100, 1 << 10
	// The slow subscriber pauses for slowPause after each message, until the attacks end.
	slowPause = 100 * time.Millisecond
	// finishWait is how long the honest clients may go on after the attacks.
	finishWait = 2 * time.Minute
)

// honest is the well-behaved tenant, which must be served during the attacks. It measures how long its clients wait:
//
//   - A publisher, a subscriber and a slow subscriber stay connected to each node.
//   - Newcomers keep opening new connections, which compete with those of the attackers.
//   - The crowd is many clients that connect and recover at the same moment.
//   - Errands are occasional tasks: new groups, sign-ins and erasures.
type honest struct {
	*fortress
	secret, operator string // the secrets of its own token and of the operator's

	acks, deliveries, newcomers, crowd waits
	groups, signIns, erasures          waits
	retries                            atomic.Int64 // of newcomers and errands
	arriving                           atomic.Int64 // clients of the crowd that haven't finished
}

// waits records how long something took. It is safe for concurrent use.
type waits struct {
	mu      sync.Mutex
	count   int
	longest time.Duration
}

func (w *waits) add(since time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.count++
	w.longest = max(w.longest, time.Since(since))
}

// newHonest creates the tenant and its history.
func newHonest(ctx context.Context, f *fortress) (h *honest, err error) {
	h = &honest{fortress: f}
	h.secret, err = f.token(ctx, "honest", "honest/**")
	if err != nil {
		return nil, err
	}
	h.operator, err = f.token(ctx, "operator", "**")
	if err != nil {
		return nil, err
	}

	p, err := f.root.Publisher(client.PublisherOptions{})
	if err != nil {
		return nil, err
	}
	for range historyMessages {
		p.Publish(ctx, client.Message{Topic: "honest/history", Payload: make([]byte, historyBytes)}) // the crowd counts them
	}
	return h, p.Close(ctx)
}

// run uses all nodes until attackCtx ends, and then waits until the readers have all messages.
func (h *honest) run(ctx, attackCtx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(attackCtx, func() { time.AfterFunc(finishWait, cancel) })()

	g, ctx := errgroup.WithContext(ctx)
	start := func(who string, f func() error) {
		g.Go(func() error {
			if err := f(); err != nil {
				return fmt.Errorf("the honest %s: %w", who, err)
			}
			return nil
		})
	}

	for i, n := range h.Nodes {
		name := liveTopic(n)
		next := h.Nodes[(i+1)%len(h.Nodes)]
		start("publisher at "+n.Name, func() error { return h.publish(ctx, attackCtx, n, name) })
		start("subscriber at "+next.Name, func() error { return h.follow(ctx, next, name, h.deliveries.add) })
		start("slow subscriber at "+n.Name, func() error {
			return h.follow(ctx, n, name, func(time.Time) { wait.Sleep(attackCtx, slowPause) })
		})
		start("newcomer at "+n.Name, func() error { return h.arrive(ctx, attackCtx, n) })
		start("group member at "+n.Name, func() error { return h.repeat(ctx, attackCtx, n, &h.groups, h.joinGroup) })
		start("operator at "+n.Name, func() error { return h.repeat(ctx, attackCtx, n, &h.signIns, h.signIn) })
	}
	start("erasure", func() error { return h.repeat(ctx, attackCtx, h.Nodes[0], &h.erasures, h.erase) })

	if wait.Sleep(attackCtx, *duration/3) {
		h.arriving.Store(int64(*crowdSize))
		for i := range *crowdSize {
			start("crowd", func() error {
				defer h.arriving.Add(-1)
				defer h.crowd.add(time.Now())
				return h.recover(ctx, h.Nodes[i%len(h.Nodes)])
			})
		}
	}
	return g.Wait()
}

// readAgain checks that each node has all live messages.
func (h *honest) readAgain(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, finishWait)
	defer cancel()
	for _, n := range h.Nodes {
		for _, origin := range h.Nodes {
			if err := h.follow(ctx, n, liveTopic(origin), func(time.Time) {}); err != nil {
				return fmt.Errorf("the honest reader of %s at %s: %w", liveTopic(origin), n.Name, err)
			}
		}
	}
	return nil
}

// liveTopic returns the topic of the publisher that uses a node.
func liveTopic(n *procs.Node) string { return "honest/live/" + n.Name }

// A live message has its number, the time at which it was published, and whether it is the last one.
const liveFormat = "%d %d %t"

func (h *honest) publish(ctx, attacking context.Context, n *procs.Node, name string) error {
	c, err := h.dial(h.secret, n)
	if err != nil {
		return err
	}
	defer c.Close()
	p, err := c.Publisher(client.PublisherOptions{})
	if err != nil {
		return err
	}

	for number, last := 0, false; !last; number++ {
		last = !wait.Sleep(attacking, publishEvery)
		start := time.Now()
		m := client.Message{Topic: name, Payload: fmt.Appendf(nil, liveFormat, number, start.UnixNano(), last)}
		if _, err := p.Publish(ctx, m).Wait(ctx); err != nil {
			return err
		}
		h.acks.add(start)
	}
	return p.Close(ctx)
}

// follow reads a publisher's messages up to its last one, and checks that none is missing or repeated.
func (h *honest) follow(ctx context.Context, n *procs.Node, name string, each func(published time.Time)) error {
	c, err := h.dial(h.secret, n)
	if err != nil {
		return err
	}
	defer c.Close()
	s, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{name}})
	if err != nil {
		return err
	}
	defer s.Close()

	for want, last := 0, false; !last; want++ {
		m, err := s.Next(ctx)
		if err != nil {
			return fmt.Errorf("message %d: %w", want, err)
		}

		var number int
		var published int64
		if _, err := fmt.Sscanf(string(m.Payload), liveFormat, &number, &published, &last); err != nil || number != want {
			return fmt.Errorf("got %q instead of message %d", m.Payload, want)
		}
		each(time.Unix(0, published))
	}
	return nil
}

// arrive keeps opening new connections to both APIs of a node. Like any client, it tries again if a connection breaks.
func (h *honest) arrive(ctx, attacking context.Context, n *procs.Node) error {
	for wait.Sleep(attacking, newcomerEvery) {
		done := h.timeNewcomer()
		if err := h.recover(ctx, n); err != nil {
			return err
		}
		done()

		done = h.timeNewcomer()
		err := h.persist(ctx, func() error {
			_, err := request(ctx, h.tls, h.secret, "POST", "https://"+n.HTTP+"/v1/messages/honest/web", "")
			return err
		})
		if err != nil {
			return err
		}
		done()
	}
	return nil
}

// timeNewcomer returns a function that records the wait. A newcomer that arrives together with the
// crowd is a part of it.
func (h *honest) timeNewcomer() (done func()) {
	start := time.Now()
	crowded := h.arriving.Load() > 0
	return func() {
		if crowded || h.arriving.Load() > 0 {
			h.crowd.add(start)
		} else {
			h.newcomers.add(start)
		}
	}
}

// recover reads the history with a new client.
func (h *honest) recover(ctx context.Context, n *procs.Node) error {
	c, err := h.dial(h.secret, n)
	if err != nil {
		return err
	}
	defer c.Close()
	s, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"honest/history"}, Until: client.AtTip()})
	if err != nil {
		return err
	}
	defer s.Close()

	for count := 0; ; count++ {
		if _, err := s.Next(ctx); err == io.EOF && count == historyMessages {
			return nil
		} else if err != nil {
			return fmt.Errorf("after %d of %d messages: %w", count, historyMessages, err)
		}
	}
}

// report prints the waits. It fails if one was too long, or if an errand never succeeded during the attacks.
func (h *honest) report() (failed error) {
	for _, w := range []struct {
		what string
		*waits
		limited bool
	}{
		{"acknowledgements", &h.acks, true},
		{"deliveries", &h.deliveries, true},
		{"newcomers", &h.newcomers, true},
		{"clients of the crowd", &h.crowd, false},
		{"new groups", &h.groups, false},
		{"sign-ins of the operator", &h.signIns, false},
		{"erasures", &h.erasures, false},
	} {
		fmt.Printf("honest tenant: %d %s, longest wait %v\n", w.count, w.what, w.longest.Round(time.Millisecond))
		if w.limited && w.longest > *maxWait {
			failed = errors.Join(failed, fmt.Errorf("%s waited for more than %v", w.what, *maxWait))
		}
		if w.count == 0 && w.waits != &h.crowd {
			failed = errors.Join(failed, fmt.Errorf("there were no %s during the attacks", w.what))
		}
	}

	fmt.Printf("honest tenant: %d requests had to be repeated\n", h.retries.Load())
	return failed
}
