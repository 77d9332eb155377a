package sim

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/service"
)

// startCalmCluster starts three nodes without faults. They run until the test ends.
func startCalmCluster(t *testing.T) (d *loadDrill, leader, follower *process) {
	c := newCluster(Options{Seed: 1, FailFast: true})
	c.plan = c.plan.forTarget()
	for _, m := range c.machines {
		m.start()
	}
	t.Cleanup(func() {
		c.shutDown()
		time.Sleep(2 * hangAfterExit)
	})

	d = &loadDrill{c: c}
	d.awaitLoads()
	time.Sleep(5 * time.Second) // for the first commands of the cluster

	i := c.leader(c.rng("leader", 0))
	return d, c.machines[i].process(), c.machines[(i+1)%nodes].process()
}

// roundTrip is so long that the network's random latency hardly counts.
const roundTrip = 40 * time.Millisecond

// medianTrips returns how many round trips a call takes, if some callers make it with random pauses.
func (c *cluster) medianTrips(callers int, call func()) float64 {
	const calls = 15 // of each caller
	times := make([]time.Duration, callers*calls)

	var running sync.WaitGroup
	for caller := range callers {
		running.Go(func() {
			rng := c.rng("caller", caller)
			for i := range calls {
				time.Sleep(upTo(rng, roundTrip))
				begin := time.Now()
				call()
				times[caller*calls+i] = time.Since(begin)
			}
		})
	}
	running.Wait()

	slices.Sort(times)
	return float64(times[len(times)/2]) / float64(roundTrip)
}

// TestRoundTrips pins how often calls cross the network between nodes, with the real transports and in virtual time.
func TestRoundTrips(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, leader, follower := startCalmCluster(t)
		c := d.c
		for i := range nodes {
			for j := range nodes {
				c.net.Slow(i, j, roundTrip/2)
			}
		}

		loadOn := func(p *process) func() {
			return func() {
				if _, ok := p.load(t.Context(), "quiet"); !ok {
					t.Errorf("a load on %s has failed", p.m.name)
				}
			}
		}

		before := leader.replica.Raft().Progress().Last
		loadOn(leader)()
		loadOn(follower)()
		if entries := leader.replica.Raft().Progress().Last - before; entries > 0 {
			t.Errorf("two loads have written %d entries", entries)
		}

		// On a live stream, a follower always lacks the newest messages, and entries are always pending.
		live, stop := context.WithCancel(t.Context())
		var publishers sync.WaitGroup
		publishers.Go(func() {
			for wait.Sleep(live, roundTrip/5) {
				publishers.Go(func() { d.append(leader) })
			}
		})
		defer publishers.Wait()
		defer stop()

		// A burst makes batches wait for the pending entry. That must end with the burst.
		for range 20 {
			publishers.Go(func() { d.append(leader) })
		}

		for _, x := range []struct {
			name    string
			callers int
			call    func()
			most    float64
		}{
			{"a publish at the leader", 1, func() { d.append(leader) }, 1.2},
			{"a load at the leader", 1, loadOn(leader), 1.2},
			{"a load at a follower", 1, loadOn(follower), 1.3},
			{"16 loads at a follower", 16, loadOn(follower), 2},
		} {
			if got := c.medianTrips(x.callers, x.call); got < 1 || got > x.most {
				t.Errorf("%s: %.2f round trips, want 1 to %.1f", x.name, got, x.most)
			}
		}
	})
}

// TestSubscribersLeaveANodeThatIsBehind slows a follower down. It never stops delivering, so its subscriptions are
// never idle.
func TestSubscribersLeaveANodeThatIsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, leader, follower := startCalmCluster(t)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		var background sync.WaitGroup
		defer background.Wait()
		defer cancel()

		background.Go(func() {
			for wait.Sleep(ctx, 50*time.Millisecond) {
				d.append(leader)
			}
		})

		// The follower applies one entry per 200 ms. Two goroutines take turns, so that one of them always waits for the
		// lock. With only one, the follower could apply its whole queue between two pauses, which takes no virtual time.
		for range 2 {
			background.Go(func() {
				for ctx.Err() == nil {
					follower.replica.Raft().Pause(func() { time.Sleep(100 * time.Millisecond) })
				}
			})
		}

		caller := must.Get(follower.service.Authenticate(ctx, service.Credentials{}, service.Subscribe))
		q := &api.SubscribeRequest{Filters: []string{drillTopic}}
		err := service.Subscribe.Do(ctx, caller, q, func(*api.Frame) error { return nil })

		refusal, ok := errors.AsType[*service.Error](err)
		if !ok || refusal.Kind != service.Unavailable || !strings.Contains(err.Error(), "behind the other nodes") {
			t.Errorf("got %v, want a refusal because the node is behind", err)
		}
	})
}
