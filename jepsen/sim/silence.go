package sim

import (
	"context"
	"slices"
	"sync"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/sim/wire"

	"google.golang.org/grpc"
)

// This file bounds how long a client waits while one node is silent, and the other two are healthy.
//
// The storm can't show that. Its faults overlap and last only seconds, so almost any pause has an excuse. Some runs
// therefore have a silenceDrill on a new cluster, with just this one fault.
//
// The bound is maxPause, plus one deadline for a client whose calls have one. Raft's elections are random, and split
// votes can repeat. So if the majority needs more than usualElection for its leader, the bound grows by the excess.

const (
	maxPause      = 5 * time.Second
	usualElection = 2 * time.Second
	// callPause is the longest time between two calls of a client, and between two appends on a node.
	callPause = 400 * time.Millisecond
)

// silenceDrill has clients of all kinds, with default timeouts.
type silenceDrill struct {
	c       *cluster
	clients []*timedClient
	running sync.WaitGroup
}

// timedClient measures the pauses of one client. It is safe for concurrent use.
type timedClient struct {
	name     string
	deadline time.Duration // of each call, or 0

	mu      sync.Mutex
	last    time.Time // of the last success; zero before the first
	longest time.Duration
}

func (t *timedClient) succeed() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.last.IsZero() {
		t.longest = max(t.longest, time.Since(t.last))
	}
	t.last = time.Now()
}

// longestPause returns the longest time without a success, including the present one.
func (t *timedClient) longestPause() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return max(t.longest, time.Since(t.last))
}

// drillSilence runs a silenceDrill on a new cluster.
func (c *cluster) drillSilence() {
	d := &silenceDrill{c: c.cluster("silence", nodes, c.plan.forTarget())}
	for _, m := range d.c.machines {
		m.start()
	}
	d.c.awaitFormation()
	direct := &loadDrill{c: d.c}
	direct.awaitLoads()

	ctx, cancel := context.WithCancel(context.Background())
	d.running.Go(func() { d.c.onEachNode(ctx, "appender", callPause, direct.append) })

	rng := c.rng("silence drill", 0)
	leader := d.c.leader(rng)
	victim := (leader + rng.IntN(2)) % nodes
	d.c.sawIf(victim == leader, "clients lost a silent leader")
	d.c.sawIf(victim != leader, "clients lost a silent follower")

	d.startClients(ctx, victim)
	time.Sleep(2*time.Second + upTo(rng, time.Second))
	d.check(d.silence(victim))

	d.c.net.Heal()
	cancel()
	d.running.Wait()
	for _, m := range d.c.machines {
		m.stop()
	}
}

// silence drops all packets of a node. It waits until another one leads, and returns how long that has taken.
func (d *silenceDrill) silence(victim int) (election time.Duration) {
	d.c.fault("silence %s", d.c.machines[victim].name)
	for other := range nodes + 1 { // the last is the clients' machine
		d.c.net.Cut(victim, other)
		d.c.net.Cut(other, victim)
	}

	leads := func(m *machine) bool {
		p := m.process()
		return m.index != victim && p != nil && p.replica.Raft().CheckLeader() == nil
	}

	begin := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	if !wait.Until(ctx, 50*time.Millisecond, func() bool { return slices.ContainsFunc(d.c.machines, leads) }) {
		d.c.found("stuck", "the majority has elected no leader within %v", settleWithin)
	}
	return time.Since(begin)
}

// check waits until a client that is stuck must have exceeded its bound. Then it reports the pauses that have.
func (d *silenceDrill) check(election time.Duration) {
	time.Sleep(2 * maxPause)

	for _, t := range d.clients {
		pause := t.longestPause()
		bound := maxPause + t.deadline + max(election-usualElection, 0)
		d.c.note("%s has paused for %v of %v", t.name, pause, bound)
		if pause > bound {
			d.c.found("long-pause", "%s has paused for %v, but at most %v are allowed: the majority had a leader after %v",
				t.name, pause, bound, election)
		}
	}
}

// startClients starts two clients of each kind. One prefers the victim, and the other chooses its node by itself.
func (d *silenceDrill) startClients(ctx context.Context, victim int) {
	start := func(name string, deadline time.Duration, work func(*timedClient) error) {
		t := &timedClient{name: name, deadline: deadline}
		d.clients = append(d.clients, t)
		d.running.Go(func() {
			if err := work(t); ctx.Err() == nil {
				d.c.found("client", "%s has stopped: %v", name, err)
			}
		})
	}

	for _, kind := range []struct {
		name     string
		deadline time.Duration
		work     func(context.Context, *timedClient, *client.Client) error
	}{
		{"publisher", 0, d.publish},
		{"subscriber", 0, d.subscribe},
		{"group", 0, d.consume},
		{"loader", 0, d.load},
		{"loader-500ms", 500 * time.Millisecond, d.load},
		{"loader-3s", 3 * time.Second, d.load},
	} {
		start(kind.name+"/of-victim", kind.deadline, func(t *timedClient) error {
			return d.withClient(client.GivenFirst, []int{victim}, func(c *client.Client) error { return kind.work(ctx, t, c) })
		})
		start(kind.name+"/of-any-node", kind.deadline, func(t *timedClient) error {
			return d.withClient(client.AllNodes, allNodes, func(c *client.Client) error { return kind.work(ctx, t, c) })
		})
	}

	start("short-lived-program", 0, func(t *timedClient) error {
		return d.repeat(ctx, t, func(ctx context.Context) error {
			return d.withClient(client.AllNodes, allNodes, func(c *client.Client) error { return loadEmpty(ctx, c) })
		})
	})
}

var allNodes = []int{0, 1, 2}

// withClient calls f with a new client that knows the addresses of the given nodes.
func (d *silenceDrill) withClient(choice client.NodeChoice, given []int, f func(*client.Client) error) error {
	var addresses []string
	for _, i := range given {
		addresses = append(addresses, wire.Address(i)+apiPort)
	}

	c, err := client.Dial(addresses, client.Options{
		Nodes:       choice,
		OnWait:      func(client.Wait) {},
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(d.c.clients.Dial)},
	})
	if err != nil {
		return err
	}
	defer c.Close()
	return f(c)
}

// repeat makes calls until ctx ends. Only a call with a deadline may fail.
func (d *silenceDrill) repeat(ctx context.Context, t *timedClient, call func(context.Context) error) error {
	once := func() error {
		if t.deadline == 0 {
			return call(ctx)
		}
		ctx, cancel := context.WithTimeout(ctx, t.deadline)
		defer cancel()
		return call(ctx)
	}

	for rng := d.c.rng(t.name, 0); wait.Sleep(ctx, callPause/2+upTo(rng, callPause/2)); {
		if err := once(); err == nil {
			t.succeed()
		} else if t.deadline == 0 {
			return err
		}
	}
	return nil
}

func loadEmpty(ctx context.Context, c *client.Client) error {
	_, err := c.Load(ctx, "app/empty", client.LoadOptions{})
	return err
}

func (d *silenceDrill) load(ctx context.Context, t *timedClient, c *client.Client) error {
	return d.repeat(ctx, t, func(ctx context.Context) error { return loadEmpty(ctx, c) })
}

func (d *silenceDrill) publish(ctx context.Context, t *timedClient, c *client.Client) error {
	p, err := c.Publisher(client.PublisherOptions{})
	if err != nil {
		return err
	}
	return d.repeat(ctx, t, func(ctx context.Context) error {
		_, err := p.Publish(ctx, client.Message{Topic: t.name}).Wait(ctx)
		return err
	})
}

func (d *silenceDrill) subscribe(ctx context.Context, t *timedClient, c *client.Client) error {
	s, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{drillTopic}})
	if err != nil {
		return err
	}
	defer s.Close()

	for {
		if _, err := s.Next(ctx); err != nil {
			return err
		}
		t.succeed()
	}
}

// consume runs the only member of a group. Its handler can run ahead of its commits, so only a stored output counts.
func (d *silenceDrill) consume(ctx context.Context, t *timedClient, c *client.Client) error {
	output := "out/" + t.name
	d.running.Go(func() {
		for seen := uint64(0); wait.Sleep(ctx, 100*time.Millisecond); {
			for _, m := range d.c.machines {
				if seq := m.newest.Load().replica.State().LastSeqOf(output); seq > seen {
					seen = seq
					t.succeed()
				}
			}
		}
	})

	o := client.ConsumeOptions{Group: client.GroupOptions{Name: t.name, Filters: []string{drillTopic}}}
	return c.Consume(ctx, o, func(context.Context, client.Input) ([]client.Message, error) {
		return []client.Message{{Topic: output}}, nil
	})
}
