package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/node/replica"
	"chorale/node/service"
	"chorale/raftfsm"
)

// This file checks that loads are linearizable on every node. It calls the nodes directly, because a client would avoid
// just those that are likely to be wrong.
//
// The main cluster gets such loads during its storm. But among three nodes, any two that confirm a read overlap with
// any two that elect a leader, even if the leader counts wrongly. So some runs also have a loadDrill with five nodes.

const (
	drillNodes  = 5
	drillRounds = 3
	drillTopic  = "app/entity"
)

// onEachNode calls f for each running node after random pauses, until ctx ends. A call that waits doesn't delay the
// next, because the interesting calls begin while a node is in trouble.
func (c *cluster) onEachNode(ctx context.Context, actor string, maxPause time.Duration, f func(*process)) {
	var calls sync.WaitGroup
	for i, m := range c.machines {
		calls.Go(func() {
			for rng := c.rng(actor, i); wait.Sleep(ctx, upTo(rng, maxPause)); {
				if p := m.process(); p != nil {
					calls.Go(func() { f(p) })
				}
			}
		})
	}
	calls.Wait()
}

// load returns the version of a topic on this node. If it succeeds, the node must have all that any node had applied
// before, because a client may have seen that. This check holds for all topics, whatever is deleted meanwhile.
func (p *process) load(ctx context.Context, name string) (version uint64, ok bool) {
	c := p.m.c
	horizon := c.horizon()

	caller, err := p.service.Authenticate(ctx, service.Credentials{}, service.Load)
	if err != nil {
		return 0, false
	}
	entity, err := service.Load.Do(ctx, caller, &api.LoadRequest{Topic: name})
	if err != nil {
		return 0, false
	}

	if end := p.replica.State().End(); end < horizon {
		c.found("stale-load", "%s answered at seq %d, but a node had seq %d before the call", p.m.name, end, horizon)
	}
	return entity.Version, true
}

// loadEverywhere makes loads until ctx ends. The pastReader checks the contents of loads, so any topic will do.
func (c *cluster) loadEverywhere(ctx context.Context) {
	c.onEachNode(ctx, "loader", 300*time.Millisecond, func(p *process) { p.load(ctx, drillTopic) })
}

// loadDrill appends to one topic and loads it on all nodes of a cluster, while its leader and its voters change.
//
// Versions give the order of the calls, so the check for linearizability needs no search: a load must return at least
// the highest version that any call had returned before it began, and an append must get a higher one.
type loadDrill struct {
	c   *cluster
	rng *rand.Rand // for the faults

	mu       sync.Mutex
	returned uint64 // the highest version that a call has returned
}

// drillLoads runs a loadDrill on a new cluster.
func (c *cluster) drillLoads() {
	d := &loadDrill{c: c.cluster("loads", drillNodes, c.plan.forTarget()), rng: c.rng("load drill", 0)}
	for _, m := range d.c.machines {
		m.start()
	}
	d.c.awaitFormation()

	ctx, cancel := context.WithCancel(context.Background())
	var clients sync.WaitGroup
	clients.Go(func() { d.c.onEachNode(ctx, "loader", 300*time.Millisecond, func(p *process) { d.load(ctx, p) }) })
	clients.Go(func() { d.c.onEachNode(ctx, "appender", 2*time.Second, func(p *process) { d.append(p) }) })

	for range drillRounds {
		d.awaitLoads()
		d.changeVoters()
		pick(d.rng, d.pause, d.pause, d.cutAfterCommit, d.transfer)(d.c.machines[d.c.leader(d.rng)])
		d.c.booting.Wait()
	}
	d.awaitLoads()

	cancel()
	clients.Wait()
	for _, m := range d.c.machines {
		m.stop()
	}
}

// observe notes that a call has returned a version, and returns the highest so far.
func (d *loadDrill) observe(version uint64) uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.returned = max(d.returned, version)
	return d.returned
}

func (d *loadDrill) load(ctx context.Context, p *process) bool {
	before := d.observe(0)
	version, ok := p.load(ctx, drillTopic)
	if ok && version < before {
		d.c.found("not-linearizable", "%s loaded version %d after a call had returned %d", p.m.name, version, before)
	}
	d.observe(version)
	return ok
}

func (d *loadDrill) append(p *process) {
	var b message.Builder
	b.Add(0, message.Entry{Topic: drillTopic})
	before := d.observe(0)

	ctx, done := context.WithTimeout(context.Background(), time.Second)
	defer done()
	p.replica.Submit(ctx, replica.Root, b.Encode(nil, message.ProducerID{}), func(outcomes []raftfsm.Outcome, err error) {
		defer done()
		if err != nil || outcomes[0].Kind != raftfsm.Stored {
			return
		}

		version := outcomes[0].Seq
		if version <= before {
			d.c.found("not-linearizable", "an append got version %d after a call had returned %d", version, before)
		}
		d.observe(version)
	})
	<-ctx.Done()
}

// awaitLoads waits until each node has answered a load. Nodes that refuse all loads would pass the other checks.
func (d *loadDrill) awaitLoads() {
	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	for _, m := range d.c.machines {
		answers := func() bool {
			p := m.process()
			return p != nil && d.load(ctx, p)
		}
		if !wait.Until(ctx, operatorPause, answers) {
			d.c.found("stuck", "%s answers no load within %v after the faults", m.name, settleWithin)
		}
	}
}

// changeVoters gives or takes the votes of the last two nodes. A change can fail, or overlap with the next fault.
func (d *loadDrill) changeVoters() {
	for _, m := range d.c.machines[nodes:] {
		votes := d.rng.IntN(2) == 0
		d.c.booting.Go(func() {
			err := d.c.lead(func(ctx context.Context, r *replica.Replica) error {
				return r.Voters().SetVoter(ctx, serverID(m.name), votes)
			})
			d.c.note("set the vote of %s to %v: %v", m.name, votes, err)
		})
	}
	time.Sleep(upTo(d.rng, pick(d.rng, 10*time.Millisecond, time.Second)))
}

// pause lets a majority replace a leader that doesn't notice. Raft's main loop waits for the disk meanwhile, so the
// leader doesn't step down. Some nodes stay on its side, and keep answering it. The others accept its last heartbeats,
// but their answers arrive only after they have elected another leader.
func (d *loadDrill) pause(leader *machine) {
	const partition = 2500 * time.Millisecond
	p := leader.process()
	if p == nil {
		return
	}

	near, far := d.split(p)
	d.c.fault("pause %s, and separate %v from %v", leader.name, near, far)
	(&nemesis{d.c, d.rng}).stall(leader, "sync", partition+700*time.Millisecond)
	d.c.booting.Go(func() { d.append(p) }) // its write begins the pause

	d.cut(far, near)
	time.Sleep(upTo(d.rng, 300*time.Millisecond))
	d.cut(near, far)
	time.Sleep(partition)

	replaced := p.replica.Raft().IsElected() && p.replica.State().End() < d.observe(0)
	d.c.sawIf(replaced, "a replaced leader got loads")
	d.c.net.Heal()
}

// split returns the indexes of the machines on both sides of a partition. The leader keeps the non-voters, and the
// largest minority of the voters.
func (d *loadDrill) split(leader *process) (near, far []int) {
	voting := voters.Of(leader.replica.Raft().Servers())
	majority := len(voting)/2 + 1
	for _, i := range d.rng.Perm(drillNodes) {
		m := d.c.machines[i]
		if m != leader.m && slices.Contains(voting, serverID(m.name)) && len(far) < majority {
			far = append(far, i)
		} else {
			near = append(near, i)
		}
	}
	return near, far
}

func (d *loadDrill) cut(from, to []int) {
	for _, i := range from {
		for _, j := range to {
			d.c.net.Cut(i, j)
		}
	}
}

// cutAfterCommit cuts a leader off when it has acknowledged an append, but the others don't know yet that the entry is
// committed. Slow links then delay the first commit of its successor.
func (d *loadDrill) cutAfterCommit(leader *machine) {
	p := leader.process()
	if p == nil {
		return
	}

	d.append(p)
	near, far := d.split(p)
	d.c.fault("separate %v from %v after a commit", near, far)
	d.cut(near, far)
	d.cut(far, near)
	d.slowLinks(2500 * time.Millisecond)
}

// transfer hands the leadership over. The successor is elected without a timeout, while answers are on their way.
func (d *loadDrill) transfer(leader *machine) {
	d.c.fault("transfer the leadership of %s", leader.name)
	d.c.endAfter(200*time.Millisecond, func() {
		_ = d.c.lead(func(ctx context.Context, r *replica.Replica) error { return r.Raft().TransferLeadership(ctx, "", "") })
	})
	d.slowLinks(time.Second)
}

// slowLinks gives each link a random delay for a while, and then repairs the network.
func (d *loadDrill) slowLinks(length time.Duration) {
	for i := range drillNodes {
		for j := range drillNodes {
			d.c.net.Slow(i, j, upTo(d.rng, 60*time.Millisecond))
		}
	}
	time.Sleep(length)
	d.c.net.Heal()
}
