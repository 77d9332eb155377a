package client

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// These tests are about subscriptions that are behind. They run in virtual time, on nodes with a limited rate.

// limit lets a node send so many frames per second, with one message each. Its subscriptions take turns.
func (n *fakeNode) limit(perSecond float64) {
	var mu sync.Mutex
	var free time.Time

	n.frameMessages = 1
	n.onFrame = func(m *api.SubscribeResponse) error {
		if m.Opened != nil {
			return nil
		}
		mu.Lock()
		free = time.Now().Add(max(time.Until(free), 0) + time.Duration(float64(time.Second)/perSecond))
		wait := time.Until(free)
		mu.Unlock()

		time.Sleep(wait)
		return nil
	}
}

// queueCalls delays the node's answers while it serves a subscription, as if they waited behind its frames.
func (n *fakeNode) queueCalls(d time.Duration) {
	queue := func(ctx context.Context, q any, _ *grpc.UnaryServerInfo, serve grpc.UnaryHandler) (any, error) {
		if n.serving.Load() > 0 {
			time.Sleep(d)
		}
		return serve(ctx, q)
	}

	n.stop()
	n.options = append(n.options, grpc.ChainUnaryInterceptor(queue))
	n.start()
}

// alter makes a limited node change each frame.
func (n *fakeNode) alter(change func(m *api.SubscribeResponse)) {
	wait := n.onFrame
	n.onFrame = func(m *api.SubscribeResponse) error {
		change(m)
		return wait(m)
	}
}

// crowd is programs that read the whole stream, each with a client of its own.
type crowd struct {
	*network
	options   SubscribeOptions
	handling  time.Duration // what a program needs for each message
	newClient func() *Client
	running   sync.WaitGroup
}

// newCrowd returns an empty crowd, and a node for each rate. The clients get the address of the first node.
func newCrowd(t *testing.T, messages int, rates ...float64) *crowd {
	c := &crowd{network: newNetwork(t, len(rates), 0), options: SubscribeOptions{Filters: []string{"**"}}}
	c.newClient = func() *Client { return c.client(t, 1, Options{}) }
	c.cluster.fill(messages - 1)
	for i, n := range c.cluster.nodes {
		n.limit(rates[i])
	}
	t.Cleanup(func() { time.Sleep(time.Minute) }) // lets the nodes finish their last frames
	return c
}

// start starts programs, which check that they get each message once and in order.
func (c *crowd) start(t *testing.T, programs int) {
	want := c.cluster.payloads()
	for range programs {
		s := subscribe(t, c.newClient(), c.options)
		c.running.Go(func() {
			defer s.Close()
			var got []string
			for range want {
				m, err := s.Next(ctx)
				if err != nil {
					t.Errorf("after %d messages: %v", len(got), err)
					return
				}
				got = append(got, string(m.Payload))
				time.Sleep(c.handling)
			}
			if !slices.Equal(got, want) {
				t.Errorf("got the messages %v", got)
			}
		})
	}
}

// TestRecoveryUsesAllNodes: a crowd starts on a fast node and a slow one, and two more nodes arrive late.
func TestRecoveryUsesAllNodes(t *testing.T) {
	const programs, messages, fast, slow, late = 24, 300, 40.0, 8.0, 5 * time.Second

	for name, end := range map[string]Moment{"with an end": AtTip(), "without an end": {}} {
		inBubble(t, name, func(t *testing.T) {
			c := newCrowd(t, messages, fast, slow, fast, fast)
			c.options.Until = end
			c.newClient = func() *Client { return c.client(t, 2, Options{}) }

			began := time.Now()
			join := c.hide(2)
			c.start(t, programs)
			time.Sleep(late)
			join()
			c.running.Wait()

			// Without moves, the crowd needs at least 2.5 times the ideal, even if it is divided perfectly.
			left := programs*messages - late.Seconds()*(fast+slow)
			ideal := late.Seconds() + left/(3*fast+slow)
			ratio := time.Since(began).Seconds() / ideal
			opened, _ := c.calls()
			if ratio > 2 || opened > 5*programs {
				t.Errorf("the crowd took %.2f times the ideal time, and opened %d streams", ratio, opened)
			}
		})
	}
}

// TestRecoveryStaysIfAMoveCannotHelp: a crowd waits at one node while another one is idle. For comparison, it must move
// in the cases whose names begin with "moves".
func TestRecoveryStaysIfAMoveCannotHelp(t *testing.T) {
	const programs, messages = 6, 100
	hasLatestValues := func(m *api.SubscribeResponse) {
		if m.Opened != nil && m.Opened.AfterSeq == 0 {
			m.Opened.LatestSeq = new(uint64(1))
		} else if m.Opened != nil {
			m.Opened.LatestSeq = new(uint64(0))
		}
	}
	hidesLoad := func(st *api.GetStatusResponse) error {
		st.RecoveryLoad = nil
		return nil
	}
	opensAs := func(id string) func(*api.SubscribeResponse) {
		return func(m *api.SubscribeResponse) {
			if m.Opened != nil {
				m.Opened.NodeId = id
			}
		}
	}

	for name, arrange := range map[string]func(t *testing.T, c *crowd, busy, idle *fakeNode){
		"moves if nothing is in the way": func(*testing.T, *crowd, *fakeNode, *fakeNode) {},
		"moves with an end at a seq": func(_ *testing.T, c *crowd, _, _ *fakeNode) {
			c.options.Until = AtSeq(messages)
		},
		"moves after the latest values": func(_ *testing.T, c *crowd, busy, idle *fakeNode) {
			c.options.From = Latest()
			busy.alter(hasLatestValues)
			idle.alter(hasLatestValues)
		},
		"the program is the limit": func(_ *testing.T, c *crowd, _, _ *fakeNode) {
			c.handling = 300 * time.Millisecond
		},
		"a quota is the limit": func(_ *testing.T, c *crowd, busy, _ *fakeNode) {
			c.options.OnWait = func(Wait) {}
			busy.alter(func(m *api.SubscribeResponse) {
				if m.ScannedSeq%3 == 1 {
					m.Throttled = "the quota is used up"
				}
			})
		},
		"the client may use only the given node": func(t *testing.T, c *crowd, _, _ *fakeNode) {
			c.newClient = func() *Client { return c.client(t, 1, Options{Nodes: GivenOnly}) }
		},
		"the client prefers the given node": func(t *testing.T, c *crowd, _, _ *fakeNode) {
			c.newClient = func() *Client { return c.client(t, 1, Options{Nodes: GivenFirst}) }
		},
		"the client was given a proxy": func(t *testing.T, c *crowd, busy, _ *fakeNode) {
			dial := func(ctx context.Context, address string) (net.Conn, error) {
				if address == "proxy" {
					address = busy.name
				}
				return c.connect(ctx, address)
			}
			c.newClient = func() *Client { return dialWith(t, dial, Options{}, "passthrough:///proxy") }
		},
		"a proxy sends each request to another node": func(_ *testing.T, _ *crowd, busy, _ *fakeNode) {
			busy.alter(opensAs("a third node"))
		},
		"the client has a user token": func(_ *testing.T, _ *crowd, busy, _ *fakeNode) {
			busy.alter(opensAs(""))
			busy.onStatus = func(*api.GetStatusResponse) error { return status.Error(codes.PermissionDenied, "no") }
		},
		"the busy node is too old to name its load": func(_ *testing.T, _ *crowd, busy, _ *fakeNode) {
			busy.onStatus = hidesLoad
		},
		"the idle node is too old, or lacks its history": func(_ *testing.T, _ *crowd, _, idle *fakeNode) {
			idle.onStatus = hidesLoad
		},
		"the idle node isn't ready": func(_ *testing.T, _ *crowd, _, idle *fakeNode) {
			idle.cutOff.Store(true)
		},
		"the other node is nearly as busy": func(_ *testing.T, _ *crowd, _, idle *fakeNode) {
			idle.onStatus = func(st *api.GetStatusResponse) error {
				*st.RecoveryLoad = programs - 2
				return nil
			}
		},
		"the subscriptions read a state in the past": func(_ *testing.T, c *crowd, busy, idle *fakeNode) {
			c.options.From, c.options.Until = Latest(), AtSeq(messages)
			busy.alter(hasLatestValues)
			idle.alter(hasLatestValues)
		},
		"the subscriptions are slots of a group": func(_ *testing.T, c *crowd, _, _ *fakeNode) {
			c.options.slot = &api.Slot{Count: 1}
		},
	} {
		inBubble(t, name, func(t *testing.T) {
			c := newCrowd(t, messages, 30, 30)
			arrange(t, c, c.cluster.nodes[0], c.cluster.nodes[1])

			join := c.hide(1)
			c.start(t, programs)
			synctest.Wait()
			join()
			c.running.Wait()

			if opened, _ := c.calls(); (opened > programs) != strings.HasPrefix(name, "moves") {
				t.Errorf("%d programs have opened %d streams", programs, opened)
			}
		})
	}
}

// TestRecoveryDoesNotReturnToAUselessNode: such a node is idle, so it attracts subscriptions. They must leave it soon,
// and stay away.
func TestRecoveryDoesNotReturnToAUselessNode(t *testing.T) {
	const programs, messages, fast = 4, 800, 40.0
	afterOpening := func(then func() error) func(*api.SubscribeResponse) error {
		return func(m *api.SubscribeResponse) error {
			if m.Opened != nil {
				return nil
			}
			return then()
		}
	}

	for name, spoil := range map[string]func(n *fakeNode){
		"it is very slow": func(n *fakeNode) { n.limit(fast / 50) },
		"it takes long to open a stream": func(n *fakeNode) {
			n.onFrame = func(*api.SubscribeResponse) error {
				time.Sleep(time.Minute)
				return nil
			}
		},
		"it sends only keep-alives": func(n *fakeNode) {
			n.frameMessages = -1
			n.onFrame = afterOpening(func() error {
				time.Sleep(api.KeepAlive)
				return nil
			})
		},
		"it fails at the first message": func(n *fakeNode) {
			n.onFrame = afterOpening(func() error { return status.Error(codes.Unavailable, "a file is damaged") })
		},
	} {
		inBubble(t, name, func(t *testing.T) {
			c := newCrowd(t, messages, fast, fast)
			c.options.Until, c.options.OnWait = AtTip(), func(Wait) {}
			useless := c.cluster.nodes[1]
			spoil(useless)

			began := time.Now()
			join := c.hide(1)
			c.start(t, programs)
			join()
			c.running.Wait()

			ratio := time.Since(began).Seconds() / (programs * messages / fast)
			if visits := useless.opened.Load(); ratio > 1.3 || visits == 0 || visits > programs {
				t.Errorf("the crowd took %.2f times as long as without that node, and went there %d times", ratio, visits)
			}
		})
	}
}

// TestLongRecoveryTriesOneIdleNode: it has its node to itself, so the loads don't show whether that node is slow.
func TestLongRecoveryTriesOneIdleNode(t *testing.T) {
	const rate = 10
	for name, test := range map[string]struct {
		seconds    int // on the first node
		otherRates float64
		moves      int64
	}{
		"the others are faster":  {60, 10 * rate, 1},
		"the others are as fast": {60, rate, 1},
		"the others are slower":  {60, rate / 2, 2},
		"the recovery is short":  {15, 10 * rate, 0},
	} {
		inBubble(t, name, func(t *testing.T) {
			c := newCrowd(t, test.seconds*rate, rate, test.otherRates, test.otherRates)
			join := c.hide(1)
			c.start(t, 1)
			join()
			c.running.Wait()

			if opened, _ := c.calls(); opened-1 != test.moves {
				t.Errorf("got %d moves, want %d", opened-1, test.moves)
			}
		})
	}
}

// TestRecoveryReturnsFromAThinLink: the other nodes are idle, but their frames take seconds, and their status waits
// behind those. The subscription must return as soon as it has measured that, and try no further node.
func TestRecoveryReturnsFromAThinLink(t *testing.T) {
	const rate, seconds = 10, 60
	for _, frame := range []time.Duration{time.Second, 4 * time.Second, 8 * time.Second} {
		inBubble(t, frame.String(), func(t *testing.T) {
			thin := 1 / frame.Seconds()
			c := newCrowd(t, seconds*rate, rate, thin, thin, thin)
			for _, n := range c.cluster.nodes[1:] {
				n.queueCalls(5 * frame)
			}

			began := time.Now()
			join := c.hide(1)
			c.start(t, 1)
			join()
			c.running.Wait()

			// The sample begins at the first frame, and ends at the first one after its time.
			lost, limit := time.Since(began)-seconds*time.Second, frame+max(frame, sampleMax)+time.Second
			if opened, _ := c.calls(); opened != 3 || lost > limit {
				t.Errorf("%d moves have cost %v, want 2 moves and at most %v", opened-1, lost, limit)
			}
		})
	}
}

// TestRecoveryTriesANodeAgain: the node may have been slow only because its caches were empty.
func TestRecoveryTriesANodeAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const programs, rate = 2, 2.0
		c := newCrowd(t, int(forgetSpeedAfter.Seconds()*rate), rate, rate)
		late, worksFrom := c.cluster.nodes[1], time.Now().Add(time.Minute)
		late.onSubscribe = func(*api.SubscribeRequest) error {
			if time.Now().Before(worksFrom) {
				return status.Error(codes.Unavailable, "not yet")
			}
			return nil
		}

		join := c.hide(1)
		c.start(t, programs)
		join()
		time.Sleep(forgetSpeedAfter - time.Second)
		early := late.opened.Load()
		c.running.Wait()

		if all := late.opened.Load(); early != 0 || all == 0 {
			t.Errorf("the node has served %d subscriptions, and %d of them too early", all, early)
		}
	})
}

// TestRankingMovesNoRecovery, not even if its samples are longer than the pauses between the searches by rank.
func TestRankingMovesNoRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const programs = 10
		c := newCrowd(t, 100, 4, 4)
		for _, n := range c.cluster.nodes {
			n.onStatus = func(st *api.GetStatusResponse) error {
				*st.RecoveryLoad = 100 * smallCrowd
				return nil
			}
		}

		join := c.hide(1)
		c.start(t, programs)
		join()
		time.Sleep(searchEveryMax)
		if opened, _ := c.calls(); opened != programs {
			t.Errorf("%d programs have opened %d streams", programs, opened)
		}
		c.running.Wait()
	})
}

// TestRequestsForTheLoad counts the requests of one subscription on a node with a given load.
func TestRequestsForTheLoad(t *testing.T) {
	const rate = 20
	for _, test := range []struct {
		seconds     int
		load        uint64
		least, most int64
	}{
		{seconds: 1, load: 10, least: 0, most: 0},
		{seconds: 14, load: 10, least: 2 * 3, most: 2 * 13},
		{seconds: 14, load: 1, least: 3, most: 13},
		{seconds: 14, load: 20 * smallCrowd, least: 2, most: 6}, // the next sample has begun before the first answer
	} {
		inBubble(t, fmt.Sprintf("%d s at a load of %d", test.seconds, test.load), func(t *testing.T) {
			c := newCrowd(t, test.seconds*rate, rate, rate)
			for _, n := range c.cluster.nodes {
				n.onStatus = func(st *api.GetStatusResponse) error {
					*st.RecoveryLoad = test.load
					return nil
				}
			}

			c.newClient = func() *Client { return c.client(t, 2, Options{}) }
			c.start(t, 1)
			c.calls() // each client begins by asking for the members
			other := c.cluster.nodes[c.serving()[0]]
			c.running.Wait()

			if asked := other.asked.Load(); test.load == 1 && asked > 0 {
				t.Errorf("a subscription that has its node to itself has asked the other node %d times", asked)
			}
			if _, asked := c.calls(); asked < test.least || asked > test.most {
				t.Errorf("got %d requests, want %d to %d", asked, test.least, test.most)
			}
		})
	}
}

// TestProbeWithAUserToken: the node hides its status, which still shows that it answers.
func TestProbeWithAUserToken(t *testing.T) {
	c := newCluster(t, 1)
	c.nodes[0].onStatus = func(*api.GetStatusResponse) error { return status.Error(codes.PermissionDenied, "no") }

	nodes := c.dial(t, Options{}).nodes
	if load, ok := nodes.probe(ctx, nodes.all()[0]); load != nil || !ok {
		t.Errorf("got the load %v and %v", load, ok)
	}
}
