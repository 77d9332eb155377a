package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"chorale/membership/voters"
	"chorale/message"
	"chorale/node/replica"

	"github.com/hashicorp/raft"
)

const (
	// steady is how long a node must stay caught up before it becomes a voter.
	steady = 500 * time.Millisecond
	// operatorPause is the time between two attempts, operatorWait the time-out of each.
	operatorPause = 200 * time.Millisecond
	operatorWait  = 3 * time.Second
)

// operator replaces machines while faults happen: it removes a node, gives its machine an empty disk, and lets it
// join again. It brings every removed machine back.
type operator struct {
	c   *cluster
	rng *rand.Rand
}

func (o *operator) run(ctx context.Context) {
	for {
		select {
		case <-time.After(time.Duration(o.rng.Int64N(int64(4 * time.Second)))):
		case <-ctx.Done():
			return
		}
		o.replace(ctx, o.c.machines[o.rng.IntN(nodes)])
	}
}

// leaderCall is a call on the leader.
type leaderCall = func(context.Context, *replica.Replica) error

// lead makes a call on the leader.
func (c *cluster) lead(call leaderCall) error {
	ctx, cancel := context.WithTimeout(context.Background(), operatorWait)
	defer cancel()
	for _, m := range c.machines {
		if p := m.process(); p != nil {
			if _, leads := p.replica.Leader(); leads {
				return call(ctx, p.replica)
			}
		}
	}
	return errors.New("nobody leads")
}

// insist repeats a call on the leader until it succeeds. It returns false at the clients' deadline.
func (c *cluster) insist(what string, call leaderCall) bool {
	for {
		err := c.lead(call)
		if err == nil {
			return true
		}
		if c.expired() {
			c.found("stuck", "%s: %v", what, err)
			return false
		}
		time.Sleep(operatorPause)
	}
}

var errNotYet = errors.New("not yet")

// has reports whether a node is in the leader's configuration.
func has(e *replica.Replica, name string) bool {
	return slices.ContainsFunc(e.Servers(), func(s raft.Server) bool { return s.ID == serverID(name) })
}

func (o *operator) replace(ctx context.Context, m *machine) {
	m.leaving.Store(true)
	defer m.leaving.Store(false)
	remove := func(ctx context.Context, e *replica.Replica) error { return e.Voters().Remove(ctx, serverID(m.name)) }
	for err := o.c.lead(remove); err != nil; err = o.c.lead(remove) {
		var refused *voters.Refusal
		if errors.As(err, &refused) && refused.Reason == voters.ReasonRemoved {
			break // an earlier attempt was committed, but its answer was lost
		}
		if ctx.Err() != nil {
			break
		}
		time.Sleep(operatorPause)
	}
	// The last attempt may have been committed. The next leader knows.
	gone := false
	if !o.c.insist("removal of "+m.name, func(ctx context.Context, e *replica.Replica) error {
		if _, err := e.Producer(ctx, message.ProducerID{1}); err != nil {
			return err // after this answer, the member list is current
		}
		r, _ := e.Members().Find(m.name)
		if gone = r.Removed; gone && has(e, m.name) {
			return errNotYet
		}
		return nil
	}) {
		return
	}
	if !gone {
		return
	}
	m.held.Store(true)
	o.c.note("%s is removed and gets an empty disk", m.name)
	m.starting <- struct{}{}
	m.incarnation.Add(1)
	m.crash(true)
	m.disk.Wipe()
	// It gets the newest build, because the feature level may rise before it is a member again.
	m.features.Store(uint32(nextVersion))
	m.bootNow()
	m.held.Store(false)
	<-m.starting
	// Wait until it votes again before the next one is removed. With a single voter, entries would be committed that
	// the ledger never sees on two disks.
	o.c.insist("return of "+m.name, func(_ context.Context, e *replica.Replica) error {
		if !slices.Contains(e.Servers(), raft.Server{ID: serverID(m.name), Address: raft.ServerAddress(m.name), Suffrage: raft.Voter}) {
			return errNotYet
		}
		return nil
	})
	o.c.saw("a machine was replaced")
}

// replaceLeaderOfTwo makes one machine a read replica and then replaces the leader of the remaining two voters while its answers
// are lost. The other voter needs the leader's vote and must get it. Nothing else is broken, so a cluster that can't elect
// a leader now never will.
func (c *cluster) replaceLeaderOfTwo() {
	o := &operator{c, c.rng("parting", 0)}
	c.setDeadline(time.Now().Add(settleWithin))
	readOnly := o.rng.IntN(nodes)
	name := c.machines[readOnly].name
	vote := func(voter bool) {
		c.insist(fmt.Sprintf("vote of %s: %v", name, voter), func(ctx context.Context, e *replica.Replica) error {
			suffrage := raft.Nonvoter
			if voter {
				suffrage = raft.Voter
			}
			if slices.ContainsFunc(e.Servers(), func(s raft.Server) bool { return s.ID == serverID(name) && s.Suffrage == suffrage }) {
				return nil
			}
			return cmp.Or(e.Voters().SetVoter(ctx, serverID(name), voter), errNotYet)
		})
	}
	vote(false)
	leader := c.leader(o.rng)
	if leader == readOnly {
		return
	}
	c.note("%s leaves, its answers are lost", c.machines[leader].name)
	c.net.LoseAnswers(leader, true)
	lost := time.Duration(o.rng.Int64N(int64(3 * time.Second)))
	c.booting.Go(func() {
		time.Sleep(lost)
		c.net.LoseAnswers(leader, false)
	})
	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	o.replace(ctx, c.machines[leader])
	c.booting.Wait()
	vote(true)
	c.saw("the leader of two voters left")
}

// introduce registers the node with the cluster, as package node does: before Raft runs if the disk is empty, otherwise
// in the background. It returns false if the process ended first.
func (p *process) introduce() bool {
	if !p.m.c.plan.registers() {
		return true
	}
	incarnation := p.m.incarnation.Load()
	hasData := incarnation == 1 || p.m.joined.Load() == incarnation
	register := func() bool {
		join := func(ctx context.Context, e *replica.Replica) error { return p.join(ctx, e, hasData) }
		for p.m.c.lead(join) != nil {
			select {
			case <-time.After(operatorPause):
			case <-p.life.Done():
				return false
			}
		}
		return true
	}
	if hasData {
		go register()
		return true
	}
	if !register() {
		return false
	}
	p.m.joined.Store(incarnation)
	return true
}

// wasRemoved reports whether a node ended because it was removed. If no operator removed it, that is a finding.
func (m *machine) wasRemoved(err error) bool {
	var removed *voters.RemovedError
	if !errors.As(err, &removed) {
		return false
	}
	if !m.leaving.Load() {
		m.c.found("removed", "%s ended although nobody removed it: %v", m.name, err)
	}
	return true
}
