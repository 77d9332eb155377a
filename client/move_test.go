package client

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"

	"google.golang.org/grpc/codes"
)

// evensOutWithin is the time to learn of a node, to begin a search, and to get the frames that drive it.
const evensOutWithin = learnEvery + searchEveryMax + 15*time.Second

// audience is subscribers that report any wait, and any message that is missing, repeated or late.
type audience struct {
	*network
	size     int64
	received atomic.Int64
}

func (a *audience) add(t *testing.T, c *Client, subscriptions int) {
	onWait := func(w Wait) { t.Errorf("a subscriber was told: %v", w) }
	for range subscriptions {
		s := subscribe(t, c, SubscribeOptions{Filters: []string{"**"}, From: Tip(), OnWait: onWait})
		a.size++
		go func() {
			for _, err := s.Next(ctx); err == nil; _, err = s.Next(ctx) {
				a.received.Add(1)
			}
		}()
	}
}

// run publishes for a while.
func (a *audience) run(t *testing.T, d time.Duration) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(3 * time.Second) {
		a.cluster.store("a", "")
		synctest.Wait()
		if got := a.received.Swap(0); got != a.size {
			t.Fatalf("a message has arrived %d times at %d subscribers", got, a.size)
		}
	}
	synctest.Wait()
}

// serving returns the open subscriptions of each node.
func (w *network) serving() (counts [5]int64) {
	synctest.Wait()
	for i, n := range w.cluster.nodes {
		counts[i] = n.serving.Load()
	}
	return counts
}

// calls returns how many subscriptions were opened, and how often a status was asked for, since its last call.
func (w *network) calls() (opened, asked int64) {
	synctest.Wait()
	for _, n := range w.cluster.nodes {
		opened += n.opened.Swap(0)
		asked += n.asked.Swap(0)
	}
	return opened, asked
}

// hide takes the members after the first n off the list. The returned function lets them join as non-voters.
func (w *network) hide(n int) (join func()) {
	all := w.cluster.members
	w.cluster.members = all[:n]
	for _, m := range all[n:] {
		m.Voter = false
	}
	return func() {
		w.cluster.mu.Lock()
		defer w.cluster.mu.Unlock()
		w.cluster.members = all
	}
}

func TestSubscriptionsReturnAfterARollingRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &audience{network: newNetwork(t, 3, 0)}
		a.add(t, a.client(t, 3, Options{}), 40)
		before := a.serving()

		for _, n := range a.cluster.nodes {
			n.stop()
			a.run(t, time.Second)
			n.start()
			a.run(t, forgetFailureAfter)
		}
		if got := a.serving(); got == before {
			t.Fatalf("the restart has left the subscriptions at %v", got)
		}

		a.run(t, evensOutWithin)
		if got := a.serving(); got != before {
			t.Errorf("the nodes have %v subscriptions, and had %v", got, before)
		}
	})
}

// TestAddedNodeTakesItsShare: only that share moves, gradually, and each client is left with one connection.
func TestAddedNodeTakesItsShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &audience{network: newNetwork(t, 3, 0)}
		join := a.hide(2)
		for range 80 {
			a.add(t, a.client(t, 2, Options{}), 1)
		}
		if opened, asked := a.calls(); opened != a.size || asked != a.size {
			t.Errorf("%d clients have opened %d streams, and asked %d times for the members", a.size, opened, asked)
		}

		join()
		a.run(t, 2*time.Minute)
		early := a.serving()[2]
		a.run(t, evensOutWithin-2*time.Minute)

		share := a.serving()[2]
		if moves, _ := a.calls(); early == 0 || early == share || share > a.size*2/3 || moves != share {
			t.Errorf("the new node had %d and then %d subscriptions, after %d moves", early, share, moves)
		}
		if dials, open := a.totals(); int64(dials) != a.size+share || int64(open) != a.size {
			t.Errorf("%d clients have made %d connections for %d moves, and keep %d", a.size, dials, share, open)
		}
	})
}

// TestNewClientsUseAllMembers: they keep one connection for a subscription and their calls. The added
// node is slow to connect, as in a crowd.
func TestNewClientsUseAllMembers(t *testing.T) {
	for name, choice := range map[string]NodeChoice{"all": AllNodes, "given first": GivenFirst, "given only": GivenOnly} {
		inBubble(t, name, func(t *testing.T) {
			a := &audience{network: newNetwork(t, 3, 0)}
			a.hide(2)()
			a.queues["node2"] = 2 * connectGrace
			for range 40 {
				c := a.client(t, 2, Options{Nodes: choice})
				if _, err := statusOf(c, ""); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				a.add(t, c, 1)
			}

			got := a.serving()
			if _, open := a.totals(); int64(open) != a.size || (got[2] > 0) != (choice == AllNodes) {
				t.Errorf("the nodes have %v subscriptions on %d connections", got, open)
			}
		})
	}
}

// TestUselessMemberCostsNothing: it holds up neither open subscriptions nor new ones.
func TestUselessMemberCostsNothing(t *testing.T) {
	for _, trouble := range []string{"down", "silent", "frozen", "not ready", "at its quota"} {
		inBubble(t, trouble, func(t *testing.T) {
			a := &audience{network: newNetwork(t, 2, 0)}
			switch n := a.cluster.nodes[1]; trouble {
			case "down":
				n.stop()
			case "frozen":
				a.queues[n.name] = time.Hour
			case "not ready":
				n.cutOff.Store(true)
			case "at its quota":
				full := api.Error(codes.ResourceExhausted, api.ReasonQuota, "", map[string]string{api.RetryAfterKey: "1000"})
				n.onSubscribe = func(*api.SubscribeRequest) error { return full }
			}
			dial := func(ctx context.Context, address string) (net.Conn, error) {
				if trouble == "silent" && address == "node1" {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return a.connect(ctx, address)
			}

			join := a.hide(1)
			c := dialWith(t, dial, Options{}, "passthrough:///node0")
			a.add(t, c, 20)
			join()
			a.run(t, evensOutWithin)
			if opened, _ := a.calls(); opened != a.size {
				t.Errorf("%d subscriptions have opened %d streams", a.size, opened)
			}

			if trouble == "silent" {
				a.run(t, time.Minute)
				begin := time.Now()
				a.add(t, c, 20)
				if time.Since(begin) > 0 {
					t.Errorf("new subscriptions have waited for %v", time.Since(begin))
				}
			}
		})
	}
}

// TestFailedNodeGetsNewWorkAgain, even if the client has no subscription that searches for it.
func TestFailedNodeGetsNewWorkAgain(t *testing.T) {
	for name, failure := range map[string]*nodeError{"refused": {}, "hung": {timedOut: true}} {
		inBubble(t, name, func(t *testing.T) {
			s := set(t, 3)
			best := next(t, s)
			s.failed(best, failure)
			time.Sleep(forgetFailureAfter + backoffMax)

			if atOnce := next(t, s) == best; atOnce == failure.timedOut {
				t.Errorf("used without a probe: %v", atOnce)
			}
			synctest.Wait()
			if next(t, s) != best {
				t.Error("the node stays unused")
			}
		})
	}
}

// TestRouteVisitsAllNodes: a call that fails on two nodes gets to the third, although those work for other calls.
func TestRouteVisitsAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, r := set(t, 3), new(route)
		visits := map[*node]int{}
		for range 6 {
			n, _ := s.next(ctx, r)
			visits[n]++
		}
		for n, times := range visits {
			if times != 2 {
				t.Errorf("%s had %d of 6 attempts", n.address, times)
			}
		}
	})
}

// TestClientsShareNoRandomState: a simulation could not repeat a history that depends on such state.
func TestClientsShareNoRandomState(t *testing.T) {
	a, b := set(t, 20).ranked(0), set(t, 20).ranked(0)
	if slices.EqualFunc(a, b, func(a, b *node) bool { return a.address == b.address }) {
		t.Error("two clients rank the nodes with the same seed")
	}
}
