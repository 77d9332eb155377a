package suite

import (
	"context"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/jepsen/procs"
)

// loaded returns the payloads of a topic.
func (s *scene) loaded(name string) (payloads []string) {
	s.t.Helper()
	s.admin(func(c *client.Client) error {
		topic, err := c.Load(s.ctx, s.root+"/"+name, client.LoadOptions{})
		payloads = nil
		for _, m := range topic.Messages {
			payloads = append(payloads, string(m.Payload))
		}
		return err
	})
	return payloads
}

// operated is a service whose nodes fail, with the outcomes of its publishes by their payloads.
type operated struct {
	serviceScene
	state    followed // a subscription that catches up
	mu       sync.Mutex
	outcomes map[string]string
}

// publishBurst makes concurrent publishes, and expects that each ends in one of these ways.
func (v *operated) publishBurst(prefix string, o burst, kinds ...string) {
	v.t.Helper()
	var got []event
	last := v.driver.burst(v.message("in", prefix), o, func(e event) {
		v.mu.Lock()
		defer v.mu.Unlock()
		got = append(got, e)
		v.outcomes[string(e.Payload)] = e.Kind
	})

	v.expect(last, event{Kind: end})
	if len(got) != o.Calls {
		v.t.Errorf("got %d outcomes for %d calls", len(got), o.Calls)
	}
	for _, e := range got {
		if !slices.Contains(kinds, e.Kind) {
			v.t.Fatalf("got %v %s, want one of %q", e, e.Text, kinds)
		}
	}
}

func (v *operated) awaitState(want string) {
	v.t.Helper()
	v.awaitInspection("", func(i inspection) bool {
		return i.State == want && len(i.Changes) > 0 && i.Changes[len(i.Changes)-1] == want
	})
}

// checkOutcomes compares what the calls have reported with what is stored, and with what the consumer has copied.
func (v *operated) checkOutcomes() {
	inputs := v.loaded("in")[1:] // the first has no output
	copies := map[string]int{}
	for _, payload := range inputs {
		copies[payload]++
	}

	var acknowledged uint64
	for payload, kind := range v.outcomes {
		if n := copies[payload]; n > 1 || (kind == stored && n == 0) || (kind == unavailable && n == 1) {
			v.t.Errorf("the outcome of %q was %q, and it is stored %d times", payload, kind, n)
		}
		if kind == stored {
			acknowledged++
		}
	}

	v.awaitGroup(inputs, nil)
	v.awaitInspection("", func(i inspection) bool {
		countsPublishes := acknowledged <= i.Published && i.Published <= uint64(len(inputs))
		return countsPublishes && i.Received >= uint64(len(inputs)) && i.Retries > 0
	})
}

// operation runs a service in each library, while nodes are killed and frozen. The libraries share the cluster, so they
// take each step together.
func operation(t *testing.T, binary string) {
	cluster := startCluster(t, binary, 3)
	all := map[string]*operated{}
	for _, name := range libraries {
		s := newScene(t, binary, cluster, drivers[name])
		s.Watch = true
		all[name] = &operated{serviceScene: startService(s, consuming{Defaults: true}), outcomes: map[string]string{}}
	}

	step := func(name string, run func(*operated)) {
		var clients sync.WaitGroup
		for library, v := range all {
			clients.Go(func() {
				t.Run(name+"/"+library, func(t *testing.T) {
					v.t = t
					run(v)
				})
			})
		}
		clients.Wait()
		if t.Failed() {
			t.FailNow()
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	const calls, hasty = 100, 300 * time.Millisecond

	step("start", func(v *operated) {
		v.awaitState("connected")
		v.publishBurst("first", burst{Calls: calls}, stored)
		v.state = v.followTopic(v.driver, "state", reading{})
		v.state.catchUpWithEachNode(nil)
	})

	leader := must.Get(cluster.Leader(ctx))
	must.OK(t, leader.Kill())
	step("killed leader", func(v *operated) {
		v.state.catchUpWithEachNode(leader)
		v.publishBurst("killed", burst{Calls: calls}, stored)
	})
	must.OK(t, leader.Start())
	must.OK(t, leader.AwaitReady(ctx, 0))

	leader = must.Get(cluster.Leader(ctx))
	thaw := freeze(t, leader)
	step("frozen leader", func(v *operated) {
		v.publishBurst("hasty", burst{Calls: calls, Timeout: hasty}, stored, uncertain, unavailable)
		v.publishBurst("patient", burst{Calls: calls}, stored)
		v.state.catchUpWithEachNode(leader)
	})
	thaw()

	for _, n := range cluster.Nodes[1:] {
		must.OK(t, n.Kill())
	}
	step("no majority", func(v *operated) {
		v.expect(v.state.catchUp(hastyCatchUp), event{Kind: unavailable})
		v.awaitState("disconnected")
		v.publishBurst("away", burst{Calls: 3, Timeout: hasty}, uncertain, unavailable)
	})
	for _, n := range cluster.Nodes[1:] {
		must.OK(t, n.Start())
	}
	step("back", func(v *operated) {
		v.awaitState("connected")
		v.publishBurst("back", burst{Calls: calls}, stored)
		v.state.catchUpWithEachNode(nil)
		v.checkOutcomes()
	})

	freeze(t, cluster.Nodes...)
	step("all frozen", func(v *operated) {
		blocked := make(chan event, 2)
		report := func(e event) { blocked <- e }
		go func() { report(v.driver.burst(v.message("in", "last"), burst{Calls: 1}, report)) }()
		v.awaitState("disconnected")

		v.do("stop")
		<-v.ended
		v.do("close")
		if e := <-blocked; e.Kind != closed && e.Kind != uncertain {
			v.t.Errorf("a blocked publish has ended with %v %s", e, e.Text)
		}
		v.awaitState("closed")
	})
}

// freeze stops the processes of nodes, until thaw is called or the test ends.
func freeze(t *testing.T, nodes ...*procs.Node) (thaw func()) {
	signal := func(s syscall.Signal) {
		for _, n := range nodes {
			must.OK(t, n.Signal(s))
		}
	}

	signal(syscall.SIGSTOP)
	thaw = sync.OnceFunc(func() { signal(syscall.SIGCONT) })
	t.Cleanup(thaw)
	return thaw
}
